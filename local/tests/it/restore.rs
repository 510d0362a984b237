//! Destroys the whole cluster while its VM runs, founds a new one on the same hosts, and restores the backup. The VM
//! must continue as the same process.

use std::fs;
use std::time::Duration;

use crate::bench::{Bench, eventually, nothing_is_left};
use crate::writer::Writer;

const SOON: Duration = Duration::from_secs(120);
const HOSTS: [&str; 3] = ["hv1", "hv2", "hv3"];

impl Bench {
    /// The guest's host and the PID of its process there.
    async fn emulator(&self) -> Option<(String, String)> {
        for host in HOSTS {
            let pid = self.try_local(&["exec", host, "pgrep", "-f", "qemu-system.*guest="]).await;
            if let Ok(pid) = pid {
                return Some((host.to_owned(), pid.trim().to_owned()));
            }
        }
        None
    }

    fn empty(&self, host: &str, folder: &str) {
        for entry in fs::read_dir(self.disk(host, folder)).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.expect("removed");
        }
    }
}

#[tokio::test]
#[ignore = "it needs two clusters and a boot"]
async fn a_destroyed_cluster_is_restored_around_its_running_guest() {
    let bench = Bench::up(&[]).await;
    bench.set_bmcs().await;
    let writer = Writer::start(&bench, "web1", "pool=shared").await;
    let file = bench.home().join("cluster.pvc");
    let file = file.to_str().expect("text");
    let told = bench.pvc(&["cluster", "backup", file]).await;
    assert!(told.contains("it is complete") && told.contains("vms: 1,"), "{told}");
    bench.pvc(&["cluster", "backup", "--verify", file]).await;
    let before = bench.emulator().await.expect("it runs");

    // Kill every daemon and delete all their files. libvirt and the guest continue to run.
    for host in HOSTS {
        bench.local(&["kill", host, "--hold"]).await;
    }
    for host in HOSTS {
        bench.empty(host, "etc-pvc");
        for leftover in ["store", "incarnation"] {
            let path = bench.disk(host, "var-lib-pvc").join(leftover);
            let _ = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        }
        bench.local(&["start", host]).await;
    }
    bench.local(&["up"]).await;
    assert_eq!(bench.emulator().await.as_ref(), Some(&before), "a new cluster leaves strangers alone");
    assert!(bench.pvc(&["vm", "list", "-o", "name"]).await.is_empty());

    bench.pvc(&["cluster", "restore", file, "-y"]).await;
    let adopted = async || {
        let info = bench.pvc(&["vm", "list"]).await;
        info.lines().any(|line| line.contains("web1") && line.contains("running")).then_some(())
    };
    eventually("the guest as a VM of the new cluster", SOON, adopted).await;
    assert_eq!(bench.emulator().await.as_ref(), Some(&before), "the same process on the same host");
    let status = bench.pvc(&["cluster", "status"]).await;
    assert!(!status.contains("have not reported their VMs"), "{status}");
    // The VM belongs to the new cluster now, so the cluster can stop it.
    writer.lost_nothing().await;
    assert_eq!(bench.emulator().await, None);
    bench.local(&["down"]).await;
    nothing_is_left(&bench);
}
