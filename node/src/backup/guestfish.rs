//! A session of `guestfish` on the disks of a backup. It reads their file systems in a small VM of its own, in the sandbox.
//!
//! What must never happen here: this host's kernel parses a guest's file system, or a name in one becomes a command.

use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_model::written::clip;
use pvc_process::{Cmd, Piped};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::images::sandbox;

const PROGRAM: &str = "/usr/bin/guestfish";
/// Also for the start of its VM, without KVM.
const SILENCE_MAX: Duration = Duration::from_secs(600);
const PIECE_BYTES: usize = 256 << 10;
const ANSWER_BYTES_MAX: usize = 64 << 20;

pub(super) struct Guestfish {
    process: Piped,
    /// It follows the output of each command. Guests can't guess it.
    marker: String,
    unsent: Vec<u8>,
}

/// An argument of a command.
pub(super) fn quoted(text: impl AsRef<[u8]>) -> String {
    let escaped = |byte: &u8| match byte.is_ascii_alphanumeric() || b"/._-".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    format!("\"{}\"", text.as_ref().iter().map(escaped).collect::<String>())
}

/// Builds the VM's kernel and root disk from the host's packages, unless they are current.
async fn appliance(cache: &Path) -> Result<PathBuf, Box<dyn std::error::Error + Send + Sync>> {
    let (architecture, directory) = (std::env::consts::ARCH, cache.join("appliance"));
    std::fs::create_dir_all(cache)?;
    let build = Cmd::new("supermin").args([
        "--build",
        "--if-newer",
        "--copy-kernel",
        "-f",
        "ext2",
        "--host-cpu",
        architecture,
    ]);
    let build = build.arg("--lock").arg(cache.join("appliance.lock")).arg("-o").arg(&directory);
    build.arg(format!("/usr/lib/{architecture}-linux-gnu/guestfs/supermin.d")).run(SILENCE_MAX).await?;
    std::fs::write(directory.join("README.fixed"), "")?;
    Ok(directory)
}

impl Guestfish {
    pub fn require_installed() -> Result<(), String> {
        match Path::new(PROGRAM).exists() {
            true => Ok(()),
            false => Err("single files need guestfish on the coordinators: apt install guestfish".to_owned()),
        }
    }

    pub async fn start(cache: &Path, socket: &Path, disks: u32, has_kvm: bool) -> Result<Self, String> {
        let appliance = appliance(cache).await.map_err(|error| error.to_string())?;
        let settings = [
            ("LIBGUESTFS_BACKEND", "direct"),
            ("LIBGUESTFS_BACKEND_SETTINGS", if has_kvm { "" } else { "force_tcg" }),
            ("LIBGUESTFS_PATH", sandbox::APPLIANCE),
            ("LIBGUESTFS_CACHEDIR", "/tmp"),
            ("LIBGUESTFS_MEMSIZE", "768"),
        ];
        let command = settings
            .iter()
            .fold(sandbox::booting(socket, &appliance, PROGRAM), |cmd, (name, value)| cmd.env(name, value));
        let process = command.start_piped(Duration::ZERO).map_err(|error| error.to_string())?;
        let mut session =
            Guestfish { process, marker: format!("{:032x}\n", rand::random::<u128>()), unsent: Vec::new() };
        for disk in 0..disks {
            session
                .ask(&format!(
                    "add-drive disk{disk} readonly:true format:raw protocol:nbd server:unix:{}",
                    sandbox::INPUT
                ))
                .await?;
        }
        session.ask("run").await.map(|_| session)
    }

    /// If the command fails, the session ends. After a "-" it goes on, and the command has no output.
    pub async fn send(&mut self, command: &str) {
        // The next read has the cause.
        drop(self.process.stdin.write_all(format!("{command}\necho {}", self.marker).as_bytes()).await);
    }

    /// The next piece of the command's output. None: it is complete.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        loop {
            let is_complete = self.unsent.ends_with(self.marker.as_bytes());
            if is_complete || self.unsent.len() > PIECE_BYTES {
                let rest = self.unsent.split_off(self.unsent.len() - self.marker.len());
                let piece = std::mem::replace(&mut self.unsent, rest);
                if piece.is_empty() {
                    self.unsent.clear();
                }
                return Ok(Some(piece).filter(|piece| !piece.is_empty()));
            }
            self.unsent.reserve(PIECE_BYTES / 4);
            let read = timeout(SILENCE_MAX, self.process.stdout.read_buf(&mut self.unsent)).await;
            if !read.map_err(|_| "guestfish does not answer")?.is_ok_and(|length| length > 0) {
                let end = (&mut self.process.end).await.map_err(|_| "guestfish has ended")?;
                let cause = end.tail().lines().rfind(|line| line.contains("error: ")).unwrap_or(end.tail());
                return Err(format!(
                    "guestfish: {}",
                    clip(cause.trim_start_matches("libguestfs: error: "), 300)
                ));
            }
        }
    }

    pub async fn bytes(&mut self, command: &str) -> Result<Vec<u8>, String> {
        self.send(command).await;
        let mut all = Vec::new();
        while let Some(piece) = self.next().await? {
            all.extend(piece);
            if all.len() > ANSWER_BYTES_MAX {
                return Err("the directory has too many entries; get it as an archive".to_owned());
            }
        }
        Ok(all)
    }

    pub async fn ask(&mut self, command: &str) -> Result<String, String> {
        Ok(String::from_utf8_lossy(&self.bytes(command).await?).trim_end_matches('\n').to_owned())
    }

    /// For the commands that print "key: value" lines.
    pub async fn table(&mut self, command: &str) -> Result<Vec<(String, String)>, String> {
        let pair = |line: &str| line.rsplit_once(": ").map(|(key, value)| (key.to_owned(), value.to_owned()));
        Ok(self.ask(command).await?.lines().filter_map(pair).collect())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_stays_one_argument() {
        assert_eq!(super::quoted(b"/a b\"|\n!\\\xff"), r#""/a\x20b\x22\x7c\x0a\x21\x5c\xff""#);
    }
}
