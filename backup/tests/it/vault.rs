//! A repository in a temporary directory, and disks for it.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use prost::Message as _;
use pvc_backup::{Channel, Result};
use pvc_process::{Cmd, CmdError};
use pvc_proto::internal::v1::ListJob;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{
    Approval, DiskOrigin, DiskPiece, FetchJob, InventoryJob, Job, JobInput, JobMark, JobOutput, JobResult,
    RepositoryAccess, RepositorySecrets, StoreJob, VerifyJob,
};
use pvc_proto::v1::{Backup, BackupDisk, RepositorySpec};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tempfile::TempDir;

pub const MIB: u64 = 1 << 20;
pub const CLUSTER: &str = "cluster1";
pub const PLAN: &str = "nightly";
pub const DAY: i64 = 86_400;
const KEY: &str = "correct horse";
const SIGKILL: i32 = 9;
/// The access key and the secret key.
pub const S3_KEYS: (&str, &str) = ("test", "testtest");

/// What lies between its pieces is zeroes.
#[derive(Clone, Debug)]
pub struct Disk {
    pub size: u64,
    pub pieces: BTreeMap<u64, Vec<u8>>,
}

impl Disk {
    /// Random data at each offset, of that length.
    pub fn new(seed: u64, size: u64, places: &[(u64, u64)]) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let piece = |&(offset, length): &(u64, u64)| {
            let mut data = vec![0; length as usize];
            random.fill_bytes(&mut data);
            (offset, data)
        };
        Disk { size, pieces: places.iter().map(piece).collect() }
    }

    pub fn bytes(&self) -> Vec<u8> {
        let mut all = vec![0; self.size as usize];
        for (offset, data) in &self.pieces {
            all[*offset as usize..][..data.len()].copy_from_slice(data);
        }
        all
    }
}

pub struct Vault {
    folder: TempDir,
    pub access: RepositoryAccess,
    /// The time of the next backup, in seconds.
    pub time: i64,
    /// Of the next backup.
    pub subject: &'static str,
    pub uid: &'static str,
    pub cluster: &'static str,
    /// When its volume was created, in seconds. None: as in release 0.2.0.
    pub created: Option<i64>,
}

