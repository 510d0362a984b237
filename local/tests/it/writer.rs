//! A guest that writes numbered blocks, and reports each one on its console when it is safe. Afterwards its disk must have all of
//! them. A lost write fails that check, and so does a second writer, because both would use the same numbers.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use crate::bench::{Bench, eventually};

pub const HOSTS: [&str; 3] = ["hv1", "hv2", "hv3"];
pub const SOON: Duration = Duration::from_secs(240);
const BLOCK: usize = 4096;

pub struct Writer<'b> {
    bench: &'b Bench,
    pub name: String,
    uid: String,
}

impl<'b> Writer<'b> {
    /// Its volume has its name. `disk`: options such as "pool=vms".
    pub async fn start(bench: &'b Bench, name: &str, disk: &str) -> Self {
        bench.share_guest().await;
        let at = "/var/lib/pvc/volumes/shared/guest";
        let line = format!(
            "vm create {name} --disk {name}:64M,{disk} --vcpus 1 --memory 160M --start --kernel {at}/vmlinuz \
             --initrd {at}/initramfs.cpio --cmdline"
        );
        bench
            .pvc(
                &line
                    .split(' ')
                    .chain(["console=ttyS0 quiet no_timer_check pvc.write=vda"])
                    .collect::<Vec<_>>(),
            )
            .await;
        let writer = Writer {
            bench,
            name: name.to_owned(),
            uid: bench.field(&format!("vm info {name}"), "/meta/uid").await,
        };
        writer.goes_on().await;
        writer
    }

    pub async fn node(&self) -> String {
        self.bench.field(&format!("vm info {}", self.name), "/status/placement/node").await
    }

    /// The blocks that its guests have reported on any host, each with the id of that boot.
    pub fn written(&self) -> Vec<(usize, String)> {
        let log = |host| {
            fs::read(self.bench.disk(host, &format!("var-log-pvc/guests/{}.log", self.uid)))
                .unwrap_or_default()
        };
        let block = |line: &str| {
            let (number, boot) = line.split_once(" written ")?.1.trim().split_once(' ')?;
            // The end of a host may have cut the line.
            let is_whole = boot.len() == 8 && boot.chars().all(|c| c.is_ascii_hexdigit());
            is_whole.then_some((number.parse().ok()?, boot.to_owned()))
        };
        String::from_utf8_lossy(&HOSTS.map(log).join(&b'\n')).lines().filter_map(block).collect()
    }

    pub fn boots(&self) -> usize {
        self.written().into_iter().map(|(_, boot)| boot).collect::<BTreeSet<_>>().len()
    }

    pub async fn goes_on(&self) {
        let before = self.written().len();
        eventually(&format!("writes of {}", self.name), SOON, async || {
            (self.written().len() >= before + 3).then_some(())
        })
        .await;
    }

    /// Switches the VM off, and compares its disk. Returns the number of blocks.
    pub async fn lost_nothing(&self) -> usize {
        self.bench.typed(&format!("vm stop {}", self.name)).await;
        self.compare_disk().await
    }

    /// The same for a VM that is off.
    pub async fn compare_disk(&self) -> usize {
        let name = &self.name;
        let file = self.bench.home().join("exported.raw");
        self.bench.typed(&format!("storage volume export {name} {}", file.display())).await;
        let (disk, written) = (fs::read(&file).unwrap(), self.written());
        fs::remove_file(file).unwrap();
        assert_has(&disk, &written);
        written.len()
    }
}

#[track_caller]
pub fn assert_has(disk: &[u8], written: &[(usize, String)]) {
    for (number, boot) in written {
        let found = String::from_utf8_lossy(&disk[number * BLOCK..][..BLOCK]);
        assert_eq!(found.trim_end_matches('\0'), format!("{number} {boot}\n"));
    }
}
