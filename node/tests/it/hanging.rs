//! Stops a daemon while a network share does not answer.

use std::path::Path;
use std::time::Duration;

use pvc_proto::v1;
use tokio::time::{Instant, sleep};

use crate::daemons::{Cluster, PATIENCE};

/// The number of the system call openat(2).
const OPENAT: &str = "257 ";

/// Whether a thread of the process is blocked while it opens a file.
fn hangs_in_open(pid: u32) -> bool {
    let mut threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs").flatten();
    threads.any(|thread| {
        std::fs::read_to_string(thread.path().join("syscall")).is_ok_and(|call| call.starts_with(OPENAT))
    })
}

fn volume_file(pool: &Path) -> Option<std::path::PathBuf> {
    let mut files = std::fs::read_dir(pool).ok()?.flatten().map(|entry| entry.path());
    files.find(|path| path.extension().is_some_and(|extension| extension == "raw"))
}

async fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < until, "{what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// A file that can't be opened simulates a network share whose server is gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_share_that_hangs_does_not_keep_the_daemon_from_ending() {
    let mut cluster = Cluster::founded().await;
    let admin = cluster.admin();
    let pool = cluster.hosts[0].config.storage[0].directory.clone();
    let spec = v1::VolumeSpec { pool: "shared".to_owned(), size_bytes: 1 << 20, ..Default::default() };
    let create = v1::CreateVolumeRequest {
        name: "data".to_owned(),
        spec: Some(spec),
        request_id: pvc_client::request_id(),
    };
    admin.volumes().create_volume(create).await.expect("created");
    let until = Instant::now() + PATIENCE;
    loop {
        let request = v1::GetVolumeRequest { name: "data".to_owned(), ..Default::default() };
        let volume = admin.volumes().get_volume(request).await.expect("it exists").into_inner();
        if volume.status.is_some_and(|status| status.phase() == v1::VolumePhase::Ready) {
            break;
        }
        assert!(Instant::now() < until, "the volume is not ready");
        sleep(Duration::from_millis(50)).await;
    }
    let file = volume_file(&pool).expect("its file");
    std::fs::remove_file(&file).expect("removed");
    pvc_process::Cmd::new("mkfifo").arg(&file).run(PATIENCE).await.expect("made");
    let snapshot = v1::CreateVolumeSnapshotRequest {
        volume: "data".to_owned(),
        snapshot: "now".to_owned(),
        description: String::new(),
        request_id: pvc_client::request_id(),
    };
    admin.volumes().create_volume_snapshot(snapshot).await.expect("accepted");
    let pid = cluster.hosts[0].pid().expect("it runs");
    eventually("nothing hangs", || hangs_in_open(pid).then_some(())).await;

    let (began, killed_after) = (Instant::now(), Duration::from_secs(25));
    cluster.hosts[0].stop(killed_after).await.expect("it ended");
    assert!(began.elapsed() < killed_after, "it did not end by itself:\n{}", cluster.logs());
}
