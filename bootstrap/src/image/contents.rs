//! What makes the installed packages the system of a new host or of VMs: how it boots, and who may log in. A new host also
//! learns how it joins.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use pvc_model::upgrade::LOCAL_SOURCE;
use uuid::Uuid;

use super::{HOUR, ImageError, Order, System, disk, inside};
use crate::durable_file::{self, FileError};

const JOIN_UNIT: &str = "pvc-join.service";
const ENABLED: [&str; 4] =
    ["ssh.service", "systemd-networkd.service", "systemd-resolved.service", "systemd-timesyncd.service"];
/// pvcd runs PowerDNS itself. Until the host has joined, this service would take port 53.
const DISABLED: [&str; 1] = ["pdns.service"];

/// Debian's packages write boot loaders for one kind of firmware, and to one EFI partition.
const LOADERS_HOOK: &str = "DPkg::Post-Invoke { \"/usr/local/sbin/pvc-boot-loaders || echo 'The boot loaders were not updated' >&2\"; };\n";

/// Each host makes these for itself when it boots first.
const OF_ONE_HOST: [&str; 4] =
    ["etc/hostname", "etc/resolv.conf", "var/lib/dbus/machine-id", "var/lib/systemd/random-seed"];

/// Writes all settings into the new root.
pub(super) fn write(order: &Order, root: &Path, kernel: &str, filesystem: &Uuid) -> Result<(), ImageError> {
    let put = |name: &str, mode: u32, text: &str| -> Result<(), ImageError> {
        let path = root.join(name);
        if let Some(folder) = path.parent() {
            durable_file::make_directory(folder, 0o755)?;
        }
        Ok(durable_file::write(&path, text.as_bytes(), mode)?)
    };
    for name in OF_ONE_HOST {
        durable_file::remove(&root.join(name))?;
    }
    // With an empty file, systemd makes an ID at the first boot.
    put("etc/machine-id", 0o444, "")?;
    let resolved = root.join("etc/resolv.conf");
    symlink("../run/systemd/resolve/stub-resolv.conf", &resolved)
        .map_err(|source| FileError::new("link", &resolved, source))?;

    let mut fstab = fstab(filesystem);
    for mount in &order.mounts {
        mount.add(root, &mut fstab)?;
    }
    put("etc/fstab", 0o644, &fstab)?;
    durable_file::make_directory(&root.join("boot/efi"), 0o700)?;
    put("boot/grub/grub.cfg", 0o600, &boot_menu(kernel, filesystem))?;
    put(disk::EFI_MENU, 0o600, &efi_menu(filesystem))?;
    put("etc/default/locale", 0o644, "LANG=C.UTF-8\n")?;
    put("etc/default/grub", 0o644, include_str!("files/default-grub"))?;
    name_sources(&root.join("etc/apt/sources.list.d"))?;
    // Its directory is only on this host, and `apt-get update` fails without it.
    durable_file::remove(&root.join(LOCAL_SOURCE.trim_start_matches('/')))?;
    remove_logins(&root.join("etc/apt"))?;
    let cloud_init = match order.system {
        System::Host => include_str!("files/cloud.cfg"),
        System::Vm => include_str!("files/vm-cloud.cfg"),
        // Its settings call the NIC eth0.
        System::Api(_) => {
            return put("etc/systemd/network/10-pvc.link", 0o644, "[Match]\nType=ether\n[Link]\nName=eth0\n");
        }
    };
    put("usr/local/sbin/pvc-boot-loaders", 0o755, include_str!("files/pvc-boot-loaders"))?;
    put("etc/apt/apt.conf.d/90pvc-boot-loaders", 0o644, LOADERS_HOOK)?;
    remove_host_keys(&root.join("etc/ssh"))?;
    put("etc/cloud/cloud.cfg.d/90-pvc.cfg", 0o644, cloud_init)?;
    if order.system == System::Host {
        put(&format!("etc/systemd/system/{JOIN_UNIT}"), 0o644, include_str!("files/pvc-join.service"))?;
        durable_file::make_directory(&root.join("root/.ssh"), 0o700)?;
        put("root/.ssh/authorized_keys", 0o600, &order.ssh_keys)?;
        put("etc/pvc/site-answers.toml", 0o600, &order.answers)?;
    }
    Ok(())
}

/// Chooses which services start with the system.
pub(super) async fn choose_services(order: &Order, root: &Path) -> Result<(), ImageError> {
    if let System::Api(files) = &order.system {
        return files.install(root).await;
    }
    inside(root, "systemctl").args(["--quiet", "enable"]).args(ENABLED).run(HOUR).await?;
    if order.system == System::Vm {
        return Ok(());
    }
    inside(root, "systemctl").args(["--quiet", "enable", JOIN_UNIT]).run(HOUR).await?;
    inside(root, "systemctl").args(["--quiet", "disable"]).args(DISABLED).run(HOUR).await?;
    Ok(())
}

/// The EFI partition is only mounted while somebody uses it, so a start does not wait for it.
fn fstab(filesystem: &Uuid) -> String {
    let efi = crate::system_disk::EFI_LABEL;
    let automount = "umask=0077,noauto,x-systemd.automount,x-systemd.idle-timeout=60";
    format!("UUID={filesystem} / ext4 errors=remount-ro 0 1\nLABEL={efi} /boot/efi vfat {automount} 0 0\n")
}

