//! QEMU's mirror jobs, of disk moves and of migrations. libvirt shows only a part of their state.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use virt::domain::Domain;

use super::qmp::{self, Block};
use super::threads::CallError;

/// So much can be copied while the guest is paused.
const BACKLOG_BYTES_MAX: u64 = 16 << 20;
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Job {
    #[serde(rename = "device")]
    pub id: String,
    #[serde(rename = "offset")]
    pub copied_bytes: u64,
    /// Grows with the guest's writes.
    #[serde(rename = "len")]
    pub total_bytes: u64,
    /// The copy has been equal once.
    pub ready: bool,
    /// The job counts what is left each time before it sleeps.
    pub busy: bool,
}

impl Job {
    pub fn has_caught_up(&self) -> bool {
        self.ready && self.total_bytes.saturating_sub(self.copied_bytes) <= BACKLOG_BYTES_MAX
    }

    pub fn is_idle(&self) -> bool {
        self.ready && !self.busy && self.copied_bytes == self.total_bytes
    }

    pub fn percent(&self) -> u8 {
        let percent = (u128::from(self.copied_bytes) * 100).checked_div(self.total_bytes.into());
        percent.unwrap_or(0).min(99) as u8
    }

    /// libvirt names the job of a move after the disk's node, and that of a migration after its device.
    pub fn copies(&self, block: &Block) -> bool {
        match self.id.strip_prefix("drive-") {
            Some(alias) => block.device.split('/').any(|part| part == alias),
            None => self.id.ends_with(&format!("-{}", block.node)),
        }
    }
}

pub(super) fn list(domain: &Domain) -> Result<Vec<Job>, CallError> {
    let jobs = qmp::call(domain, "query-block-jobs", json!({}))?;
    let mirrors = jobs.as_array().into_iter().flatten().filter(|job| job["type"] == "mirror");
    mirrors.map(|job| Job::deserialize(job).map_err(qmp::refused)).collect()
}

/// `target`: the disk's name in the guest.
pub(super) fn of_move(domain: &Domain, target: &str) -> Result<Option<Job>, CallError> {
    let prefix = format!("copy-{target}-");
    Ok(list(domain)?.into_iter().find(|job| job.id.starts_with(&prefix)))
}

/// Returns when libvirt has dismissed the job. Its own abort would let a ready job catch up first, which a busy guest prevents.
pub(super) fn cancel_move(domain: &Domain, target: &str) -> Result<(), CallError> {
    let Some(job) = of_move(domain, target)? else { return Ok(()) };
    qmp::call(domain, "job-cancel", json!({"id": job.id}))?;
    let deadline = Instant::now() + CANCEL_TIMEOUT;
    while of_move(domain, target)?.is_some() {
        if Instant::now() >= deadline {
            return Err(qmp::refused("the cancelled copy of a disk has not ended yet; its target may hang"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_belongs_to_one_disk() {
        let block = |node: &str, device: &str| Block {
            node: node.to_owned(),
            device: format!("/machine/peripheral/{device}"),
            ..Block::default()
        };
        let blocks = [
            block("libvirt-1-format", "virtio-disk1/virtio-backend"),
            block("libvirt-11-format", "virtio-disk11/virtio-backend"),
            block("libvirt-2-storage", "scsi0-0-0-1"),
        ];
        let owners = |id: &str| {
            let job = Job { id: id.to_owned(), ..Job::default() };
            blocks.each_ref().map(|block| job.copies(block))
        };
        assert_eq!(owners("copy-vdb-libvirt-1-format"), [true, false, false]);
        assert_eq!(owners("drive-virtio-disk1"), [true, false, false]);
        assert_eq!(owners("drive-scsi0-0-0-1"), [false, false, true]);
    }
}
