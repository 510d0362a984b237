//! Manages a program that runs beside the daemon and survives it: starts it, finds it again after a restart of the
//! daemon, and stops it.
//!
//! A file contains its PID and start time, and the digest of the configuration with which it was started. If that file
//! is missing, because the daemon died before it was written, the process is found by an argument that only it has.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{Cmd, Daemon, DaemonId, DaemonLogs};
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process};
use tokio::time::{Instant, sleep};

/// A process that ends sooner than this has failed. The end of its log is then reported.
const YOUNG: Duration = Duration::from_secs(5);
/// After the second failure in a row, the start is delayed by this time. It doubles with each further failure.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long the process may take to end when it is told to.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// How long to wait until a started process handles signals.
const UP_WITHIN: Duration = Duration::from_secs(5);
const UP_POLL: Duration = Duration::from_millis(10);
/// A larger log is emptied, because it is stored in memory.
const LOG_BYTES_MAX: u64 = 4 << 20;
/// How much of a log an error message contains.
const LOG_TAIL_BYTES: usize = 400;
/// The limit of open files, if the host allows it. A resolver has two sockets for each address.
const OPEN_FILES: u64 = 65_536;

/// Why a process could not be started or stopped, or has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Supervision(pub String);

pub struct SupervisedProcess {
    name: String,
    dir: PathBuf,
    /// An argument that no other process has.
    marker: String,
    running: Option<Running>,
    looked: bool,
    /// How often in a row the process has failed soon after its start.
    falls: u32,
    fell: Option<(Instant, String)>,
}

struct Running {
    id: DaemonId,
    /// The child process, if this daemon has started it. It must be reaped when it ends.
    child: Option<Daemon>,
    started: Option<Instant>,
    digest: String,
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    Absent,
    Running {
        /// The digest with which it was started.
        digest: String,
        /// An earlier daemon has started it, and this is the first check.
        adopted: bool,
    },
}

impl SupervisedProcess {
    /// `dir`: the directory of this process. `marker`: one of the arguments with which it will be started.
    pub fn new(name: impl Into<String>, dir: &Path, marker: String) -> SupervisedProcess {
        SupervisedProcess {
            name: name.into(),
            dir: dir.to_owned(),
            marker,
            running: None,
            looked: false,
            falls: 0,
            fell: None,
        }
    }

    /// Checks whether the process runs. If it has ended right after its start, this returns an error. The next call
    /// returns `Absent`, so that it is started again. After further failures the error lasts longer and longer.
    pub fn look(&mut self) -> Result<Seen, Supervision> {
        let adopted = !std::mem::replace(&mut self.looked, true) && self.adopt();
        let Some(running) = &mut self.running else { return self.absent() };
        let exit = running.child.as_mut().and_then(|child| child.exited().ok().flatten());
        if running.id.is_running() {
            let log = self.log();
            if fs::metadata(&log).is_ok_and(|log| log.len() > LOG_BYTES_MAX) {
                let _ = fs::OpenOptions::new().write(true).open(&log).and_then(|log| log.set_len(0));
            }
            if self.is_stable() {
                (self.falls, self.fell) = (0, None);
            }
            let Some(running) = &self.running else { return Ok(Seen::Absent) };
            return Ok(Seen::Running { digest: running.digest.clone(), adopted });
        }
        let young = running.started.is_some_and(|started| started.elapsed() < YOUNG);
        self.running = None;
        if !young {
            return Ok(Seen::Absent);
        }
        let how = exit.map_or_else(|| "ended".to_owned(), |exit| exit.to_string());
        let words = format!("{} ended soon after its start ({how}): {}", self.name, self.log_tail());
        self.falls += 1;
        self.fell = Some((Instant::now(), words.clone()));
        Err(Supervision(words))
    }

    fn absent(&self) -> Result<Seen, Supervision> {
        let pause = match self.falls {
            0 | 1 => Duration::ZERO,
            falls => (PAUSE_FIRST * 2_u32.pow(falls.min(10) - 2)).min(PAUSE_MAX),
        };
        match &self.fell {
            Some((at, words)) if at.elapsed() < pause => Err(Supervision(words.clone())),
            _ => Ok(Seen::Absent),
        }
    }

    fn is_stable(&self) -> bool {
        self.age().is_none_or(|age| age >= YOUNG)
    }

    /// The end of its log, if the process keeps failing, even if it runs at this moment.
    pub fn complaint(&self) -> Option<&str> {
        let (_, words) = self.fell.as_ref().filter(|_| self.falls > 1)?;
        Some(words)
    }

