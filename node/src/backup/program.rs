//! Exchanges messages with a process of `pvc-backup`. Dropping both ends cancels its job.

use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

use prost::Message as _;
use pvc_process::{Cmd, CmdError, Piped};
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Job, JobInput, JobOutput};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::oneshot;

/// Time to release its lock.
const GRACE: Duration = Duration::from_secs(20);
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// A whole chunk fits, so that neither side wakes for a part of it.
const PIPE_BYTES: libc::c_int = 1 << 20;

pub(super) struct Inputs(ChildStdin);

pub(super) struct Outputs {
    stdout: ChildStdout,
    end: oneshot::Receiver<CmdError>,
}

pub(super) async fn start(program: &Path, job: Job) -> Result<(Inputs, Outputs), String> {
    let Piped { stdin, stdout, end } =
        Cmd::new(program).start_piped(GRACE).map_err(|error| error.to_string())?;
    // Smaller pipes work too.
    for pipe in [stdin.as_raw_fd(), stdout.as_raw_fd()] {
        // SAFETY: the descriptor is open, and the call takes only integers.
        unsafe { libc::fcntl(pipe, libc::F_SETPIPE_SZ, PIPE_BYTES) };
    }
    let mut inputs = Inputs(stdin);
    inputs.send(Input::Job(job)).await;
    Ok((inputs, Outputs { stdout, end }))
}

impl Inputs {
    /// False: the program has ended. Its last output says why.
    pub async fn send(&mut self, input: Input) -> bool {
        let message = JobInput { input: Some(input) };
        let mut framed = Vec::with_capacity(4 + message.encoded_len());
        framed.extend((message.encoded_len() as u32).to_be_bytes());
        message.encode_raw(&mut framed);
        self.0.write_all(&framed).await.is_ok()
    }
}

impl Outputs {
    /// If the program dies, that becomes a failure. Nothing may be read after the last output.
    pub async fn next(&mut self) -> Output {
        match self.read().await {
            Ok(Some(output)) => output,
            Ok(None) => Output::Failure("pvc-backup is of another version than pvcd".to_owned()),
            Err(error) => {
                Output::Failure((&mut self.end).await.map_or(error.to_string(), |end| end.to_string()))
            }
        }
    }

    async fn read(&mut self) -> std::io::Result<Option<Output>> {
        let length = self.stdout.read_u32().await? as usize;
        if length > MESSAGE_BYTES_MAX {
            return Ok(None);
        }
        raft_store::reuse_large_buffers();
        let mut message = vec![0; length];
        self.stdout.read_exact(&mut message).await?;
        Ok(JobOutput::decode(bytes::Bytes::from(message)).ok().and_then(|message| message.output))
    }
}
