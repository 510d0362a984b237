//! Runs Ceph's programs `rbd` and `rados` for one pool, and reads their answers.

use std::time::Duration;

use pvc_model::Uid;
use pvc_process::{Cmd, CmdError, Exit, Output};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{ASK, LONG, NO_ENTRY, RbdStorage};
use crate::ceph::CLIENT;
use crate::storage::{StorageError, StoredSnapshot, Work};

#[derive(Deserialize)]
struct Info {
    size: u64,
}

#[derive(Deserialize)]
struct SnapshotInfo {
    name: String,
    size: u64,
}

impl RbdStorage {
    /// "vms/UID".
    pub(super) fn image(&self, volume: Uid) -> String {
        format!("{}/{volume}", self.pool)
    }

    pub(super) fn snapshot_of(&self, volume: Uid, snapshot: &str) -> String {
        format!("{}/{volume}@{snapshot}", self.pool)
    }

    pub(super) fn program(&self, program: &str) -> Cmd {
        let (config, keyring) = (self.places.config(), self.places.keyring(CLIENT));
        let name = format!("client.{}", self.access.user);
        let limits = ["--client-mount-timeout=10", "--rados-mon-op-timeout=10"];
        let login =
            [("--conf", config.as_os_str()), ("--name", name.as_ref()), ("--keyring", keyring.as_os_str())];
        let cmd = login.into_iter().fold(Cmd::new(program), |cmd, (key, value)| cmd.arg(key).arg(value));
        cmd.args(limits)
    }

    pub(super) async fn rbd<const N: usize>(
        &self,
        args: [&str; N],
        within: Duration,
    ) -> Result<Output, CmdError> {
        self.program("rbd").args(args).run(within).await
    }

    pub(super) async fn ask<T: DeserializeOwned, const N: usize>(
        &self,
        args: [&str; N],
    ) -> Result<T, StorageError> {
        let cmd = self.program("rbd").args(["--format", "json"]).args(args).output_bytes_max(64 << 20);
        let output = cmd.run(ASK).await.map_err(|error| self.failed(args[0], &error))?;
        serde_json::from_slice(&output.stdout)
            .map_err(|error| self.unusable(&format!("rbd {}: {error}", args[0])))
    }

    /// Runs something that takes long. It ends early if it is cancelled.
    pub(super) async fn work<const N: usize>(&self, args: [&str; N], work: &Work) -> Result<(), CmdError> {
        tokio::select! {
            ended = self.rbd(args, LONG) => ended.map(drop),
            () = work.cancel.cancelled() => Ok(()),
        }
    }

    pub(super) fn unusable(&self, detail: &str) -> StorageError {
        StorageError::PoolUnusable { pool: self.pool.clone(), detail: detail.to_owned() }
    }

    pub(super) fn failed(&self, action: &str, error: &CmdError) -> StorageError {
        match error.exit() {
            // The monitors did not answer in time, or refuse the key: that may change.
            Some(Exit::Code(_)) if !error.tail().contains("timed out") => StorageError::Io {
                pool: self.pool.clone(),
                action: format!("{action} an image"),
                source: std::io::Error::other(error.to_string()),
            },
            _ => self.unusable(&error.to_string()),
        }
    }

    pub(super) async fn size(&self, volume: Uid) -> Result<Option<u64>, StorageError> {
        let image = self.image(volume);
        let cmd = self.program("rbd").args(["--format", "json", "info", &image]);
        match cmd.run(ASK).await {
            Ok(output) => match serde_json::from_slice::<Info>(&output.stdout) {
                Ok(info) => Ok(Some(info.size)),
                Err(error) => Err(self.unusable(&error.to_string())),
            },
            Err(error) if error.exit() == Some(Exit::Code(NO_ENTRY)) => Ok(None),
            Err(error) => Err(self.failed("look at", &error)),
        }
    }

    pub(super) async fn known_size(&self, volume: Uid) -> Result<u64, StorageError> {
        let missing = StorageError::NoSuchVolume { pool: self.pool.clone(), uid: volume };
        self.size(volume).await?.ok_or(missing)
    }

    pub(super) async fn snapshots(&self, volume: Uid) -> Result<Vec<StoredSnapshot>, StorageError> {
        let found: Vec<SnapshotInfo> = self.ask(["snap", "ls", &self.image(volume)]).await?;
        let ours = |found: SnapshotInfo| {
            Some(StoredSnapshot { name: found.name.parse().ok()?, size_bytes: found.size })
        };
        let mut snapshots: Vec<StoredSnapshot> = found.into_iter().filter_map(ours).collect();
        snapshots.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(snapshots)
    }

    /// The name of a small object beside the images.
    pub(super) fn object(&self, name: &str) -> String {
        format!("pvc.{name}")
    }

    pub(super) async fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        let cmd = self.program("rados").args(["--pool", self.pool.as_str(), "get", &self.object(name), "-"]);
        match cmd.run(ASK).await {
            Ok(output) => Ok(Some(output.stdout)),
            Err(error) if error.exit() == Some(Exit::Code(1)) && error.tail().contains("No such file") => {
                Ok(None)
            }
            Err(error) => Err(self.failed("read", &error)),
        }
    }

    pub(super) async fn write(&self, name: &str, content: Vec<u8>) -> Result<(), StorageError> {
        let cmd = self.program("rados").args(["--pool", self.pool.as_str(), "put", &self.object(name), "-"]);
        cmd.stdin(content).run(ASK).await.map(drop).map_err(|error| self.failed("write", &error))
    }

    pub(super) async fn remove(&self, name: &str) -> Result<(), StorageError> {
        if self.read(name).await?.is_none() {
            return Ok(());
        }
        let cmd = self.program("rados").args(["--pool", self.pool.as_str(), "rm", &self.object(name)]);
        cmd.run(ASK).await.map(drop).map_err(|error| self.failed("remove", &error))
    }
}
