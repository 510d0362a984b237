//! The files with which a server boots from the network, and the boot loader for disks of servers with a BIOS. The programs in
//! the new root make them, so this host needs none.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::{HOUR, ImageError, inside};
use crate::durable_file::{self, FileError};

/// In the new root, and removed before it becomes a disk.
const SCRATCH: &str = "pvc-image";
const INITRAMFS: &str = "etc/initramfs-tools";
const SIGNED: &str = "usr/lib/grub/x86_64-efi-signed";
const BIOS_MODULES: &str = "usr/lib/grub/i386-pc";

/// What GRUB needs to read a menu from the network. A server with a BIOS loads it as one file, without modules.
const NETWORK_MODULES: [&str; 16] = [
    "pxe",
    "tftp",
    "http",
    "net",
    "normal",
    "configfile",
    "linux",
    "echo",
    "test",
    "regexp",
    "serial",
    "terminal",
    "sleep",
    "reboot",
    "halt",
    "minicmd",
];
/// What GRUB needs to find its menu on the disk.
const DISK_MODULES: [&str; 11] = [
    "biosdisk",
    "part_gpt",
    "ext2",
    "search",
    "search_fs_uuid",
    "configfile",
    "normal",
    "linux",
    "serial",
    "terminal",
    "test",
];

/// The version of the installed kernel.
pub(super) fn kernel(root: &Path) -> Result<String, ImageError> {
    let folder = root.join("boot");
    let read = fs::read_dir(&folder).and_then(|entries| entries.collect::<Result<Vec<_>, _>>());
    let entries = read.map_err(|source| FileError::new("read the directory", &folder, source))?;
    let version =
        |entry: &fs::DirEntry| entry.file_name().to_str()?.strip_prefix("vmlinuz-").map(str::to_owned);
    let kernels: Vec<String> = entries.iter().filter_map(version).collect();
    match &kernels[..] {
        [kernel] => Ok(kernel.clone()),
        [] => Err(ImageError::Lacks(
            "the kernel package has no kernel: try --kernel linux-image-amd64".to_owned(),
        )),
        several => Err(ImageError::Lacks(format!("there are several kernels: {}", several.join(", ")))),
    }
}

/// Fills the folder `boot`.
pub(super) async fn make(root: &Path, kernel: &str, boot: &Path) -> Result<(), ImageError> {
    durable_file::make_directory(boot, 0o755)?;
    let scratch = root.join(SCRATCH);
    durable_file::make_directory(&scratch, 0o755)?;

    let settings = initramfs_settings(root)?;
    let [settings, initrd, pxe] =
        [settings, scratch.join("initrd.img"), scratch.join("pxe.0")].map(|path| seen(root, &path));
    inside(root, "mkinitramfs").arg("-d").arg(settings).arg("-o").arg(initrd).arg(kernel).run(HOUR).await?;
    let make_pxe = inside(root, "grub-mkimage").args(["-O", "i386-pc-pxe", "-p", "/grub", "-o"]).arg(pxe);
    make_pxe.args(NETWORK_MODULES).run(HOUR).await?;

    let signed = root.join(SIGNED);
    for (from, name) in [
        (scratch.join("initrd.img"), "initrd.img"),
        (scratch.join("pxe.0"), "pxe.0"),
        (root.join(format!("boot/vmlinuz-{kernel}")), "vmlinuz"),
        (root.join("usr/lib/shim/shimx64.efi.signed"), "shimx64.efi"),
        (signed.join("grubnetx64.efi.signed"), "grubx64.efi"),
    ] {
        copy(&from, &boot.join(name))?;
    }
    fs::remove_dir_all(&scratch).map_err(|source| FileError::new("remove", &scratch, source).into())
}

