//! Uploads into a directory, with QEMU's real tools.

use std::fs;
use std::time::Duration;

use pvc_client::blocks::{self, BLOCK_BYTES};
use pvc_client::content::Checksum;
use pvc_model::Uid;
use pvc_model::volume::Import;
use pvc_process::Cmd;
use pvc_proto::internal::v1::HostUploadRequest;
use pvc_proto::v1::{BlockRequest, FileExtent, UploadVolumeResponse};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};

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
    let client = async |send: Deliver<'_>| {
        let mut replies = Vec::new();
        for piece in pieces {
            replies.push(send.piece(piece).await.map(|answer| answer.received_bytes));
        }
        replies
    };
    import_with(&Import::default(), client).await
}

struct Deliver<'a>(&'a Uploads, Uid);

impl Deliver<'_> {
    async fn piece(&self, piece: HostUploadRequest) -> Result<UploadVolumeResponse, Refusal> {
        self.0.deliver(self.1, piece, || true).await
    }
}

async fn import_with<T>(
    import: &Import,
    client: impl AsyncFnOnce(Deliver<'_>) -> T,
) -> (T, Result<Vec<u8>, String>) {
    import_through(None, import, client).await
}

async fn import_through<T>(
    proxy: Option<&str>,
    import: &Import,
    client: impl AsyncFnOnce(Deliver<'_>) -> T,
) -> (T, Result<Vec<u8>, String>) {
    let (directory, uid, uploads) = (tempfile::tempdir().unwrap(), Uid::from_random(1), &Uploads::default());
    let driver = &DirectoryStorage::new("a".parse().unwrap(), directory.path().to_owned());
    driver.identify(&Proof::New).await.unwrap();
    let name = &"a".parse().unwrap();
    let new = NewVolume { pool: name, driver, uid, worker: name, work: &Work::unattended() };
    let agent = async {
        let mut recorded = None;
        loop {
            let job = Job {
                new,
                import,
                recorded: recorded.as_ref(),
                uploads,
                is_of_vm: false,
                is_reported_waiting: false,
                own_addresses: &[],
                proxy,
            };
            let stage = job.advance().await.map_err(|error| error.to_string())?;
            if stage != Stage::AwaitsUpload {
                assert_eq!(job.advance().await.unwrap(), stage, "its report may get lost");
            }
            match stage {
                Stage::AwaitsUpload => {}
                Stage::Verified(file) => recorded = Some(file),
                Stage::Published { .. } => {
                    let restored = Job {
                        new,
                        import,
                        recorded: None,
                        uploads,
                        is_of_vm: false,
                        is_reported_waiting: false,
                        own_addresses: &[],
                        proxy,
                    };
                    assert_eq!(restored.advance().await.unwrap(), stage, "the cluster's state may go back");
                    return Ok(fs::read(directory.path().join(format!("{uid}.raw"))).unwrap());
                }
            }
        }
    };
    let client = client(Deliver(uploads, uid));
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
async fn only_the_disk_of_a_vm_waits_longer_than_a_day_for_its_first_piece() {
    let directory = tempfile::tempdir().unwrap();
    let driver = &DirectoryStorage::new("a".parse().unwrap(), directory.path().to_owned());
    driver.identify(&Proof::New).await.unwrap();
    let name = &"a".parse().unwrap();
    let uid = Uid::from_random(1);
    let new = NewVolume { pool: name, driver, uid, worker: name, work: &Work::unattended() };
    let import = &Import::default();
    let uploads = &Uploads::default();
    let job = |is_of_vm| Job {
        new,
        import,
        recorded: None,
        uploads,
        is_of_vm,
        is_reported_waiting: false,
        own_addresses: &[],
        proxy: None,
    };
    assert_eq!(job(false).advance().await.unwrap(), Stage::AwaitsUpload);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(25 * 3600)).await;
    tokio::time::resume();
    assert_eq!(job(true).advance().await.unwrap(), Stage::AwaitsUpload);
    assert!(job(false).advance().await.unwrap_err().to_string().contains("for a day"));
}

#[tokio::test]
async fn every_format_gives_its_disk_and_is_refused_when_cut_short() {
    let (disk, directory) = (disk(), tempfile::tempdir().unwrap());
    fs::write(directory.path().join("disk.raw"), &disk).unwrap();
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
        "pzstd -f disk.raw -o file",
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

#[tokio::test]
async fn a_vhd_keeps_what_is_beyond_its_geometry() {
    let disk = disk();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("disk.raw"), &disk).unwrap();
    let args = "convert -O vpc -o force_size=on disk.raw file".split(' ');
    let make = Cmd::new("qemu-img").args(args).current_dir(directory.path());
    make.run(Duration::from_secs(60)).await.unwrap();
    let mut file = fs::read(directory.path().join("file")).unwrap();
    // The creator, 120 cylinders with 4 heads and 17 sectors, and the checksum.
    file[28..32].copy_from_slice(b"vbox");
    file[56..60].copy_from_slice(&[0, 120, 4, 17]);
    file[64..68].fill(0);
    let sum: u32 = file[..512].iter().map(|byte| u32::from(*byte)).sum();
    file[64..68].copy_from_slice(&(!sum).to_be_bytes());
    let pieces = (0..file.len().div_ceil(MIB)).map(|number| piece(&file, number)).collect();
    assert!(import(pieces).await.1.unwrap() == disk);
}

async fn upload(file: &[u8]) -> Result<Vec<u8>, String> {
    import((0..file.len().div_ceil(MIB)).map(|number| piece(file, number)).collect()).await.1
}

#[tokio::test]
async fn a_fixed_vhd_loses_its_footer() {
    let disk = disk();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("disk.raw"), &disk).unwrap();
    let args = "convert -O vpc -o subformat=fixed,force_size=on disk.raw file".split(' ');
    let make = Cmd::new("qemu-img").args(args).current_dir(directory.path());
    make.run(Duration::from_secs(60)).await.unwrap();
    let mut file = fs::read(directory.path().join("file")).unwrap();
    assert!(upload(&file).await.unwrap() == disk);

    let pack = Cmd::new("zstd").args(["file", "-o", "packed"]).current_dir(directory.path());
    pack.run(Duration::from_secs(60)).await.unwrap();
    assert!(upload(&fs::read(directory.path().join("packed")).unwrap()).await.unwrap() == disk);

    let as_it_is = async |send: Deliver<'_>| send_all(&send, &file, file.len() as u64).await;
    let ((), content) = import_with(&Import { raw: true, ..Import::default() }, as_it_is).await;
    assert!(content.unwrap().starts_with(&file));

    // The footer of a disk of another size is data of the guest.
    file[4 * MIB + 53] = 0x20;
    assert!(upload(&file).await.unwrap().starts_with(&file));
}

/// What this script makes of the disk.
async fn made_by(script: &str) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("disk.raw"), disk()).unwrap();
    let make = Cmd::new("sh").args(["-c", script]).current_dir(directory.path());
    make.run(Duration::from_secs(60)).await.unwrap();
    fs::read(directory.path().join("file")).unwrap()
}

