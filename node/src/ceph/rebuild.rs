//! This host's part in rebuilding Ceph's monitors. Every OSD has a copy of the recent OSD maps. Each host collects those of its
//! disks, and the leader's host makes a monitor of the newest collection.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_coordinator::core::ceph::{CephKeys, OSD_CAPS, OsdMap};
use pvc_identity::Secret;
use pvc_model::Name;
use pvc_process::Cmd;
use pvc_process::supervised::SupervisedProcess;
use tokio::time::{Instant, sleep};

use super::files::{keyring, replace};
use super::label::OsdDisk;
use super::monitor::{Monitor, client_keys, monitor_keyring};
use super::tool::{empty_directory, failed_at, run};
use super::{OsdError, Osds};

/// After a power failure, opening a large OSD takes minutes.
const TOOL_TIMEOUT: Duration = Duration::from_secs(1800);
const START_TIMEOUT: Duration = Duration::from_secs(180);
const PIECE_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub struct Collection {
    /// The newest map. Epoch 0: this host has no OSD of the cluster.
    pub map: OsdMap,
    pub read: Vec<OsdDisk>,
    /// Why other disks could not be read.
    pub problems: Vec<String>,
}

impl Osds {
    fn scratch(&self) -> PathBuf {
        self.places.dir.join("rebuild")
    }

    /// `disk_keys`: the LUKS keys, by the OSDs' uuids. Stops this host's OSDs meanwhile.
    pub async fn collect_maps(&self, disk_keys: &BTreeMap<String, Secret>) -> Result<Collection, OsdError> {
        let fsid = self.access_soon().await?.fsid.to_string();
        let _alone = (self.preparing.lock().await, self.starting.lock().await);
        let (scratch, mut collection) = (self.scratch(), Collection::default());
        let store = scratch.join("store");
        empty_directory(&scratch)?;
        empty_directory(&store)?;
        for disk in self.scan().await {
            match self.add_maps(&disk, disk_keys.get(&disk.uuid.to_string()), &fsid, &store).await {
                Ok(()) => collection.read.push(disk),
                Err(why) => collection.problems.push(format!("{}: {why}", disk.device.display())),
            }
        }
        if collection.read.is_empty() {
            return Ok(collection);
        }
        let map = scratch.join("osdmap");
        run(self.monstore_tool(&store).args(["get", "osdmap", "--", "--out"]).arg(&map), TOOL_TIMEOUT)
            .await?;
        let dump = run(Cmd::new("osdmaptool").args(["--dump", "json"]).arg(&map), TOOL_TIMEOUT).await?;
        collection.map = serde_json::from_slice(&dump).map_err(|error| format!("osdmaptool: {error}"))?;
        let pack = Cmd::new("tar").args(["--create", "--gzip", "--file=../collected.tgz", "."]);
        run(pack.current_dir(&store), TOOL_TIMEOUT).await?;
        Ok(collection)
    }

    async fn add_maps(
        &self,
        disk: &OsdDisk,
        key: Option<&Secret>,
        fsid: &str,
        store: &Path,
    ) -> Result<(), String> {
        if disk.encrypted && key.is_none() {
            return Err(
                "it is encrypted, and its key is missing: pvc cluster restore FILE --ca DIR".to_owned()
            );
        }
        let layers = self.attach(disk, key.unwrap_or(&Secret::new(""))).await?;
        if layers.text("ceph_fsid").as_deref() != Some(fsid) {
            return Err("it belongs to another Ceph cluster".to_owned());
        }
        let id: u32 =
            layers.text("whoami").and_then(|id| id.parse().ok()).ok_or("its label is incomplete")?;
        self.stop(id).await?;
        // The tool copies this login into the store.
        let login = CephKeys::generate(0, || uuid::Uuid::new_v4().into_bytes()).client;
        let caps = OSD_CAPS.map(|[daemon, cap]| format!("\tcaps {daemon} = \"{cap}\"\n")).concat();
        let keys = keyring(&format!("osd.{id}"), login.expose()) + &caps;
        replace(&layers.0.join("keyring"), &keys).map_err(failed_at(&layers.0))?;
        let update = Cmd::new("ceph-objectstore-tool")
            .env("CEPH_CONF", self.places.config())
            .args(["--no-mon-config", "--op", "update-mon-db", "--data-path"])
            .arg(&layers.0)
            .arg("--mon-store-path")
            .arg(store);
        run(update, TOOL_TIMEOUT).await.map(drop)
    }

