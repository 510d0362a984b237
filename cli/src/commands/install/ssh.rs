//! Runs programs as root on a host, with the system's `ssh` and the user's own settings for it.

use std::fs::File;
use std::process::Stdio;

use pvc_identity::Secret;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{ChildStdin, Command};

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
const ENVIRONMENT: [&str; 5] = [
    "env",
    "LC_ALL=C.UTF-8",
    "DEBIAN_FRONTEND=noninteractive",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    // Hides root's own connections. One to another cluster would take the place of the host's with the same name.
    "XDG_CONFIG_HOME=/run/pvc-install-config",
];
/// A program outlives an interrupted ssh. The next run waits for it.
const LOCK: [&str; 3] = ["flock", "--close", "/run/pvc-install.lock"];
/// What comes before it is the greeting of a login script.
const OUTPUT_BEGINS: &str = "pvc-output-begins:";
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
    pub to_root: ToRoot,
}

/// How the user becomes root.
#[derive(Clone)]
pub enum ToRoot {
    Is,
    Sudo,
    SudoWithPassword(Secret),
}

impl Ssh {
    /// ssh may ask for a password or about a host's key, so call this for one host at a time.
    pub async fn connect(destination: &str) -> Result<Self, Failure> {
        let mut ssh =
            Ssh { destination: destination.to_owned(), sockets: tempfile::tempdir()?, to_root: ToRoot::Is };
        let no_login =
            |failure: Failure| failure.help(format!("`ssh {destination}` must work from this machine"));
        if ssh.as_user(&["id", "-u"], "", Input::None).await.map_err(no_login)?.trim() != "0" {
            ssh.to_root = ToRoot::Sudo;
        }
        Ok(ssh)
    }

    /// Returns the program's output.
    pub async fn run(&self, words: &[&str], input: Input) -> Result<String, Failure> {
        let (sudo, first_line): (&[&str], _) = match &self.to_root {
            ToRoot::Is => (&[], String::new()),
            ToRoot::Sudo => (&["env", "LC_ALL=C.UTF-8", "sudo", "-n"], String::new()),
            // Without -k, sudo might remember the password, and pass its line on to the program.
            ToRoot::SudoWithPassword(password) => {
                (&["sudo", "-k", "-S", "-p", ""], format!("{}\n", password.expose()))
            }
        };
        self.as_user(&[sudo, &ENVIRONMENT, &LOCK, words].concat(), &first_line, input).await
    }

    /// Runs a program that prints JSON.
    pub async fn json<T: DeserializeOwned>(&self, words: &[&str]) -> Result<T, Failure> {
        serde_json::from_str(&self.run(words, Input::None).await?).map_err(|error| {
            Failure::new(
                Exit::Other,
                self.subject(),
                format!("the output of {} can't be read: {error}", words.join(" ")),
            )
        })
    }

    async fn as_user(&self, words: &[&str], first_line: &str, input: Input) -> Result<String, Failure> {
        let line = shlex::try_join(words.iter().copied())
            .map_err(|error| Failure::usage(self.subject(), error.to_string()))?;
        let line = format!("printf {OUTPUT_BEGINS}; {line}");
        let mut ssh = self.ssh();
        ssh.args(["--", &self.destination, &line]);
        if self.destination == THIS_HOST {
            #[expect(clippy::disallowed_methods, reason = "it stands in for ssh")]
            let shell = std::process::Command::new("sh");
            ssh = shell;
            ssh.args(["-c", &line]);
        }
        output(ssh.into(), first_line, input, &self.subject()).await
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
pub async fn output(
    mut command: Command,
    first_line: &str,
    input: Input,
    subject: &str,
) -> Result<String, Failure> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let failed = |error: std::io::Error| Failure::new(Exit::Other, subject, format!("{program}: {error}"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(failed)?;
    let stdin = child.stdin.take().expect("it is piped");
    let (sent, ended) = tokio::join!(send(stdin, first_line, input), child.wait_with_output());
    let ended = ended.map_err(failed)?;
    let stdout = String::from_utf8_lossy(&ended.stdout);
    let stdout = stdout.split_once(OUTPUT_BEGINS).map_or(&*stdout, |(_, own)| own);
    if ended.status.success() {
        // A program need not read its input. But a file that could not be read must not count as copied.
        let unsent = sent.err().filter(|error| error.kind() != std::io::ErrorKind::BrokenPipe);
        return unsent.map_or_else(|| Ok(stdout.to_owned()), |error| Err(failed(error)));
    }
    let stderr = String::from_utf8_lossy(&ended.stderr);
    let messages = if stderr.is_empty() { stdout } else { &stderr };
    let lines: Vec<&str> = messages.lines().filter(|line| !line.trim().is_empty()).collect();
    if ended.status.code() == Some(SSH_FAILED) {
        let detail = format!(
            "the ssh connection has failed; the last message was: {}",
            lines.last().unwrap_or(&"none")
        );
        return Err(Failure::new(Exit::Unreachable, subject, detail));
    }
    let end = cause(&lines);
    let end = end.strip_prefix(&format!("{subject}: ")).unwrap_or(&end).to_owned();
    Err(Failure::new(Exit::Other, subject, if end.is_empty() { ended.status.to_string() } else { end }))
}

async fn send(mut stdin: ChildStdin, first_line: &str, input: Input) -> std::io::Result<()> {
    stdin.write_all(first_line.as_bytes()).await?;
    match input {
        Input::None => Ok(()),
        Input::Text(text) => stdin.write_all(text.as_bytes()).await,
        Input::File(file) => {
            tokio::io::copy(&mut tokio::fs::File::from_std(file), &mut stdin).await.map(drop)
        }
    }
}

/// PVC's programs mark their error; the lines before it are progress. Other programs end with the cause.
fn cause(lines: &[&str]) -> String {
    let lines = &lines[lines.len().saturating_sub(ERROR_LINES_MAX)..];
    let text = lines[lines.iter().position(|line| line.starts_with("error: ")).unwrap_or(0)..].join("\n  ");
    text.strip_prefix("error: ").unwrap_or(&text).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_greeting_is_no_output_and_the_first_line_comes_before_the_file() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let content = "0123456789".repeat(100_000);
        std::io::Write::write_all(&mut file, content.as_bytes()).unwrap();
        #[expect(clippy::disallowed_methods, reason = "it stands in for ssh")]
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("printf 'Welcome {{'; printf {OUTPUT_BEGINS}; cat")]);
        let printed = output(shell, "first\n", Input::File(file.reopen().unwrap()), "host").await.unwrap();
        assert!(printed == format!("first\n{content}"));
    }

    #[test]
    fn progress_does_not_hide_the_cause() {
        let pvc =
            ["waiting for the cluster, up to 30 s", "error: node/hv2: it is unreachable", "help: start it"];
        assert_eq!(cause(&pvc), "node/hv2: it is unreachable\n  help: start it");
        assert_eq!(cause(&["Reading package lists", "E: no space"]), "Reading package lists\n  E: no space");
    }
}
