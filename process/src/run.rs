//! Runs a program until it ends or its deadline has passed: writes its input and reads its output.

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{Instant, timeout};

use crate::cmd::Cmd;
use crate::error::{CmdError, Exit, output_tail};

/// How long to read on after the program has ended. A process that it has left behind may keep its output
/// open forever.
const STRAGGLER_GRACE: Duration = Duration::from_millis(500);
/// How long to wait for a killed program. If it hangs in the kernel, the runtime reaps it later.
const REAP_WAIT: Duration = Duration::from_secs(2);

/// The output of a program, and how it ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// One of the accepted exit codes, which is 0 unless `accept_codes` was used.
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl Output {
    pub fn stdout_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.stdout)
    }

    pub fn stderr_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.stderr)
    }
}

/// Receives the output of a program piece by piece. An error ends the program.
pub type Sink<'a> = &'a mut (dyn FnMut(&[u8]) -> io::Result<()> + Send);

/// Bytes of output that are passed on at once.
const PIECE: usize = 1 << 20;

impl Cmd {
    /// Runs the program until it ends. The program and its whole process group are killed at the deadline,
    /// when it writes too much, or when this future is dropped. Processes that it leaves in the background
    /// when it ends by itself are not killed.
    pub async fn run(self, deadline: Duration) -> Result<Output, CmdError> {
        self.run_with(deadline, None).await
    }

    /// Like [`Cmd::run`], but passes stdout on, of any length. [`Output::stdout`] is then empty.
    pub async fn run_into(self, deadline: Duration, sink: Sink<'_>) -> Result<Output, CmdError> {
        self.run_with(deadline, Some(sink)).await
    }

    async fn run_with(self, deadline: Duration, sink: Option<Sink<'_>>) -> Result<Output, CmdError> {
        let started = Instant::now();
        let command = self.to_string();
        let result = execute(self, &command, deadline, sink).await;
        let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        match &result {
            Ok(output) => tracing::debug!(%command, took_ms, code = output.code, "ran"),
            Err(error) => tracing::debug!(%command, took_ms, %error, "ran and failed"),
        }
        result
    }

