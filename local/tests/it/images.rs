//! A VM that is made from an image: its disk, its seed disk, its screen, and its move to another host.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pvc_process::Cmd;

use crate::bench::{Bench, eventually};

const SSH_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA ada@desk";

const BOOTED: Duration = Duration::from_secs(90);
const MARK: &[u8] = b"this came with the image";
const MIB: usize = 1 << 20;

#[tokio::test]
async fn images_become_disks() {
    let bench = &Bench::up(&["--hosts", "2"]).await;
    bench.share_guest().await;
    let file = bench.home().join("system.img");
    let mut disk = vec![0; 8 * MIB];
    disk[510..512].copy_from_slice(b"\x55\xaa");
    disk[5 * MIB..5 * MIB + MARK.len()].copy_from_slice(MARK);
    fs::write(&file, &disk).unwrap();
    bench.pvc(&["image", "add", "system", file.to_str().unwrap()]).await;
    assert!(bench.pvc(&["image", "list"]).await.contains("raw"));

    let at = |name: &str| format!("/var/lib/pvc/volumes/shared/guest/{name}");
    let (kernel, initrd) = (at("vmlinuz"), at("initramfs.cpio"));
    let boot = ["--kernel", &kernel, "--initrd", &initrd, "--cmdline", "console=ttyS0 quiet"];
    let made = ["--image", "system", "--size", "16M", "--ssh-key", SSH_KEY];
    let small = ["--vcpus", "1", "--max-vcpus", "4", "--sockets", "2", "--memory", "160M", "--start"];
    let create = [&["vm", "create", "img1"][..], &made, &boot, &small].concat();
    bench.pvc(&create).await;
    it_reads_its_seed(bench).await;

    has_mark(bench, "img1-root").await;
    it_goes_on_from_its_memory(bench).await;

    let picture = bench.home().join("screen.png");
    bench.pvc(&["vm", "screen", "img1", "--png", picture.to_str().unwrap()]).await;
    assert!(fs::read(&picture).unwrap().starts_with(b"\x89PNG"));

    bench.pvc(&["vm", "migrate", "img1", "--method", "live"]).await;
    bench.pvc(&["vm", "screen", "img1", "--png", picture.to_str().unwrap()]).await;
    it_gets_more_while_it_runs(bench).await;
    bench.pvc(&["-y", "vm", "stop", "img1"]).await;
    let copy = ["storage", "volume", "clone", "img1-root", "img1-live", "--snapshot", "live", "--wait"];
    bench.pvc(&copy).await;
    has_mark(bench, "img1-live").await;
    bench.pvc(&["-y", "storage", "volume", "remove", "img1-live", "--wait"]).await;
    it_is_copied(bench).await;
    it_comes_as_an_ova(bench).await;
    bench.pvc(&["-y", "storage", "volume", "remove", "img1-data", "--wait"]).await;
    bench.pvc(&["-y", "vm", "remove", "img1", "img2", "img3"]).await;
    for image in ["system", "tools"] {
        bench.pvc(&["-y", "image", "remove", image]).await;
    }
    bench.down().await;
}

/// After going back to a snapshot with memory, the guest is not booted.
async fn it_goes_on_from_its_memory(bench: &Bench) {
    let said = async || bench.pvc(&["vm", "log", "img1"]).await;
    bench.pvc(&["vm", "snapshot", "add", "img1", "running", "--memory"]).await;
    bench.pvc(&["vm", "snapshot", "rename", "img1", "running", "alive"]).await;
    bench.pvc(&["-y", "vm", "stop", "img1"]).await;
    let boots = said().await.matches("heartbeat 1\n").count();
    let beats = said().await.matches("heartbeat").count();
    bench.pvc(&["-y", "vm", "snapshot", "roll-back", "img1", "alive"]).await;
    bench.pvc(&["vm", "start", "img1"]).await;
    // It may have started on another host, which has a log of its own.
    let log = eventually("signs of life", BOOTED, async || {
        let log = said().await;
        (log.matches("heartbeat").count() != beats && log.contains("heartbeat")).then_some(log)
    })
    .await;
    assert!(log.matches("heartbeat 1\n").count() <= boots, "{log}");
    bench.pvc(&["-y", "vm", "snapshot", "remove", "img1", "alive"]).await;
}

/// A disk and a CD, and more room on the disk.
async fn it_gets_more_while_it_runs(bench: &Bench) {
    let file = bench.home().join("tools.iso");
    let mut cd = vec![0; MIB];
    cd[32_769..32_774].copy_from_slice(b"CD001");
    fs::write(&file, &cd).unwrap();
    bench.pvc(&["image", "add", "tools", file.to_str().unwrap()]).await;
    bench.pvc(&["vm", "disk", "add", "img1", "img1-data:16M"]).await;
    bench.pvc(&["vm", "cd", "insert", "img1", "tools"]).await;
    let (data, tools) = (uid(bench, "img1-data").await, uid(bench, "tools").await);
    let has = async |volume: &str| bench.pvc(&["vm", "dump", "img1"]).await.contains(volume).then_some(());
    eventually("the disk in the running guest", BOOTED, async || has(&data).await).await;
    eventually("the CD in the running guest", BOOTED, async || has(&tools).await).await;
    bench.pvc(&["storage", "volume", "resize", "img1-data", "32M"]).await;
    bench.pvc(&["vm", "snapshot", "add", "img1", "live", "--wait"]).await;
    // The copy is made of a temporary snapshot.
    bench.pvc(&["vm", "clone", "img1", "img4"]).await;
    has_mark(bench, "img4-root").await;
    bench.pvc(&["-y", "vm", "remove", "img4"]).await;
    assert!(!bench.pvc(&["vm", "snapshot", "list", "img1"]).await.contains("copy-"));
    bench.pvc(&["vm", "disk", "remove", "img1", "img1-data"]).await;
    eventually("the end of the disk", BOOTED, async || has(&data).await.is_none().then_some(())).await;
    bench.pvc(&["vm", "modify", "img1", "--field", "vcpus=2"]).await;
    eventually("another processor", BOOTED, async || {
        bench.pvc(&["vm", "dump", "img1"]).await.contains("current=\"2\"").then_some(())
    })
    .await;
    bench.pvc(&["vm", "cd", "eject", "img1"]).await;
    eventually("an empty drive", BOOTED, async || has(&tools).await.is_none().then_some(())).await;
    let info = bench.pvc(&["vm", "info", "img1"]).await;
    assert!(!info.contains("Restart pending"), "{info}");
}