#[tokio::test]
async fn a_fixed_vhd_loses_its_footer_within_the_last_mib() {
    // QEMU rounds the disk up to whole cylinders.
    let file = made_by("qemu-img convert -O vpc -o subformat=fixed disk.raw file").await;
    let mut padded = disk();
    padded.resize(5 * MIB, 0);
    assert!(upload(&file).await.unwrap() == padded);
}

#[tokio::test]
async fn a_dynamic_vhd_needs_its_last_sector() {
    let file = made_by("qemu-img convert -O vpc -o force_size=on disk.raw file").await;
    assert!(upload(&file[..file.len() - 700]).await.is_err());
    // Its footer is only a copy.
    assert!(upload(&file[..file.len() - 512]).await.unwrap() == disk());
}

#[tokio::test]
async fn zstd_may_have_a_large_window() {
    assert!(upload(&made_by("cat disk.raw | zstd --long=28 > file").await).await.unwrap() == disk());
}

#[tokio::test]
async fn a_vhdx_with_a_log_is_refused_with_the_reason() {
    let script =
        "printf 'contains a log that needs to be replayed\\nqemu-img check -r all /file\\n' >&2; exit 1";
    let ended = Cmd::new("sh").args(["-c", script]).run(Duration::from_secs(60)).await;
    let Err(error) = ended else { panic!("it has succeeded") };
    let why = super::sandbox::failed("the vhdx image", &error).to_string();
    assert!(why.contains("was not closed"), "{why}");
}

#[tokio::test]
async fn an_archive_does_not_give_the_disk_below_a_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    let names = ["db.vhdx", "db_1.avhdx"];
    for name in names {
        fs::write(directory.path().join(name), &disk()[..4096]).unwrap();
    }
    let pack = Cmd::new("tar").args(["-cf", "-"]).args(names).current_dir(directory.path());
    let file = pack.run(Duration::from_secs(60)).await.unwrap().stdout;
    assert!(import(vec![piece(&file, 0)]).await.1.is_err_and(|why| why.contains("2 disks")));
}