fn efi_menu(filesystem: &Uuid) -> String {
    format!(
        "search --no-floppy --fs-uuid --set=root {filesystem}\nset prefix=($root)/boot/grub\nconfigfile \
         $prefix/grub.cfg\n"
    )
}

/// The menu for the first boot. After each change of a kernel, update-grub writes a new one.
fn boot_menu(kernel: &str, filesystem: &Uuid) -> String {
    format!(
        "serial --unit=0 --speed=115200\n\
         terminal_input console serial\n\
         terminal_output console serial\n\
         set timeout=3\n\
         search --no-floppy --fs-uuid --set=root {filesystem}\n\
         menuentry \"Debian\" {{\n\
         \x20 linux /boot/vmlinuz-{kernel} root=UUID={filesystem} ro console=tty0 console=ttyS0,115200\n\
         \x20 initrd /boot/initrd.img-{kernel}\n\
         }}\n"
    )
}

fn remove_host_keys(folder: &Path) -> Result<(), ImageError> {
    let fail = |source| FileError::new("read the directory", folder, source);
    for entry in fs::read_dir(folder).map_err(fail)? {
        let entry = entry.map_err(fail)?;
        if entry.file_name().as_encoded_bytes().starts_with(b"ssh_host_") {
            durable_file::remove(&entry.path())?;
        }
    }
    Ok(())
}

/// mmdebstrap keeps this host's sources and proxies, whose URLs may have passwords. Strangers can read an image.
fn remove_logins(apt: &Path) -> Result<(), ImageError> {
    let mut files = vec![apt.join("sources.list"), apt.join("apt.conf.d/99mmdebstrap")];
    let folder = apt.join("sources.list.d");
    let fail = |source| FileError::new("read the directory", &folder, source);
    for entry in fs::read_dir(&folder).map_err(fail)? {
        files.push(entry.map_err(fail)?.path());
    }
    for file in files {
        if let Some(text) = durable_file::read_text_if_there(&file)? {
            durable_file::write(&file, without_logins(&text).as_bytes(), 0o644)?;
        }
    }
    Ok(())
}

pub(super) fn without_logins(text: &str) -> String {
    let mut parts = text.split("://");
    let mut clean = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part.split(['/', '"', ' ', '\t', '\n']).next().unwrap_or_default();
        clean.push_str("://");
        clean.push_str(&part[authority.rfind('@').map_or(0, |at| at + 1)..]);
    }
    clean
}

/// mmdebstrap puts a number of four digits in front of the names of apt's sources. Gives them the names that they have on this
/// host.
fn name_sources(folder: &Path) -> Result<(), ImageError> {
    let fail = |source| FileError::new("rename the files in", folder, source);
    for entry in fs::read_dir(folder).map_err(fail)? {
        let entry = entry.map_err(fail)?;
        let name = entry.file_name();
        if let Some((number, name)) = name.to_str().and_then(|name| name.split_at_checked(4))
            && number.bytes().all(|digit| digit.is_ascii_digit())
        {
            fs::rename(entry.path(), folder.join(name)).map_err(fail)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::Release;

    #[test]
    fn an_image_has_nothing_of_one_host() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let place = |name: &str| {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), "old").unwrap();
        };
        for name in ["ssh/ssh_host_rsa_key", "ssh/sshd_config", "hostname", "machine-id"] {
            place(&format!("etc/{name}"));
        }
        place("etc/apt/sources.list.d/0000debian.sources");
        place("etc/apt/sources.list.d/0001pvc-local.list");
        let proxy = "etc/apt/apt.conf.d/99mmdebstrap";
        place(proxy);
        fs::write(root.join(proxy), "Acquire::http::Proxy \"http://ann:s@cret@proxy:3128\";\n").unwrap();
        let source = "deb https://ann:secret@mirror/pvc@2 ./\n";
        fs::write(root.join("etc/apt/sources.list.d/0002pvc.list"), source).unwrap();
        let order = Order {
            system: System::Host,
            release: Release::Trixie,
            packages: Vec::new(),
            kernel: "linux-image-amd64".to_owned(),
            ssh_keys: "ssh-ed25519 AAAA\n".to_owned(),
            has_named_keys: true,
            answers: "virt-type = \"qemu\"\n".to_owned(),
            mounts: Vec::new(),
            out: root.to_owned(),
        };
        write(&order, root, "6.12.1-amd64", &Uuid::nil()).unwrap();
        let read = |name: &str| fs::read_to_string(root.join(name)).unwrap();
        assert!(!root.join("etc/ssh/ssh_host_rsa_key").exists() && root.join("etc/ssh/sshd_config").exists());
        assert!(!root.join("etc/hostname").exists());
        assert_eq!(read("etc/machine-id"), "");
        assert_eq!(read("etc/pvc/site-answers.toml"), order.answers);
        assert_eq!(read("root/.ssh/authorized_keys"), order.ssh_keys);
        assert!(read("boot/grub/grub.cfg").contains("linux /boot/vmlinuz-6.12.1-amd64 root=UUID=00000000-"));
        assert!(root.join("etc/apt/sources.list.d/debian.sources").exists());
        assert!(!root.join("etc/apt/sources.list.d/pvc-local.list").exists());
        assert_eq!(read(proxy), "Acquire::http::Proxy \"http://proxy:3128\";\n");
        assert_eq!(read("etc/apt/sources.list.d/pvc.list"), "deb https://mirror/pvc@2 ./\n");
    }
}