    /// Like [`Cmd::run`], for callers without a runtime. It can be called from anywhere, but blocks the
    /// calling thread.
    pub fn run_blocking(self, deadline: Duration) -> Result<Output, CmdError> {
        // This needs its own thread, because a runtime can't be started in a thread that already belongs to
        // one.
        let command = self.to_string();
        let run = move || {
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(|source| CmdError::Start { command, source })?
                .block_on(self.run(deadline))
        };
        match std::thread::spawn(run).join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

/// Why reading the output ended early.
enum Broken {
    TooLong(&'static str),
    Pipe(io::Error),
}

async fn execute(
    cmd: Cmd,
    command: &str,
    deadline: Duration,
    sink: Option<Sink<'_>>,
) -> Result<Output, CmdError> {
    let mut child = spawn(&cmd, command, if cmd.stdin.is_some() { Stdio::piped() } else { Stdio::null() })?;
    let mut group = Group(child.id().map(|pid| i32::try_from(pid).expect("a pid fits in an i32")));
    let mut heard = Heard::default();
    let ended = timeout(deadline, converse(&cmd, &mut child, &mut group, &mut heard, sink)).await;

    let command = command.to_owned();
    let tail = |heard: &Heard| cmd.redact(output_tail(&heard.stdout, &heard.stderr));
    let error = match ended {
        Ok(Ok(status)) => {
            return match Exit::from(status) {
                Exit::Code(code) if cmd.accepted_codes.contains(&code) => {
                    Ok(Output { code, stdout: heard.stdout, stderr: heard.stderr })
                }
                exit => Err(CmdError::Failed { command, exit, tail: tail(&heard) }),
            };
        }
        Ok(Err(Broken::TooLong(stream))) => {
            CmdError::OutputTooLong { command, stream, max: cmd.output_bytes_max }
        }
        Ok(Err(Broken::Pipe(source))) => CmdError::Pipe { command, source },
        Err(_) => CmdError::DeadlineExceeded { command, deadline, tail: tail(&heard) },
    };
    group.kill();
    if matches!(timeout(REAP_WAIT, child.wait()).await, Ok(Ok(_))) {
        group.leave();
    }
    Err(error)
}

/// The output so far. It is kept outside of `converse`, because it is also needed for the error if that is
/// interrupted.
#[derive(Default)]
struct Heard {
    stdout: Vec<u8>,
    stderr: Vec<u8>,
}

/// Writes the program's input and reads its output until it has ended.
async fn converse(
    cmd: &Cmd,
    child: &mut Child,
    group: &mut Group,
    heard: &mut Heard,
    sink: Option<Sink<'_>>,
) -> Result<ExitStatus, Broken> {
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let food: &[u8] = cmd.stdin.as_ref().map_or(&[], |stdin| &stdin.bytes);
    let max = cmd.output_bytes_max;
    // A slow sink must get all of the output. The deadline still applies.
    let grace = if sink.is_some() { Duration::MAX } else { STRAGGLER_GRACE };
    let kept = &mut heard.stdout;
    let read_stdout = async {
        match sink {
            Some(sink) => pass_on(stdout, sink).await,
            None => listen(stdout, kept, max, "stdout").await,
        }
    };
    let talk = async {
        tokio::try_join!(feed(stdin, food), read_stdout, listen(stderr, &mut heard.stderr, max, "stderr"),)
            .map(drop)
    };
    tokio::pin!(talk);
    let status = tokio::select! {
        talked = &mut talk => {
            talked?;
            let status = child.wait().await;
            group.leave();
            status
        }
        status = child.wait() => {
            group.leave();
            // Usually the pipes are closed too. If a process in the background keeps them open, this does not
            // wait for it.
            if let Ok(talked) = timeout(grace, &mut talk).await {
                talked?;
            }
            status
        }
    };
    status.map_err(Broken::Pipe)
}

/// Searches the PATH. Given a bare name and another environment, the standard library would fork instead of using `posix_spawn`,
/// and that costs more the more memory this process has.
fn located(program: &OsStr, environment: &[(OsString, OsString)]) -> PathBuf {
    let path =
        environment.iter().rev().find(|(name, _)| name == "PATH" && !program.as_bytes().contains(&b'/'));
    let is_program = |file: &PathBuf| {
        file.is_absolute() && file.metadata().is_ok_and(|it| it.is_file() && it.mode() & 0o111 != 0)
    };
    let found =
        path.and_then(|(_, path)| std::env::split_paths(path).map(|dir| dir.join(program)).find(is_program));
    found.unwrap_or_else(|| program.into())
}

pub(crate) fn spawn(cmd: &Cmd, command: &str, stdin: Stdio) -> Result<Child, CmdError> {
    let argv = cmd.argv();
    let mut real = Command::new(located(&argv[0], &cmd.environment()));
    real.arg0(&argv[0])
        .args(&argv[1..])
        .env_clear()
        .envs(cmd.environment())
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    if let Some(dir) = &cmd.current_dir {
        real.current_dir(dir);
    }
    let child = real.spawn().map_err(|source| start_error(cmd, command, source))?;
    if let Some(pid) = child.id() {
        drop_oom_protection(Path::new(&format!("/proc/{pid}/oom_score_adj")));
    }
    Ok(child)
}

/// A program inherits pvcd's protection from the OOM killer, so guests would be killed for its memory. `pre_exec` could undo that
/// too, but rules out `posix_spawn`. A program that has raised its own score keeps it.
fn drop_oom_protection(score: &Path) {
    if std::fs::read_to_string(score).is_ok_and(|text| text.starts_with('-')) {
        // It may have ended already.
        drop(std::fs::write(score, "0"));
    }
}

pub(crate) fn start_error(cmd: &Cmd, command: &str, source: io::Error) -> CmdError {
    let command = command.to_owned();
    // "Not found" can also mean that the working directory does not exist.
    if source.kind() == io::ErrorKind::NotFound && cmd.current_dir.as_ref().is_none_or(|dir| dir.is_dir()) {
        return CmdError::NotInstalled { command, program: cmd.program_name() };
    }
    CmdError::Start { command, source }
}

async fn feed(stdin: Option<ChildStdin>, bytes: &[u8]) -> Result<(), Broken> {
    let Some(mut stdin) = stdin else { return Ok(()) };
    match stdin.write_all(bytes).await {
        // A program does not have to read all of its input. Its exit code shows whether this was an error.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(Broken::Pipe(error)),
        _ => Ok(()),
    }
}

async fn listen(
    stream: Option<impl AsyncRead + Unpin>,
    heard: &mut Vec<u8>,
    max: usize,
    name: &'static str,
) -> Result<(), Broken> {
    let Some(stream) = stream else { return Ok(()) };
    let limit = u64::try_from(max).unwrap_or(u64::MAX).saturating_add(1);
    stream.take(limit).read_to_end(heard).await.map_err(Broken::Pipe)?;
    if heard.len() > max { Err(Broken::TooLong(name)) } else { Ok(()) }
}

async fn pass_on(stream: Option<impl AsyncRead + Unpin>, sink: Sink<'_>) -> Result<(), Broken> {
    let Some(mut stream) = stream else { return Ok(()) };
    let mut piece = vec![0; PIECE];
    loop {
        let length = stream.read(&mut piece).await.map_err(Broken::Pipe)?;
        if length == 0 {
            return Ok(());
        }
        sink(&piece[..length]).map_err(Broken::Pipe)?;
    }
}

/// The program's process group. It is killed when this value is dropped, unless the program has been reaped.
/// Until then, no other process can get the group's number.
struct Group(Option<i32>);

impl Group {
    fn kill(&self) {
        if let Some(leader) = self.0 {
            // SAFETY: `kill` takes two integers and touches no memory of ours.
            unsafe { libc::kill(-leader, libc::SIGKILL) };
        }
    }

    /// The leader was reaped. Its number may belong to another process now, and must not be signalled any
    /// more.
    fn leave(&mut self) {
        self.0 = None;
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a plain file, because containers lack the capability to lower a real score.
    #[test]
    fn only_a_protection_from_the_oom_killer_is_undone() {
        let score = tempfile::NamedTempFile::new().unwrap();
        for (before, after) in [("-900\n", "0"), ("500\n", "500\n")] {
            std::fs::write(score.path(), before).unwrap();
            drop_oom_protection(score.path());
            assert_eq!(std::fs::read_to_string(score.path()).unwrap(), after);
        }
    }
}