/// In the cluster, and through a folder on the user's computer.
async fn it_is_copied(bench: &Bench) {
    bench.pvc(&["vm", "snapshot", "add", "img1", "clean"]).await;
    fs::write(content_of(bench, "img1-root").await, b"spoilt").unwrap();
    bench.pvc(&["-y", "vm", "snapshot", "roll-back", "img1", "clean"]).await;
    has_mark(bench, "img1-root").await;
    bench.pvc(&["vm", "clone", "img1", "img2"]).await;
    let folder = bench.home().join("img1");
    let folder = folder.to_str().unwrap();
    bench.pvc(&["vm", "export", "img1", folder]).await;
    let file = format!("{folder}/img1-root.raw");
    let disk = fs::read(&file).unwrap();
    for damaged in [&disk[..8 * MIB], &[&disk[1..], &[0]].concat()] {
        fs::write(&file, damaged).unwrap();
        bench.refused(&format!("vm import {folder} --name img3"), "file-as-exported").await;
    }
    // An export that was interrupted is continued, and corrects its disks. A complete one stays as it is.
    bench.refused(&format!("vm export img1 {folder}"), "folder-must-be-new").await;
    fs::rename(format!("{folder}/img1.yaml"), format!("{folder}/img1.yaml.pvc-part")).unwrap();
    bench.pvc(&["vm", "export", "img1", folder]).await;
    assert!(fs::read(&file).unwrap() == disk);
    bench.pvc(&["vm", "import", folder, "--name", "img3"]).await;
    for copy in ["img2-root", "img3-root"] {
        eventually(copy, BOOTED, async || {
            let volume = bench.pvc(&["storage", "volume", "info", copy]).await;
            volume.contains("ready").then_some(())
        })
        .await;
        has_mark(bench, copy).await;
    }
}

/// Uses the disk that `it_is_copied` has exported.
async fn it_comes_as_an_ova(bench: &Bench) {
    let home = bench.home();
    let run = async |program, args: &str| {
        Cmd::new(program).args(args.split(' ')).current_dir(&home).run(BOOTED).await.unwrap()
    };
    run("qemu-img", "convert -O vmdk -o subformat=streamOptimized img1/img1-root.raw system.vmdk").await;
    fs::write(home.join("mail.ovf"), include_str!("../../../cli/tests/appliance.ovf")).unwrap();
    fs::write(home.join("mail.mf"), format!("SHA256(system.vmdk)= {}\r\n", "0".repeat(64))).unwrap();
    let ova = home.join("mail.ova");
    let import = ["vm", "import", ova.to_str().unwrap(), "--name", "mail"];
    run("tar", "-cf mail.ova mail.ovf mail.mf system.vmdk").await;
    let damaged = bench.try_pvc(&import).await.unwrap_err().to_string();
    assert!(damaged.contains("SHA-256"), "{damaged}");
    run("tar", "-cf mail.ova mail.ovf system.vmdk").await;
    bench.pvc(&import).await;
    has_mark(bench, "mail-root").await;
    assert!(bench.pvc(&["vm", "info", "mail"]).await.contains("mail-disk2 (sata"));
    bench.pvc(&["-y", "vm", "remove", "mail", "--attached-volumes"]).await;
}

async fn uid(bench: &Bench, volume: &str) -> String {
    bench.field(&format!("storage volume info {volume}"), "/meta/uid").await
}

/// The file of a volume that is not in use.
async fn content_of(bench: &Bench, volume: &str) -> PathBuf {
    let uid = uid(bench, volume).await;
    let files = fs::read_dir(bench.state().join(&bench.name).join("shared")).unwrap();
    let is_it = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with(&format!("{uid}.")) && name.ends_with(".raw")
    };
    files.map(|file| file.unwrap().path()).find(is_it).unwrap()
}

async fn has_mark(bench: &Bench, volume: &str) {
    let content = fs::read(content_of(bench, volume).await).unwrap();
    assert_eq!((content.len(), &content[5 * MIB..5 * MIB + MARK.len()]), (16 * MIB, MARK), "{volume}");
}

/// The little guest prints what cloud-init would read.
async fn it_reads_its_seed(bench: &Bench) {
    let said = eventually("what its seed disk says", BOOTED, async || {
        let log = bench.pvc(&["vm", "log", "img1"]).await;
        // The console shows a line while the guest still writes it.
        let is_whole = log.split_once("seed meta-data:")?.1.trim_end().contains('\n');
        is_whole.then_some(log)
    })
    .await;
    assert!(said.contains("local-hostname: 'img1'") && said.contains(SSH_KEY), "{said}");
}
