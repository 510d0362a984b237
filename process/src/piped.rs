//! A program with which the caller exchanges data until it closes the program's input.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::oneshot;

use crate::cmd::Cmd;
use crate::error::{CmdError, Exit, output_tail};
use crate::run::spawn;

const STDERR_BYTES_MAX: u64 = 64 << 10;

/// When [`Piped::end`] is dropped, the program has a grace period to end by itself. Then it is killed.
pub struct Piped {
    pub stdin: ChildStdin,
    pub stdout: ChildStdout,
    /// How it has ended.
    pub end: oneshot::Receiver<CmdError>,
}

impl Cmd {
    pub fn start_piped(self, grace: Duration) -> Result<Piped, CmdError> {
        let command = self.to_string();
        let mut child = spawn(&self, &command, Stdio::piped())?;
        let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
        let ((stdin, stdout), stderr) = pipes.expect("all three are pipes");
        let (mut ended, end) = oneshot::channel();
        tokio::spawn(async move {
            let mut text = Vec::new();
            let listen = async {
                let mut head = stderr.take(STDERR_BYTES_MAX);
                head.read_to_end(&mut text).await?;
                // A full pipe would block the program.
                tokio::io::copy(&mut head.into_inner(), &mut tokio::io::sink()).await
            };
            let given_up = async {
                ended.closed().await;
                tokio::time::sleep(grace).await;
            };
            let status = tokio::select! {
                (status, _) = async { tokio::join!(child.wait(), listen) } => status,
                // Dropping the child kills it.
                () = given_up => return,
            };
            drop(ended.send(match status {
                Ok(status) => {
                    CmdError::Failed { command, exit: Exit::from(status), tail: output_tail(&[], &text) }
                }
                Err(source) => CmdError::Pipe { command, source },
            }));
        });
        Ok(Piped { stdin, stdout, end })
    }
}