#[tokio::test]
async fn an_ova_does_not_give_its_cd_for_its_disk() {
    let directory = tempfile::tempdir().unwrap();
    let names = ["db.ovf", "db.vmdk.000000000", "tools.iso"];
    for name in names {
        fs::write(directory.path().join(name), &disk()[..4096]).unwrap();
    }
    let pack = Cmd::new("tar").args(["-cf", "-"]).args(names).current_dir(directory.path());
    let file = pack.run(Duration::from_secs(60)).await.unwrap().stdout;
    assert!(import(vec![piece(&file, 0)]).await.1.is_err_and(|why| why.contains("pvc vm import")));
}

#[tokio::test]
async fn an_archive_of_macos_has_one_disk() {
    let disk = disk();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("db.raw"), &disk).unwrap();
    fs::write(directory.path().join("._db.raw"), "attributes").unwrap();
    let pack = Cmd::new("tar").args(["-cf", "file", "./._db.raw", "./db.raw"]).current_dir(directory.path());
    pack.run(Duration::from_secs(60)).await.unwrap();
    assert!(upload(&fs::read(directory.path().join("file")).unwrap()).await.unwrap() == disk);
}

#[tokio::test]
async fn the_disk_of_an_ova_is_compared_with_its_manifest() {
    let disk = disk();
    let directory = tempfile::tempdir().unwrap();
    let run = async |line: &str| {
        let cmd = Cmd::new("sh").args(["-c", line]).current_dir(directory.path());
        cmd.run(Duration::from_secs(60)).await.unwrap();
    };
    let upload_ova = async |name: &str| {
        run(&format!("tar -cf file ./a.mf ./{name}")).await;
        upload(&fs::read(directory.path().join("file")).unwrap()).await
    };
    fs::write(directory.path().join("büro.raw"), &disk).unwrap();
    run("qemu-img convert -O qcow2 büro.raw disk.qcow2 && sha256sum --tag büro.raw disk.qcow2 > a.mf").await;
    for name in ["büro.raw", "disk.qcow2"] {
        assert!(upload_ova(name).await.expect(name) == disk, "{name}");
        run(&format!("printf x >> {name}")).await;
        assert!(upload_ova(name).await.is_err_and(|why| why.contains("manifest")), "{name}");
    }
}

/// Waits for one request, and returns it.
async fn answer_once(listener: &TcpListener, head: &str, body: &[u8]) -> String {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        request.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
    String::from_utf8(request).unwrap()
}

#[tokio::test]
async fn a_download_waits_for_a_server_that_restarts() {
    let disk = disk();
    let bound = |port: u16| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind((std::net::Ipv4Addr::LOCALHOST, port).into()).unwrap();
        socket
    };
    let before = bound(0);
    let address = before.local_addr().unwrap();
    // It keeps the port, and refuses connections until it listens.
    let after = bound(address.port());
    let server = async |_: Deliver<'_>| {
        let head = "HTTP/1.1 200 OK\r\nETag: a\r\nContent-Length: 4194304\r\n\r\n";
        answer_once(&before.listen(1).unwrap(), head, &disk[..MIB]).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let head = "HTTP/1.1 206 Partial Content\r\nContent-Range: bytes 1048576-4194303/4194304\r\n\
                    ETag: a\r\nContent-Length: 3145728\r\n\r\n";
        let listener = after.listen(1).unwrap();
        answer_once(&listener, head, &disk[MIB..]).await
    };
    // Nothing is fetched from this host, so the server is a proxy, and curl connects only to that.
    let proxy = format!("http://{address}");
    let import = Import { url: "http://192.0.2.1/disk.raw".to_owned(), ..Import::default() };
    let (request, content) = import_through(Some(&proxy), &import, server).await;
    assert!(request.contains("Range: bytes=1048576-"), "{request}");
    assert!(content.unwrap() == disk);
}

#[derive(Clone)]
struct Response<'a> {
    head: String,
    body: &'a [u8],
}

const TAGGED: &str = "ETag: a\r\n";

/// The connection breaks after `sent` bytes.
fn beginning<'a>(file: &'a [u8], sent: usize, headers: &str) -> Response<'a> {
    let head = format!("HTTP/1.1 200 OK\r\n{headers}Content-Length: {}\r\n\r\n", file.len());
    Response { head, body: &file[..sent] }
}

fn range<'a>(file: &'a [u8], start: usize, end: usize, headers: &str) -> Response<'a> {
    let place = format!("Content-Range: bytes {start}-{}/{}\r\n", end - 1, file.len());
    let head = format!("HTTP/1.1 206 Partial\r\n{headers}{place}Content-Length: {}\r\n\r\n", end - start);
    Response { head, body: &file[start..end] }
}