    fn monstore_tool(&self, store: &Path) -> Cmd {
        Cmd::new("ceph-monstore-tool").env("CEPH_CONF", self.places.config()).arg(store)
    }

    /// A piece of the collection. Empty: its end.
    pub fn read_maps(&self, offset: u64) -> Result<Vec<u8>, OsdError> {
        let (path, mut piece) = (self.scratch().join("collected.tgz"), Vec::new());
        let read = fs::File::open(&path).and_then(|mut file| {
            file.seek(SeekFrom::Start(offset))?;
            file.take(PIECE_BYTES).read_to_end(&mut piece)
        });
        read.map_err(failed_at(&path))?;
        Ok(piece)
    }

    pub fn receive_maps(&self, offset: u64, piece: &[u8]) -> Result<(), OsdError> {
        let path = self.scratch().join("received.tgz");
        let file = fs::File::options().write(true).create(true).truncate(offset == 0).open(&path);
        Ok(file.and_then(|file| file.write_all_at(piece, offset)).map_err(failed_at(&path))?)
    }

    pub fn discard_maps(&self) {
        drop(fs::remove_dir_all(self.scratch()));
    }

    /// Makes this host's monitor of the received collection. It is the cluster's only one.
    pub async fn rebuild_monitor(&self, me: &Name, address: IpAddr) -> Result<(), OsdError> {
        let access = self.access_soon().await?;
        let admin = access.admin.as_ref().ok_or(OsdError::NotReady)?;
        let _alone = self.preparing.lock().await;
        let monitor = Monitor { me, address, places: &self.places };
        if monitor.data().exists() {
            return Err("this host has a monitor already".to_owned().into());
        }
        let [new, map, keys] = ["monitor", "monmap", "keyring"].map(|name| self.scratch().join(name));
        empty_directory(&new)?;
        let unpack = Cmd::new("tar").args(["--extract", "--gzip", "--file=../received.tgz"]);
        run(unpack.current_dir(&new), TOOL_TIMEOUT).await?;
        monitor.first_map(&access, &map).await?;
        replace(&keys, &client_keys(&access, admin)).map_err(failed_at(&keys))?;
        let rebuild = self.monstore_tool(&new).args(["rebuild", "--", "--keyring"]).arg(&keys);
        run(rebuild.arg("--monmap").arg(&map), TOOL_TIMEOUT).await?;
        replace(&new.join("keyring"), &monitor_keyring(admin)).map_err(failed_at(&new))?;
        self.skip_used_client_ids(&monitor, &new).await?;
        monitor.install(&new, &access, admin).await?;
        self.changed.notify_one();
        Ok(())
    }

    /// A rebuilt monitor would number its clients from the beginning. OSDs recognise a repeated request by the client's number,
    /// so they could acknowledge a new write without doing it. Therefore the monitor first runs where no client reaches it, and
    /// reserves more numbers than were ever used. Its next start continues above them.
    async fn skip_used_client_ids(&self, monitor: &Monitor<'_>, data: &Path) -> Result<(), String> {
        let loopback: IpAddr =
            if monitor.address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        let (marker, log) = (format!("--mon-data={}", data.display()), self.scratch().join("monitor.log"));
        let args = [
            "-f".to_owned(),
            format!("--conf={}", self.places.config().display()),
            format!("--id={}", monitor.me),
            marker.clone(),
            format!("--public-bind-addr={loopback}"),
            format!("--mon-globalid-prealloc={}", jiff::Timestamp::now().as_millisecond()),
            "--debug-mon=10".to_owned(),
            format!("--log-file={}", log.display()),
        ];
        let mut process = SupervisedProcess::new("mon-rebuild", &self.places.run, marker);
        process.stop().await.map_err(|error| error.to_string())?;
        drop(fs::remove_file(&log));
        process.start("ceph-mon", &args, &[], "").map_err(|error| error.to_string())?;
        let deadline = Instant::now() + START_TIMEOUT;
        let is_reserved = || has_reserved_ids(&String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()));
        while !is_reserved() && Instant::now() < deadline {
            sleep(Duration::from_millis(500)).await;
            process.look().map_err(|error| error.to_string())?;
        }
        process.stop().await.map_err(|error| error.to_string())?;
        if is_reserved() {
            Ok(())
        } else {
            Err(format!("the rebuilt monitor does not start: {}", log.display()))
        }
    }
}

/// Only the monitor's log tells which reservation it has committed.
fn has_reserved_ids(log: &str) -> bool {
    let mut committed = log.lines().filter_map(|line| line.split_once("update_from_paxos max_global_id="));
    committed.any(|(_, number)| !number.starts_with('0'))
}
