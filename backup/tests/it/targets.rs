//! Targets that are remote, dead or full.

use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use pvc_backup::Error;
use pvc_process::Cmd;
use pvc_proto::internal::v1::JobMark;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::v1::S3Credentials;

use crate::vault::{Disk, MIB, S3_KEYS, Vault, approved};

const TIMEOUT: Duration = Duration::from_secs(120);

/// SeaweedFS on loopback. `make backups` installs it.
struct Server {
    process: Child,
    port: u32,
}

impl Server {
    fn start(folder: &std::path::Path) -> Self {
        let credentials = serde_json::json!([{"accessKey": S3_KEYS.0, "secretKey": S3_KEYS.1}]);
        let identities =
            serde_json::json!([{"name": "test", "credentials": credentials, "actions": ["Admin"]}]);
        let settings = serde_json::json!({ "identities": identities });
        std::fs::write(folder.join("s3.json"), settings.to_string()).unwrap();
        // Each part also listens 10,000 higher, which is still below the ephemeral ports.
        let port = 20_000 + std::process::id() % 500 * 4;
        let ports = ["s3", "master", "volume", "filer"].into_iter().zip(port..);
        #[expect(clippy::disallowed_methods, reason = "the test kills it at a moment of its choice")]
        let process = Command::new(std::env::var_os("PVC_WEED").expect("run `make backups`"))
            .args("server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false".split(' '))
            .args(
                "-master.volumeSizeLimitMB=64 -volume.max=50 -s3 -s3.config=s3.json -s3.port.iceberg=0"
                    .split(' '),
            )
            .args(ports.map(|(part, port)| format!("-{part}.port={port}")))
            .current_dir(folder)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let (server, mut attempts) = (Server { process, port }, 0..600);
        while TcpStream::connect(format!("127.0.0.1:{port}")).is_err() {
            assert!(attempts.next().is_some(), "SeaweedFS does not listen");
            std::thread::sleep(Duration::from_millis(200));
        }
        server
    }

    fn vault(&self, path: &str) -> Vault {
        let mut vault = Vault::empty();
        vault.access.spec.as_mut().unwrap().location = format!("http://127.0.0.1:{}/{path}", self.port);
        let credentials = S3Credentials { access_key: S3_KEYS.0.into(), secret_key: S3_KEYS.1.into() };
        vault.access.secrets.as_mut().unwrap().credentials = Some(credentials);
        vault
    }

    /// A request of somebody who has the credentials. Returns the response.
    fn request(&self, method: &str, target: &str, more: &[&str]) -> String {
        let curl = Cmd::new("curl").args([
            "-sS",
            "--noproxy",
            "*",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-X",
            method,
        ]);
        let curl = curl.args([
            "--user",
            &format!("{}:{}", S3_KEYS.0, S3_KEYS.1),
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        ]);
        let answer =
            curl.args(more).arg(format!("http://127.0.0.1:{}/{target}", self.port)).run_blocking(TIMEOUT);
        answer.unwrap().stdout_text().into_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop((self.process.kill(), self.process.wait()));
    }
}

#[test]
#[ignore = "make backups"]
fn a_repository_in_s3_works_like_one_in_a_directory() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path());
    let at = |path| server.vault(path);
    // This creates the bucket.
    at("bucket/other").restic("init");
    at("missing/pvc").run(Work::Open(JobMark {}), []).unwrap_err();
    let (mut vault, disk) = (at("bucket/pvc").opened(), Disk::new(1, 80 * MIB, &[(512, 70 * MIB)]));
    vault.store(&Disk::new(2, 12 * MIB, &[(0, 12 * MIB)]), "1");
    let id = vault.store(&disk, "1");
    assert!(vault.prune().unwrap().stored_bytes < 71 * MIB);
    assert_eq!(vault.verify(false).damaged_files, [""; 0]);
    vault.has(&id, &disk);
    vault.restic("check --read-data");

    let mut stranger = at("bucket/pvc");
    stranger.access.secrets.as_mut().unwrap().credentials.as_mut().unwrap().secret_key = "wrong".into();
    let refusal = stranger.run(Work::Open(JobMark {}), []).unwrap_err().to_string();
    assert!(refusal.contains("SignatureDoesNotMatch"), "{refusal}");
    assert_eq!(vault.run(Work::ExtendLocks(JobMark {}), []).unwrap().0.lock_days, 0);
    a_locked_bucket_outlives_a_stranger_with_its_credentials(&server);
    drop(server);
    assert!(matches!(vault.write(&disk, approved("")), Err(Error::Storage { .. })));
}