fn status(code: u16) -> Response<'static> {
    Response { head: format!("HTTP/1.1 {code} Status\r\nContent-Length: 0\r\n\r\n"), body: &[] }
}

/// The server is a proxy that forwards nothing. It gives one response for each connection.
async fn download(sha256: &str, responses: &[Response<'_>]) -> Result<Vec<u8>, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = format!("http://{}", listener.local_addr().unwrap());
    let url = "http://192.0.2.1/disk.raw".to_owned();
    let import = Import { url, sha256: sha256.to_owned(), ..Import::default() };
    let server = async |_: Deliver<'_>| {
        for response in responses {
            answer_once(&listener, &response.head, response.body).await;
        }
    };
    import_through(Some(&proxy), &import, server).await.1
}

#[tokio::test]
async fn a_continued_download_has_the_announced_length() {
    let disk = disk();
    let cut = || beginning(&disk, MIB, TAGGED);
    let in_ranges = [cut(), range(&disk, MIB, 2 * MIB, TAGGED), range(&disk, 2 * MIB, 4 * MIB, TAGGED)];
    assert!(download("", &in_ranges).await.unwrap() == disk);
    assert!(download("", &[cut(), status(204), beginning(&disk, 4 * MIB, TAGGED)]).await.unwrap() == disk);
    let shorter = [cut(), range(&disk[..3 * MIB], MIB, 3 * MIB, TAGGED)];
    assert!(download("", &shorter).await.is_err_and(|why| why.contains("replaced")));
}

#[tokio::test]
async fn a_download_without_a_version_is_continued_only_with_a_checksum() {
    let disk = disk();
    let mut other = disk.clone();
    other[1000] ^= 1;
    let whole = || beginning(&disk, 4 * MIB, "");
    let rest = || range(&disk, MIB, 4 * MIB, "");
    assert!(download("", &[beginning(&other, MIB, ""), whole()]).await.unwrap() == disk);
    assert!(download("", &[beginning(&other, MIB, TAGGED), rest(), whole()]).await.unwrap() == disk);
    let always_cut = vec![beginning(&disk, MIB, ""); 4];
    assert!(download("", &always_cut).await.is_err_and(|why| why.contains("--sha256")));

    let digest = ring::digest::digest(&ring::digest::SHA256, &disk);
    let sha256: String = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(download(&sha256, &[beginning(&disk, MIB, ""), rest()]).await.unwrap() == disk);
}

#[tokio::test]
async fn a_download_outlasts_a_busy_server_and_one_without_ranges() {
    let disk = disk();
    let cut = || beginning(&disk, MIB, TAGGED);
    assert!(download("", &[cut(), status(503), range(&disk, MIB, 4 * MIB, TAGGED)]).await.unwrap() == disk);
    let without_ranges = [cut(), beginning(&disk, 10, TAGGED), beginning(&disk, 4 * MIB, TAGGED)];
    assert!(download("", &without_ranges).await.unwrap() == disk);
    assert!(download("", &[cut(), status(404)]).await.is_err_and(|why| why.contains("404")));
}

#[tokio::test]
async fn a_part_of_unknown_length_is_no_download() {
    let disk = disk();
    let head = format!(
        "HTTP/1.1 206 Partial\r\nContent-Range: bytes 0-{}/*\r\nContent-Length: {MIB}\r\n\r\n",
        MIB - 1
    );
    let part = Response { head, body: &disk[..MIB] };
    assert!(download("", &[part]).await.is_err_and(|why| why.contains("a part of it")));
}

#[tokio::test]
async fn a_download_of_unknown_length_does_not_end_with_a_range() {
    let disk = disk();
    let head = format!("HTTP/1.1 200 OK\r\n{TAGGED}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n", disk.len());
    let cut = Response { head, body: &disk[..MIB] };
    let mut part = range(&disk, MIB, 2 * MIB, TAGGED);
    part.head = part.head.replace(&format!("/{}", disk.len()), "/*");
    assert!(download("", &[cut, part, beginning(&disk, 4 * MIB, TAGGED)]).await.unwrap() == disk);
}

#[tokio::test]
async fn a_download_begins_again_when_its_address_has_expired() {
    let disk = disk();
    let cut = || beginning(&disk, MIB, TAGGED);
    assert!(download("", &[cut(), status(403), beginning(&disk, 4 * MIB, TAGGED)]).await.unwrap() == disk);
    assert!(download("", &[cut(), status(403), status(403)]).await.is_err_and(|why| why.contains("403")));
}