impl Vault {
    /// Nothing is in its directory yet.
    pub fn empty() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let access = RepositoryAccess {
            spec: Some(RepositorySpec {
                location: folder.path().join("vault").display().to_string(),
                ..Default::default()
            }),
            secrets: Some(RepositorySecrets { key: KEY.into(), ..Default::default() }),
            cache_dir: folder.path().join("cache").display().to_string(),
            writes_receipts: true,
            ..Default::default()
        };
        Vault {
            folder,
            access,
            time: 1_700_000_000,
            subject: "vm/web1",
            uid: "uid1",
            cluster: CLUSTER,
            created: None,
        }
    }

    pub fn new() -> Self {
        Vault::empty().opened()
    }

    pub fn opened(mut self) -> Self {
        let opened = self.run(Work::Open(JobMark {}), []).unwrap().0;
        self.access.id = opened.id;
        self.access.secrets.as_mut().unwrap().master_key = opened.master_key;
        self
    }

    pub fn path(&self) -> PathBuf {
        self.folder.path().join("vault")
    }

    pub fn cache(&self) -> PathBuf {
        self.folder.path().join("cache")
    }

    pub fn run(&self, work: Work, more: impl IntoIterator<Item = Input>) -> Result<(JobResult, Vec<Output>)> {
        let mut outputs = Vec::new();
        let result = self.run_watched(work, more, |output| outputs.push(output))?;
        Ok((result, outputs))
    }

    /// The job waits while `watch` runs.
    pub fn run_watched(
        &self,
        work: Work,
        more: impl IntoIterator<Item = Input>,
        mut watch: impl FnMut(Output),
    ) -> Result<JobResult> {
        let job = Input::Job(Job { access: Some(self.access.clone()), work: Some(work) });
        let mut output = |output| {
            watch(output);
            Ok(())
        };
        pvc_backup::run(&mut Channel { input: &mut [job].into_iter().chain(more), output: &mut output })
    }

    /// Runs the job in a process. `wrapper`: the command that starts the program.
    fn spawn(&self, wrapper: &[&str], work: Work, stdout: Stdio) -> Child {
        let job = Job { access: Some(self.access.clone()), work: Some(work) };
        // A copy with nothing to write would wait for its approval for ever.
        let inputs = [Input::Job(job), Input::Approval(Approval::default())];
        let inputs = inputs.map(|input| JobInput { input: Some(input) }.encode_to_vec());
        let words = [wrapper, &[env!("CARGO_BIN_EXE_pvc-backup")]].concat();
        #[expect(clippy::disallowed_methods, reason = "a test kills it at a moment of its choice")]
        let mut command = Command::new(words[0]);
        let process = command.args(&words[1..]).stdin(Stdio::piped()).stdout(stdout).spawn().unwrap();
        let frames = inputs.map(|input| [&(input.len() as u32).to_be_bytes(), &input[..]].concat());
        process.stdin.as_ref().unwrap().write_all(&frames.concat()).unwrap();
        process
    }

    /// In a user namespace of its own, the permissions of files hold for root too. Returns the last output.
    pub fn run_unprivileged(&self, work: Work) -> Option<Output> {
        self.run_under(&["unshare", "--user"], work)
    }

    pub fn run_under(&self, wrapper: &[&str], work: Work) -> Option<Output> {
        let mut process = self.spawn(wrapper, work, Stdio::piped());
        // `wait` would close it.
        let _input = process.stdin.take();
        let mut written = Vec::new();
        process.stdout.take().unwrap().read_to_end(&mut written).unwrap();
        process.wait().unwrap();
        let mut frames = &written[..];
        let mut last = None;
        while let Some((length, rest)) = frames.split_first_chunk::<4>() {
            let (frame, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
            last = JobOutput::decode(frame).unwrap().output;
            frames = rest;
        }
        last
    }

    /// Serves the backup as another cluster does, which only restores from the repository. Returns the socket.
    pub fn serve(&self, id: &str) -> PathBuf {
        let mut access = self.access.clone();
        access.spec.as_mut().unwrap().read_only = true;
        let job = Job { work: Some(Work::Serve(id.to_owned())), access: Some(access) };
        let socket = self.path().with_file_name(&id[..8]);
        let listening = socket.clone();
        let server = std::thread::spawn(move || pvc_backup::serve(job, &listening));
        // The file exists before the server listens.
        while UnixStream::connect(&socket).is_err() {
            assert!(!server.is_finished(), "{:?}", server.join());
            std::thread::sleep(Duration::from_millis(20));
        }
        socket
    }

    /// Kills the job as soon as it has written or deleted something, unless it has ended by then.
    pub fn kill(&self, work: Work) {
        let names = || ["index", "data"].map(|folder| files_in(&self.path().join(folder)));
        let before = names();
        let mut process = self.spawn(&[], work, Stdio::null());
        while names() == before && process.try_wait().unwrap().is_none() {}
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Kills the job just before this change to the packs and index files, counted from 1. False: it makes fewer changes.
    pub fn kill_before(&self, change: u32, work: Work) -> bool {
        let library = self.folder.path().join("kill.so");
        if !library.exists() {
            let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/kill.c");
            let build = Cmd::new("cc").args(["-shared", "-fPIC", "-Wall", source, "-o"]).arg(&library);
            build.run_blocking(Duration::from_secs(300)).unwrap();
        }
        let preload = format!("LD_PRELOAD={}", library.display());
        let limit = format!("KILL_BEFORE={change}");
        let mut process = self.spawn(&["env", preload.as_str(), limit.as_str()], work, Stdio::null());
        // `wait` would close it.
        let _input = process.stdin.take();
        let status = process.wait().unwrap();
        assert!(status.success() || status.signal() == Some(SIGKILL), "{status}");
        !status.success()
    }

    /// A backup of the disk, a day after the last one. `ending` follows the data.
    pub fn write(&mut self, disk: &Disk, ending: impl IntoIterator<Item = Input>) -> Result<JobResult> {
        Ok(self.write_marked(disk, Vec::new(), None, ending)?.0)
    }

    pub fn write_marked(
        &mut self,
        disk: &Disk,
        origins: Vec<DiskOrigin>,
        unchanged: Option<Input>,
        ending: impl IntoIterator<Item = Input>,
    ) -> Result<(JobResult, Vec<Output>)> {
        self.time += DAY;
        let described = BackupDisk {
            volume: "root".into(),
            pool: "vms".into(),
            size_bytes: disk.size,
            create_time: self.created.map(|seconds| pbjson_types::Timestamp { seconds, nanos: 0 }),
            ..Default::default()
        };
        let backup = Backup {
            subject: self.subject.into(),
            subject_uid: self.uid.into(),
            cluster_id: self.cluster.into(),
            plan: PLAN.into(),
            time: Some(pbjson_types::Timestamp { seconds: self.time, nanos: 0 }),
            disks: vec![described],
            ..Default::default()
        };
        let pieces = disk.pieces.clone().into_iter();
        let pieces =
            pieces.map(|(offset, data)| Input::Piece(DiskPiece { disk: 0, offset, data: data.into() }));
        let work = Work::Store(StoreJob { backup: Some(backup), origins, ..Default::default() });
        self.run(work, unchanged.into_iter().chain(pieces).chain(ending))
    }

    /// Returns the backup's ID.
    pub fn store(&mut self, disk: &Disk, keep: &str) -> String {
        self.write(disk, approved(keep)).unwrap().id
    }

    /// The chunks with data, by offset.
    pub fn chunks(&self, backup: &str, size_bytes: u64, offset: u64) -> Result<BTreeMap<u64, Vec<u8>>> {
        let job = FetchJob { backup: backup.into(), size_bytes, offset, ..Default::default() };
        let chunk = |output| match output {
            Output::Piece(piece) => Some((piece.offset, piece.data.to_vec())),
            _ => None,
        };
        Ok(self.run(Work::Fetch(job), [])?.1.into_iter().filter_map(chunk).collect())
    }

    /// Both PVC and restic restore these bytes.
    pub fn has(&self, backup: &str, disk: &Disk) {
        let pieces = self.chunks(backup, disk.size, 0).unwrap();
        assert!(Disk { size: disk.size, pieces }.bytes() == disk.bytes(), "PVC restores other bytes");
        let image = self.folder.path().join("restored.raw");
        self.restic(&format!("dump {backup} /disk0 | tar xO > {}", image.display()));
        assert!(std::fs::read(image).unwrap() == disk.bytes(), "restic restores other bytes");
    }

    /// Oldest first.
    pub fn backups(&self) -> Vec<Backup> {
        self.list(ListJob { with_lost: false })
    }

    pub fn list(&self, job: ListJob) -> Vec<Backup> {
        let backup = |output| if let Output::Backup(backup) = output { Some(backup) } else { None };
        let mut all: Vec<Backup> =
            self.run(Work::List(job), []).unwrap().1.into_iter().filter_map(backup).collect();
        all.sort_by_key(|backup| backup.time.map(|time| time.seconds));
        all
    }

    pub fn ids(&self) -> Vec<String> {
        self.backups().into_iter().map(|backup| backup.id).collect()
    }

    pub fn inventory(&self, expected: Vec<Backup>) -> JobResult {
        let latest_time = Some(pbjson_types::Timestamp { seconds: self.time, nanos: 0 });
        self.run(Work::Inventory(InventoryJob { cluster_id: CLUSTER.into(), expected, latest_time }), [])
            .unwrap()
            .0
    }

    /// Later jobs get these findings, as the cluster would give them.
    pub fn note(&mut self, found: &JobResult) {
        self.access.damaged_files = [&found.damaged_files[..], &found.denied_files[..]].concat();
        self.access.damaged_backups = found.damaged_backups.iter().map(|backup| backup.id.clone()).collect();
    }

    pub fn verify(&self, repair: bool) -> JobResult {
        self.run(Work::Verify(VerifyJob { part: 0, parts: 1, repair, asks_first: false }), []).unwrap().0
    }

    pub fn prune(&self) -> Result<JobResult> {
        Ok(self.run(Work::Prune(JobMark {}), [Input::Approval(Approval::default())])?.0)
    }

    pub fn restic(&self, line: &str) {
        self.try_restic(line).unwrap_or_else(|error| panic!("{error}"));
    }

    pub fn try_restic(&self, line: &str) -> std::result::Result<(), CmdError> {
        let shell = Cmd::new("bash").args(["-o", "pipefail", "-c", &format!("restic --no-cache {line}")]);
        let location = &self.access.spec.as_ref().unwrap().location;
        let kind = if location.starts_with('/') { "local" } else { "s3" };
        let shell = shell.env("RESTIC_REPOSITORY", format!("{kind}:{location}")).env("RESTIC_PASSWORD", KEY);
        let shell = shell.env("AWS_ACCESS_KEY_ID", S3_KEYS.0).env("AWS_SECRET_ACCESS_KEY", S3_KEYS.1);
        shell.run_blocking(Duration::from_secs(300)).map(drop)
    }

    /// The largest first.
    pub fn files(&self, folder: &str) -> Vec<PathBuf> {
        let mut files = files_in(&self.path().join(folder));
        files.sort_by_key(|file| std::cmp::Reverse(file.metadata().unwrap().len()));
        files
    }

    pub fn stored_bytes(&self) -> u64 {
        self.files("data").iter().map(|file| file.metadata().unwrap().len()).sum()
    }
}

pub fn retention(keep: &str) -> Approval {
    Approval { keep: keep.into(), time_zone: "UTC".into(), ..Default::default() }
}

pub fn approved(keep: &str) -> [Input; 2] {
    [Input::End(JobMark {}), Input::Approval(retention(keep))]
}

pub fn flip_a_bit(file: &Path) {
    let mut content = std::fs::read(file).unwrap();
    let middle = content.len() * 2 / 5;
    content[middle] ^= 1;
    std::fs::write(file, content).unwrap();
}

/// Every access then fails, even for root. Returns the file's content.
pub fn make_unreadable(file: &Path) -> Vec<u8> {
    let content = std::fs::read(file).unwrap();
    std::fs::remove_file(file).unwrap();
    std::os::unix::fs::symlink(file, file).unwrap();
    content
}

pub fn copy_tree(from: &Path, to: &Path) {
    drop(std::fs::remove_dir_all(to));
    Cmd::new("cp").arg("-a").args([from, to]).run_blocking(Duration::from_secs(300)).unwrap();
}

pub fn files_in(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    path.read_dir().into_iter().flatten().flat_map(|entry| files_in(&entry.unwrap().path())).collect()
}
