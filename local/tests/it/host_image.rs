//! Coordinators copy the image for new hosts from each other.

use crate::bench::{Bench, eventually};
use crate::writer::{HOSTS, SOON};

const FOLDER: &str = "/var/lib/pvc/new-hosts";
const FACTS: &str = "release = 'trixie'\\npvcd = '1'\\ndisk-bytes = 1\\nseed-offset = 0\\nseed-bytes = 0";
/// The contents, and whether the disk is sparse.
const SUMMARY: &str = "sha256sum disk.img boot/grub/* && grep -o 20[0-9-]*T image.toml && test $(du -m disk.img | cut -f1) -lt 9";

/// hv2 has an older one, and hv3 has none.
async fn place(bench: &Bench) {
    for (host, day) in [("hv1", 2), ("hv2", 1)] {
        let files = "touch boot/grub/empty && head -c 3000000 /dev/urandom | tee boot/grub/a >disk.img && truncate -s 64M disk.img";
        let facts = format!("printf \"{FACTS}\\ncreated = '2026-01-0{day}T00:00:00Z'\\n\" >image.toml");
        bench
            .root(host, &format!("mkdir -p {FOLDER}/boot/grub && cd {FOLDER} && {files} && {facts}"))
            .await
            .unwrap();
    }
}

#[tokio::test]
#[ignore = "it waits over a minute for the copies"]
async fn coordinators_copy_the_newest_image_for_new_hosts() {
    let bench = &Bench::up(&[]).await;
    place(bench).await;
    let summary = async |host| bench.root(host, &format!("cd {FOLDER} && {SUMMARY}")).await.ok();
    let newest = summary("hv1").await.filter(|summary| summary.contains("2026-01-02"));
    for host in HOSTS {
        eventually("the same image", SOON, async || {
            summary(host).await.filter(|own| Some(own) == newest.as_ref())
        })
        .await;
    }
    bench.down().await;
}