fn a_locked_bucket_outlives_a_stranger_with_its_credentials(server: &Server) {
    server.request("PUT", "locked", &["-H", "x-amz-bucket-object-lock-enabled: true"]);
    let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                <Mode>COMPLIANCE</Mode><Days>2</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    server.request("PUT", "locked?object-lock=", &["-d", rule]);
    let (mut vault, disk) = (server.vault("locked/pvc").opened(), Disk::new(3, 40 * MIB, &[(0, 40 * MIB)]));
    let id = vault.store(&disk, "");
    let extend = || vault.run(Work::ExtendLocks(JobMark {}), []).unwrap().0.lock_days;
    assert_eq!([extend(), extend()], [2; 2]);
    let texts = |answer: String, name: &str| -> Vec<String> {
        answer
            .split(&format!("<{name}>"))
            .skip(1)
            .map(|rest| rest.split('<').next().unwrap().to_owned())
            .collect()
    };
    let files = texts(server.request("GET", "locked?list-type=2", &[]), "Key");
    let pack = files.iter().find(|file| file.contains("/data/")).unwrap();
    let until = texts(server.request("GET", &format!("locked/{pack}?retention="), &[]), "RetainUntilDate");
    assert!(
        until[0].parse::<jiff::Timestamp>().unwrap().duration_since(jiff::Timestamp::now()).as_hours()
            > 9 * 24
    );

    for file in [pack.as_str(), "pvc/config"] {
        server.request("PUT", &format!("locked/{file}"), &["-d", "pay"]);
    }
    files.iter().for_each(|file| drop(server.request("DELETE", &format!("locked/{file}"), &[])));
    let refusal = server.vault("locked/pvc").run(Work::Open(JobMark {}), []).unwrap_err();
    assert!(matches!(refusal, Error::Deleted(_)), "{refusal}");
    // The next inventory writes the receipts again.
    let count = files.iter().filter(|file| !file.contains("/receipts/")).count();
    let undelete = || vault.run(Work::Undelete(JobMark {}), []).unwrap().0.summary;
    assert_eq!(
        [undelete(), undelete()],
        [format!("{count} files brought back"), "0 files brought back".into()]
    );
    vault.has(&id, &disk);
    vault.restic("check --read-data");
}

struct Mount(std::path::PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        drop(Cmd::new("umount").arg(&self.0).run_blocking(TIMEOUT));
    }
}

#[test]
fn a_full_directory_fails_the_backup_and_leaves_room_for_a_prune() {
    if !rustix::process::geteuid().is_root() {
        return pvc_process::skip_test("mounting needs root");
    }
    let mut vault = Vault::empty();
    std::fs::create_dir(vault.path()).unwrap();
    let mount = Cmd::new("mount").args(["-t", "tmpfs", "-o", "size=18M", "tmpfs"]).arg(vault.path());
    mount.run_blocking(TIMEOUT).unwrap();
    let _mount = Mount(vault.path());
    vault = vault.opened();
    let (disk, other) = (Disk::new(1, 7 * MIB, &[(0, 7 * MIB)]), Disk::new(2, 7 * MIB, &[(0, 7 * MIB)]));
    let id = vault.store(&disk, "1");
    assert!(matches!(vault.write(&other, approved("1")), Err(Error::Full(..))));
    assert!(vault.chunks(&id, disk.size, 0).unwrap().into_values().flatten().eq(disk.bytes()));
    vault.run(Work::Remove(id), []).unwrap();
    vault.prune().unwrap();
    vault.store(&other, "1");
}