/// As `pvesm export` writes it.
fn with_size(disk: &[u8]) -> Vec<u8> {
    [&(disk.len() as u64).to_le_bytes()[..], disk].concat()
}

async fn send_all(send: &Deliver<'_>, file: &[u8], file_bytes: u64) {
    for number in 0..file.len().div_ceil(MIB) {
        send.piece(HostUploadRequest { file_bytes, ..piece(file, number) }).await.unwrap();
    }
}

#[tokio::test]
async fn a_file_of_pvesm_export_is_no_raw_disk() {
    let disk = disk();
    let export = with_size(&disk);
    let raw = Import { raw: true, ..Import::default() };
    for length in [export.len(), disk.len(), 2 * MIB + 8, 2 * MIB, MIB + 1000] {
        let file = &export[..length];
        let without_size = async |send: Deliver<'_>| send_all(&send, file, 0).await;
        let ((), content) = import_with(&raw, without_size).await;
        assert!(content.is_err_and(|why| why.contains("pvesm export")), "{length}");

        let then_the_disk = async |send: Deliver<'_>| {
            let refusal = send.piece(piece(file, 0)).await.unwrap_err();
            assert!(refusal.to_string().contains("pvesm export"), "{length}: {refusal}");
            send_all(&send, &disk, disk.len() as u64).await;
        };
        let ((), content) = import_with(&raw, then_the_disk).await;
        assert!(content.unwrap() == disk, "{length}");
    }
}

#[tokio::test]
async fn a_restored_disk_may_begin_like_a_file_of_pvesm_export() {
    let export = with_size(&disk());
    let file = &export[..2 * MIB];
    let restore = async |send: Deliver<'_>| {
        send.0.skip_hash(send.1);
        send_all(&send, file, file.len() as u64).await;
        // The node restarts before it has verified the disk.
        send.0.retain(|_| false);
    };
    let ((), content) = import_with(&Import { raw: true, ..Import::default() }, restore).await;
    assert!(content.unwrap() == file);
}

fn of_blocks(file: &[u8], blocks: BlockRequest) -> HostUploadRequest {
    HostUploadRequest { file_bytes: file.len() as u64, blocks: Some(blocks), ..HostUploadRequest::default() }
}

fn patch(file: &[u8], number: usize) -> HostUploadRequest {
    let HostUploadRequest { offset, data, .. } = piece(file, number);
    of_blocks(
        file,
        BlockRequest { extents: vec![FileExtent { offset, data, zero_bytes: 0 }], hash_from: None },
    )
}

fn end_of_blocks(file: &[u8]) -> HostUploadRequest {
    let crc32 = piece(file, (file.len() - 1) / MIB).crc32;
    HostUploadRequest {
        offset: file.len() as u64,
        last: true,
        crc32,
        ..of_blocks(file, BlockRequest::default())
    }
}

#[tokio::test]
async fn blocks_are_replaced_until_the_whole_file_is_verified() {
    let friday = disk();
    let mut sunday = friday[..3 * MIB + 5000].to_vec();
    sunday[MIB..2 * MIB].fill(0);
    sunday[2 * MIB + 7] = 1;
    let pause = HostUploadRequest { last: true, ..of_blocks(&friday, BlockRequest::default()) };
    let hashes = of_blocks(&sunday, BlockRequest { hash_from: Some(0), ..BlockRequest::default() });
    let beyond = HostUploadRequest { file_bytes: 1, ..patch(&sunday, 0) };
    let client = async |send: Deliver<'_>| {
        for piece in [3, 0, 1].map(|number| patch(&friday, number)).into_iter().chain([pause]) {
            send.piece(piece).await.unwrap();
        }
        let expected: Vec<u8> = friday[..sunday.len()].chunks(BLOCK_BYTES).flat_map(blocks::hash).collect();
        assert!(send.piece(hashes).await.unwrap().hashes.unwrap().hashes == expected);
        assert_eq!(send.piece(beyond).await, Err(Refusal::Unusable("a block is beyond its end".to_owned())));
        send.piece(patch(&sunday, 1)).await.unwrap();
        // The third MiB is stale, which only the verification finds.
        while send.piece(end_of_blocks(&sunday)).await.unwrap().received_bytes > 0 {}
        send.piece(patch(&sunday, 2)).await.unwrap();
        assert_eq!(send.piece(end_of_blocks(&sunday)).await.unwrap().received_bytes, sunday.len() as u64);
    };
    let ((), content) =
        import_with(&Import { raw: true, by_blocks: true, ..Import::default() }, client).await;
    sunday.resize(4 * MIB, 0);
    assert!(content.unwrap() == sunday);
}