/// Settings for mkinitramfs, so that the initrd installs a host instead of starting one.
fn initramfs_settings(root: &Path) -> Result<PathBuf, ImageError> {
    let settings = root.join(SCRATCH).join("initramfs-tools");
    let write =
        |name: &str, mode: u32, text: &str| durable_file::write(&settings.join(name), text.as_bytes(), mode);
    for folder in ["conf.d", "hooks", "scripts"] {
        durable_file::make_directory(&settings.join(folder), 0o755)?;
    }
    copy(&root.join(INITRAMFS).join("initramfs.conf"), &settings.join("initramfs.conf"))?;
    write("modules", 0o644, "")?;
    // The hook adds the drivers for networks and disks. All others, such as those for file systems, would only make it larger.
    write("conf.d/pvc", 0o644, "MODULES=list\nBOOT=pvc\nBUSYBOX=y\nRESUME=none\n")?;
    write("hooks/pvc", 0o755, include_str!("files/initrd-hook"))?;
    write("scripts/pvc", 0o644, include_str!("files/initrd-boot"))?;
    Ok(settings)
}

/// GRUB for servers with a BIOS: the sector that the BIOS loads, and the program that this sector loads.
pub(super) struct BiosCore {
    pub(super) sector: Vec<u8>,
    pub(super) program: Vec<u8>,
}

/// Makes GRUB for the disk, and copies its modules to where the menus of update-grub expect them.
pub(super) async fn bios_core(root: &Path, filesystem: &Uuid) -> Result<BiosCore, ImageError> {
    let scratch = root.join(SCRATCH);
    durable_file::make_directory(&scratch, 0o755)?;
    let first =
        format!("search --no-floppy --fs-uuid --set=root {filesystem}\nset prefix=($root)/boot/grub\n");
    durable_file::write(&scratch.join("first.cfg"), first.as_bytes(), 0o644)?;
    let [config, core] = ["first.cfg", "core.img"].map(|name| seen(root, &scratch.join(name)));
    let make = inside(root, "grub-mkimage").args(["-O", "i386-pc", "-p", "/boot/grub", "-c"]).arg(config);
    make.arg("-o").arg(core).args(DISK_MODULES).run(HOUR).await?;

    let modules = root.join("boot/grub/i386-pc");
    durable_file::make_directory(&modules, 0o755)?;
    let from = root.join(BIOS_MODULES);
    let fail = |source| FileError::new("read the directory", &from, source);
    for entry in fs::read_dir(&from).map_err(fail)? {
        let path = entry.map_err(fail)?.path();
        if let Some(name) = path.file_name()
            && path.extension().is_some_and(|kind| kind == "mod" || kind == "lst")
        {
            copy(&path, &modules.join(name))?;
        }
    }
    let read = |path: PathBuf| fs::read(&path).map_err(|source| FileError::new("read", &path, source));
    let made = BiosCore { sector: read(from.join("boot.img"))?, program: read(scratch.join("core.img"))? };
    fs::remove_dir_all(&scratch).map_err(|source| FileError::new("remove", &scratch, source))?;
    Ok(made)
}

/// The path of a file in the new root, as programs inside it see it.
fn seen(root: &Path, path: &Path) -> PathBuf {
    Path::new("/").join(path.strip_prefix(root).unwrap_or(path))
}

/// Copies a file. Every program may read the copy, such as a TFTP server.
fn copy(from: &Path, to: &Path) -> Result<(), ImageError> {
    fs::copy(from, to).map_err(|source| FileError::new("copy", from, source))?;
    let readable = fs::set_permissions(to, fs::Permissions::from_mode(0o644));
    readable.map_err(|source| FileError::new("change the permissions of", to, source).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_exactly_one_kernel() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("boot")).unwrap();
        let put = |name: &str| fs::write(dir.path().join("boot").join(name), "").unwrap();
        put("initrd.img-6.1.0-44-amd64");
        assert!(kernel(dir.path()).unwrap_err().to_string().contains("--kernel linux-image-amd64"));
        put("vmlinuz-6.1.0-44-amd64");
        assert_eq!(kernel(dir.path()).unwrap(), "6.1.0-44-amd64");
        put("vmlinuz-6.12.1-amd64");
        assert!(kernel(dir.path()).is_err());
    }
}
