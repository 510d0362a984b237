//! Uploads into a directory, with QEMU's real tools.

use std::fs;
use std::time::Duration;

use pvc_client::content::Checksum;
use pvc_model::Uid;
use pvc_model::volume::Import;
use pvc_process::Cmd;
use pvc_proto::internal::v1::HostUploadRequest;

use super::{Job, Refusal, Stage, Uploads};
use crate::storage::across::NewVolume;
use crate::storage::directory::DirectoryStorage;
use crate::storage::{Proof, StorageDriver as _, Work};

const MIB: usize = 1 << 20;

/// A boot sector, data that can be compressed a little, and a hole.
fn disk() -> Vec<u8> {
    let numbers = std::iter::successors(Some(1_u32), |last| Some(last.wrapping_mul(69_069).wrapping_add(1)));
    let mut disk: Vec<u8> = numbers.map(|number| (number >> 26) as u8).take(4 * MIB).collect();
    disk[510..512].copy_from_slice(b"\x55\xaa");
    disk[2 * MIB..3 * MIB].fill(0);
    disk
}

fn piece(file: &[u8], number: usize) -> HostUploadRequest {
    let (start, end) = (number * MIB, file.len().min((number + 1) * MIB));
    let mut sum = Checksum::default();
    sum.add(0, &file[..end]);
    HostUploadRequest {
        offset: start as u64,
        data: file[start..end].to_vec().into(),
        last: end == file.len(),
        file_bytes: file.len() as u64,
        crc32: sum.crc32(),
        ..HostUploadRequest::default()
    }
}

/// Works like the agent while the pieces are sent. Returns their replies, and the volume's content.
async fn import(pieces: Vec<HostUploadRequest>) -> (Vec<Result<u64, Refusal>>, Result<Vec<u8>, String>) {
    let (directory, uid, uploads) = (tempfile::tempdir().unwrap(), Uid::from_random(1), &Uploads::default());
    let driver = &DirectoryStorage::new("a".parse().unwrap(), directory.path().to_owned());
    driver.identify(&Proof::New).await.unwrap();
    let name = &"a".parse().unwrap();
    let new = NewVolume { pool: name, driver, uid, worker: name, work: &Work::unattended() };
    let import = &Import::default();
    let agent = async {
        let mut recorded = None;
        loop {
            let job =
                Job { new, import, recorded: recorded.as_ref(), uploads, own_addresses: &[], proxy: None };
            let stage = job.advance().await.map_err(|error| error.to_string())?;
            if stage != Stage::AwaitsUpload {
                assert_eq!(job.advance().await.unwrap(), stage, "its report may get lost");
            }
            match stage {
                Stage::AwaitsUpload => {}
                Stage::Verified(file) => recorded = Some(file),
                Stage::Published { .. } => {
                    return Ok(fs::read(directory.path().join(format!("{uid}.raw"))).unwrap());
                }
            }
        }
    };
    let client = async {
        let mut replies = Vec::new();
        for piece in pieces {
            replies.push(uploads.deliver(uid, piece, || true).await);
        }
        replies
    };
    let both = tokio::time::timeout(Duration::from_secs(120), futures::future::join(client, agent));
    let (replies, content) = both.await.unwrap();
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1 + usize::from(content.is_ok()), "leftovers");
    (replies, content)
}

#[tokio::test]
async fn only_the_same_file_continues_an_upload() {
    let file = disk();
    let mut other = file.clone();
    other[1000] ^= 1;
    let unchecked = |piece| HostUploadRequest { crc32: String::new(), file_bytes: 0, ..piece };
    let short = || Refusal::Unusable("it ends after 3145728 bytes, not 4194304".to_owned());
    let (pieces, expected): (Vec<_>, Vec<_>) = [
        (piece(&file, 0), Ok(1 << 20)),
        (piece(&file, 1), Ok(2 << 20)),
        (piece(&other, 2), Err(Refusal::OtherFile)),
        (unchecked(piece(&other, 0)), Err(Refusal::OtherFile)),
        (piece(&file[..MIB], 0), Err(Refusal::OtherFile)),
        (HostUploadRequest { last: true, ..piece(&file, 2) }, Err(short())),
        (HostUploadRequest { last: true, ..unchecked(piece(&file, 2)) }, Err(short())),
        (piece(&file, 0), Ok(2 << 20)),
        (piece(&file, 3), Ok(2 << 20)),
        (unchecked(piece(&file, 2)), Ok(3 << 20)),
        (piece(&file, 3), Ok(4 << 20)),
    ]
    .into_iter()
    .unzip();
    let (replies, content) = import(pieces).await;
    assert_eq!(replies, expected);
    assert!(content.unwrap() == file);
}

#[tokio::test]
async fn every_format_gives_its_disk_and_is_refused_when_cut_short() {
    let (disk, directory) = (disk(), tempfile::tempdir().unwrap());
    fs::write(directory.path().join("disk.raw"), &disk).unwrap();
    let upload = async |file: &[u8]| {
        import((0..file.len().div_ceil(MIB)).map(|number| piece(file, number)).collect()).await.1
    };
    for line in [
        "qemu-img convert -O qcow2 disk.raw file",
        "qemu-img convert -O qcow2 -c disk.raw file",
        "qemu-img convert -O qcow2 -o compat=0.10,cluster_size=4096 disk.raw file",
        "qemu-img convert -O qcow2 -o extended_l2=on disk.raw file",
        "qemu-img convert -O qcow2 -o preallocation=metadata disk.raw file",
        "qemu-img convert -O vmdk disk.raw file",
        "qemu-img convert -O vmdk -o subformat=streamOptimized disk.raw file",
        "qemu-img convert -O vdi disk.raw file",
        "qemu-img convert -O vpc -o force_size=on disk.raw file",
        "qemu-img convert -O vhdx -o block_size=1M disk.raw file",
        "zstd -f disk.raw -o file",
        "tar -czf file disk.raw",
    ] {
        let (program, args) = line.split_once(' ').unwrap();
        let make = Cmd::new(program).args(args.split(' ')).current_dir(directory.path());
        make.run(Duration::from_secs(60)).await.unwrap();
        let file = fs::read(directory.path().join("file")).unwrap();
        assert!(upload(&file).await.expect(line) == disk, "{line}");
        let end_of_data = file.iter().rposition(|byte| *byte != 0).unwrap();
        for length in [256 << 10, file.len() / 2, end_of_data - 1024] {
            assert!(upload(&file[..length]).await.is_err(), "{line}: {length} of {} bytes", file.len());
        }
    }
}
