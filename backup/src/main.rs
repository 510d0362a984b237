//! `pvc-backup`: does one job for `pvcd`. Each message on stdin and stdout follows its length, four bytes in big-endian order.
//! `pvc-backup serve JOB-FILE SOCKET` serves the disks of a backup instead.

use std::io::{self, IsTerminal as _, Read, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{SyncSender, sync_channel};

use prost::Message as _;
use pvc_backup::{Channel, Error};
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::job_output::Output;
use pvc_proto::internal::v1::{Job, JobInput, JobOutput};

const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Guests and `pvcd` come first.
const NICENESS: i32 = 10;

fn main() -> ExitCode {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    if let [word, job, socket] = &arguments[..]
        && word == "serve"
    {
        return serve(job, socket)
            .inspect_err(|error| eprintln!("{error}"))
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    if !arguments.is_empty() || io::stdin().is_terminal() {
        eprintln!("pvc-backup is run by pvcd. Use: pvc backup --help");
        return ExitCode::from(2);
    }
    // Neither is needed for the job. pvcd's protection from the OOM killer is inherited, and this process may be large.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    drop(std::fs::write("/proc/self/oom_score_adj", "500"));
    let (sender, inputs) = sync_channel(2);
    std::thread::spawn(move || {
        // The end of the input cancels the job. Every job may be interrupted at any time.
        drop(read_all(&mut io::stdin().lock(), &sender));
        pvc_backup::release_all();
        std::process::exit(1);
    });
    let result = pvc_backup::run(&mut Channel { input: &mut inputs.iter(), output: &mut write });
    let last = match result {
        Ok(result) => Output::Result(result),
        Err(error @ (Error::Storage { .. } | Error::Absent(_) | Error::Cache(_))) => {
            Output::Outage(error.to_string())
        }
        Err(error) => error.as_damage().map_or_else(|| Output::Failure(error.to_string()), Output::Damage),
    };
    if write(last).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The job has the repository's key, so its file is deleted at once.
fn serve(file: &Path, socket: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let job = Job::decode(&std::fs::read(file)?[..])?;
    std::fs::remove_file(file)?;
    Ok(pvc_backup::serve(job, socket)?)
}

fn read_all(input: &mut impl Read, sender: &SyncSender<Input>) -> io::Result<()> {
    loop {
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut message = Vec::with_capacity(length);
        if input.take(length as u64).read_to_end(&mut message)? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let message =
            JobInput::decode(bytes::Bytes::from(message))?.input.ok_or(io::ErrorKind::InvalidData)?;
        sender.send(message).map_err(|_| io::ErrorKind::BrokenPipe)?;
    }
}

fn write(output: Output) -> Result<(), Error> {
    let message = JobOutput { output: Some(output) };
    let mut framed = Vec::with_capacity(4 + message.encoded_len());
    framed.extend((message.encoded_len() as u32).to_be_bytes());
    message.encode_raw(&mut framed);
    let mut stdout = io::stdout().lock();
    stdout
        .write_all(&framed)
        .and_then(|()| stdout.flush())
        .map_err(|_| Error::Protocol("the output is closed"))
}
