//! Runs programs as root on a host, with the system's `ssh` and the user's own settings for it.

use std::fs::File;
use std::process::Stdio;

use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::failure::{Exit, Failure};

/// One connection serves all programs, so a password is typed once. A dead host is noticed after a minute.
const OPTIONS: [&str; 6] = [
    "ControlMaster=auto",
    "ControlPersist=10m",
    "ConnectTimeout=20",
    "ServerAliveInterval=15",
    "ServerAliveCountMax=4",
    "RequestTTY=no",
];
const ENVIRONMENT: [&str; 4] = [
    "env",
    "LC_ALL=C.UTF-8",
    "DEBIAN_FRONTEND=noninteractive",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
];
/// A program outlives an interrupted ssh. The next run waits for it.
const LOCK: [&str; 3] = ["flock", "--close", "/run/pvc-install.lock"];
/// It needs no ssh.
const THIS_HOST: &str = "localhost";
const ERROR_LINES_MAX: usize = 15;
/// The exit code of ssh for its own errors.
const SSH_FAILED: i32 = 255;

pub enum Input {
    None,
    Text(String),
    File(File),
}

pub struct Ssh {
    pub destination: String,
    sockets: TempDir,
    needs_sudo: bool,
}

impl Ssh {
    /// ssh may ask for a password or about a host's key, so call this for one host at a time.
    pub async fn connect(destination: &str) -> Result<Self, Failure> {
        let mut ssh =
            Ssh { destination: destination.to_owned(), sockets: tempfile::tempdir()?, needs_sudo: false };
        let no_login =
            |failure: Failure| failure.help(format!("`ssh {destination}` must work from this machine"));
        ssh.needs_sudo =
            ssh.as_user(&["id", "-u"], Input::None).await.map_err(no_login)?.lines().last() != Some("0");
        let no_root = |failure: Failure| {
            failure.help("log in as root, or as a user who may use sudo without a password")
        };
        ssh.run(&["true"], Input::None).await.map_err(no_root)?;
        Ok(ssh)
    }

    /// Returns the program's output.
    pub async fn run(&self, words: &[&str], input: Input) -> Result<String, Failure> {
        let sudo: &[&str] = if self.needs_sudo { &["sudo", "-n"] } else { &[] };
        self.as_user(&[sudo, &ENVIRONMENT, &LOCK, words].concat(), input).await
    }

    async fn as_user(&self, words: &[&str], input: Input) -> Result<String, Failure> {
        let line = shlex::try_join(words.iter().copied())
            .map_err(|error| Failure::usage(self.subject(), error.to_string()))?;
        let mut ssh = self.ssh();
        ssh.args(["--", &self.destination, &line]);
        if self.destination == THIS_HOST {
            #[expect(clippy::disallowed_methods, reason = "it stands in for ssh")]
            let shell = std::process::Command::new("sh");
            ssh = shell;
            ssh.args(["-c", &line]);
        }
        output(ssh.into(), input, &self.subject()).await
    }

    fn ssh(&self) -> std::process::Command {
        #[expect(clippy::disallowed_methods, reason = "ssh needs the user's environment and terminal")]
        let mut ssh = std::process::Command::new("ssh");
        ssh.args(OPTIONS.iter().flat_map(|option| ["-o", option]))
            .arg("-S")
            .arg(self.sockets.path().join("ssh"));
        ssh
    }

    pub fn subject(&self) -> String {
        format!("host {}", self.destination)
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        if self.destination != THIS_HOST {
            drop(self.ssh().args(["-O", "exit", "--", &self.destination]).output());
        }
    }
}

/// A failure has the end of the program's messages.
pub async fn output(mut command: Command, input: Input, subject: &str) -> Result<String, Failure> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let failed = |error: std::io::Error| Failure::new(Exit::Other, subject, format!("{program}: {error}"));
    let (stdin, text) = match input {
        Input::None => (Stdio::null(), String::new()),
        Input::Text(text) => (Stdio::piped(), text),
        Input::File(file) => (file.into(), String::new()),
    };
    command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that has ended explains why below.
        drop(stdin.write_all(text.as_bytes()).await);
    }
    let ended = child.wait_with_output().await.map_err(failed)?;
    if ended.status.success() {
        return Ok(String::from_utf8_lossy(&ended.stdout).into_owned());
    }
    let messages =
        String::from_utf8_lossy(if ended.stderr.is_empty() { &ended.stdout } else { &ended.stderr });
    let lines: Vec<&str> = messages.lines().filter(|line| !line.trim().is_empty()).collect();
    if ended.status.code() == Some(SSH_FAILED) {
        let detail = format!(
            "the ssh connection has failed; the last message was: {}",
            lines.last().unwrap_or(&"none")
        );
        return Err(Failure::new(Exit::Unreachable, subject, detail));
    }
    let end = cause(&lines);
    Err(Failure::new(Exit::Other, subject, if end.is_empty() { ended.status.to_string() } else { end }))
}

/// PVC's programs mark their error; the lines before it are progress. Other programs end with the cause.
fn cause(lines: &[&str]) -> String {
    let lines = &lines[lines.len().saturating_sub(ERROR_LINES_MAX)..];
    let text = lines[lines.iter().position(|line| line.starts_with("error: ")).unwrap_or(0)..].join("\n  ");
    text.strip_prefix("error: ").unwrap_or(&text).to_owned()
}

#[cfg(test)]
mod tests {
    use super::cause;

    #[test]
    fn progress_does_not_hide_the_cause() {
        let pvc =
            ["waiting for the cluster, up to 30 s", "error: node/hv2: it is unreachable", "help: start it"];
        assert_eq!(cause(&pvc), "node/hv2: it is unreachable\n  help: start it");
        assert_eq!(cause(&["Reading package lists", "E: no space"]), "Reading package lists\n  E: no space");
    }
}