    /// Starts the program. `args` must contain the marker.
    pub fn start(
        &mut self,
        program: &str,
        args: &[String],
        env: &[(&str, &Path)],
        digest: &str,
    ) -> Result<(), Supervision> {
        debug_assert!(args.contains(&self.marker));
        let most = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
        let files = format!("--nofile={}:", most.min(OPEN_FILES));
        let mut cmd = Cmd::new("prlimit").args([&files, "--", program]).args(args);
        for (name, value) in env {
            cmd = cmd.env(*name, *value);
        }
        let blocked = |error: &dyn std::fmt::Display| Supervision(format!("{}: {error}", self.name));
        let daemon = cmd.spawn_daemon(&DaemonLogs::joined(self.log())).map_err(|error| blocked(&error))?;
        let id = daemon.id();
        // Without the whole file, the next daemon finds the process by its marker.
        if let Err(error) = fs::write(self.id_file(), format!("{id} {digest}\n")) {
            tracing::warn!(process = %self.name, %error, "could not write the PID file");
        }
        self.running = Some(Running {
            id,
            child: Some(daemon),
            started: Some(Instant::now()),
            digest: digest.to_owned(),
        });
        self.looked = true;
        Ok(())
    }

    /// Stops the process. Returns false if it did not run.
    pub async fn stop(&mut self) -> Result<bool, Supervision> {
        (self.falls, self.fell) = (0, None);
        if !std::mem::replace(&mut self.looked, true) {
            self.adopt();
        }
        let Some(running) = &mut self.running else { return Ok(false) };
        let ran = running.id.is_running();
        running.id.stop(STOP_GRACE).await.map_err(|error| Supervision(format!("{}: {error}", self.name)))?;
        if let Some(child) = &mut running.child {
            let _ = child.exited();
        }
        self.running = None;
        let _ = fs::remove_file(self.id_file());
        Ok(ran)
    }

    /// Makes the process read its files again. Only the process itself gets the signal, so its children continue.
    pub async fn hang_up(&self) -> Result<(), Supervision> {
        let Some(running) = self.running.as_ref().filter(|running| running.id.is_running()) else {
            return Ok(());
        };
        let until = Instant::now() + UP_WITHIN;
        // The signal would end a process that has not installed its handler yet.
        while !listens_for_hangup(running.id.pid()) && Instant::now() < until {
            sleep(UP_POLL).await;
        }
        let pid = i32::try_from(running.id.pid()).ok().and_then(Pid::from_raw);
        pid.map_or(Ok(()), |pid| kill_process(pid, Signal::HUP)).map_err(|error| {
            Supervision(format!("{}: it can't be made to read its files again: {error}", self.name))
        })
    }

    /// How long ago this daemon has started it.
    pub fn age(&self) -> Option<Duration> {
        Some(self.running.as_ref()?.started?.elapsed())
    }

    /// The running process, for users and tests.
    pub fn id(&self) -> Option<DaemonId> {
        Some(self.running.as_ref()?.id)
    }

    fn id_file(&self) -> PathBuf {
        self.dir.join(format!("{}.process", self.name))
    }

    fn log(&self) -> PathBuf {
        self.dir.join(format!("{}.log", self.name))
    }

    fn log_tail(&self) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        let tail = &log[log.len().saturating_sub(LOG_TAIL_BYTES)..];
        String::from_utf8_lossy(tail).trim().replace('\n', " | ")
    }

    fn adopt(&mut self) -> bool {
        let written = fs::read_to_string(self.id_file()).ok().and_then(|text| {
            let (id, digest) = text.trim().split_once(' ')?;
            Some((id.parse::<DaemonId>().ok()?, digest.to_owned()))
        });
        let found = written.filter(|(id, _)| id.is_running() && has_argument(id.pid(), &self.marker));
        let found = found.or_else(|| Some((stray(&self.marker)?, String::new())));
        self.running = found.map(|(id, digest)| Running { id, child: None, started: None, digest });
        self.running.is_some()
    }
}

/// The problems of several processes as one text.
pub fn complaints<'a>(of: impl IntoIterator<Item = &'a SupervisedProcess>) -> String {
    of.into_iter().filter_map(SupervisedProcess::complaint).collect::<Vec<_>>().join("; ")
}

/// Whether the process handles SIGHUP: the lowest bit of the caught signals in /proc.
fn listens_for_hangup(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

fn has_argument(pid: u32, marker: &str) -> bool {
    fs::read(format!("/proc/{pid}/cmdline"))
        .is_ok_and(|line| line.split(|byte| *byte == 0).any(|argument| argument == marker.as_bytes()))
}

/// Finds a running instance that has no PID file. Returns the session leader, not its children.
fn stray(marker: &str) -> Option<DaemonId> {
    let processes = fs::read_dir("/proc").ok()?;
    let pids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
    let leads = |pid: &u32| {
        let pid = i32::try_from(*pid).ok().and_then(Pid::from_raw);
        pid.is_some_and(|pid| rustix::process::getsid(Some(pid)).is_ok_and(|session| session == pid))
    };
    pids.filter(|pid| has_argument(*pid, marker)).find(leads).and_then(DaemonId::of_running)
}
