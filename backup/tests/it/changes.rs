//! Backups that take their unchanged chunks from a parent, and the server for guests that run from a backup.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use pvc_process::Cmd;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{DiskOrigin, JobResult, Parent, Unchanged};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::vault::{DAY, Disk, MIB, Vault, approved, files_in};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Gives the program the disk's pieces, and calls these chunks unchanged.
fn store(
    vault: &mut Vault,
    disk: &Disk,
    (mark, base): (&str, &str),
    unchanged: &[u64],
) -> (JobResult, Parent) {
    let mut chunks = vec![0; unchanged.iter().max().map_or(0, |last| *last as usize / 8 + 1)];
    unchanged.iter().for_each(|chunk| chunks[*chunk as usize / 8] |= 1 << (chunk % 8));
    let origin = DiskOrigin {
        volume_uid: "v".into(),
        mark: mark.into(),
        bases: vec![base.into()],
        ..Default::default()
    };
    let claim = Input::Unchanged(Unchanged { disk: 0, chunks });
    let (result, outputs) = vault.write_marked(disk, vec![origin], Some(claim), approved("")).unwrap();
    let parent = |output| if let Output::Parents(mut parents) = output { parents.disks.pop() } else { None };
    (result, outputs.into_iter().find_map(parent).unwrap())
}

/// A new leader repeats the job whose result the old one has not committed.
#[test]
fn a_repeated_job_lists_its_backup_once() {
    let mut vault = Vault::new();
    let disk = Disk::new(0, 2 * MIB, &[(0, MIB)]);
    let (first, _) = store(&mut vault, &disk, ("0", "0"), &[]);
    vault.time -= DAY;
    let (again, _) = store(&mut vault, &Disk::new(0, disk.size, &[]), ("0", "0"), &[0, 1]);
    assert_eq!(again.id, first.id);
    assert_eq!(files_in(&vault.path().join("snapshots")).len(), 1);
}

#[test]
fn a_chain_of_changes_restores_each_content() {
    let (mut vault, mut random) = (Vault::new(), StdRng::seed_from_u64(7));
    let mut whole = Disk::new(0, 6 * MIB + 512, &[(0, MIB), (2 * MIB, MIB), (6 * MIB, 512)]);
    store(&mut vault, &whole, ("0", ""), &[]);
    for round in 1..6 {
        let old_size = whole.size;
        whole.size += if round % 2 == 0 { 3 * MIB / 2 } else { 0 };
        let is_new = |chunk: u64| old_size != whole.size && chunk >= old_size / MIB;
        let (changed, unchanged): (Vec<u64>, _) =
            (0..whole.size.div_ceil(MIB)).partition(|it| is_new(*it) || random.random_ratio(1, 3));
        whole.pieces.retain(|offset, _| !changed.contains(&(offset / MIB)));
        // The others are discarded.
        let written: Vec<_> =
            changed.iter().filter(|_| random.random()).map(|chunk| (chunk * MIB, 512)).collect();
        let changes = Disk::new(round, whole.size, &written);
        whole.pieces.extend(changes.pieces.clone());
        let (result, parent) =
            store(&mut vault, &changes, (&round.to_string(), &(round - 1).to_string()), &unchanged);
        assert_eq!((parent.size_bytes, parent.is_audit, result.missed_changes), (old_size, false, false));
        vault.has(&result.id, &whole);
    }
    vault.restic("check --read-data");
}

#[test]
fn a_parent_is_whole_and_is_compared_monthly() {
    let (mut vault, size) = (Vault::new(), 2 * MIB);
    let (disk, other) = (Disk::new(1, size, &[(0, size)]), Disk::new(2, size, &[(0, MIB)]));
    store(&mut vault, &disk, ("a", ""), &[]);
    assert_eq!(store(&mut vault, &disk, ("x", "unknown"), &[]).1.mark, "");
    vault.time += 20 * 86_400;
    assert!(!store(&mut vault, &Disk::new(0, size, &[]), ("b", "a"), &[0, 1]).1.is_audit);
    vault.time += 20 * 86_400;
    let (right, parent) = store(&mut vault, &disk, ("c", "b"), &[0, 1]);
    assert!(parent.is_audit && !right.missed_changes);
    let (wrong, _) = store(&mut vault, &other, ("d", "b"), &[1]);
    assert!(wrong.missed_changes);
    vault.has(&wrong.id, &other);
    std::fs::remove_file(&vault.files("data")[0]).unwrap();
    assert_eq!(store(&mut vault, &other, ("e", "c"), &[]).1.mark, "");
}

#[test]
fn qemu_reads_a_large_served_disk_also_after_a_prune() {
    let (mut vault, size) = (Vault::new(), (1 << 40) + 512);
    let disk = Disk::new(1, size, &[(4096, 2 * MIB), ((1 << 30) - MIB, 2 * MIB), (size - 1024, 1024)]);
    let mut first = Disk::new(2, size, &[(1 << 35, 20 * MIB)]);
    first.pieces.extend(disk.pieces.clone());
    vault.store(&first, "1");
    let id = vault.store(&disk, "1");
    let socket = vault.serve(&id);
    // A server without clients ends.
    let _guest = UnixStream::connect(&socket).unwrap();
    let image = vault.path().with_file_name("image");
    vault.prune().unwrap();
    let convert = |export: &str| {
        let source = format!("nbd+unix:///{export}?socket={}", socket.display());
        Cmd::new("qemu-img").args(["convert", "-f", "raw", &source]).arg(&image).run_blocking(TIMEOUT)
    };
    convert("disk1").unwrap_err();
    convert("disk0").unwrap();
    let file = std::fs::File::open(&image).unwrap();
    for (offset, data) in &disk.pieces {
        let mut found = vec![0; data.len()];
        std::os::unix::fs::FileExt::read_exact_at(&file, &mut found, *offset).unwrap();
        assert!(found == *data, "at {offset}");
    }
    assert!(std::os::unix::fs::MetadataExt::blocks(&file.metadata().unwrap()) * 512 < 5 * MIB);
}
