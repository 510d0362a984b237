//! The files of a repository, in a directory or in S3. Every call has a timeout, and a write is durable when it returns.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Key;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt as _, RetryConfig};
use parking_lot::Mutex;
use pvc_model::written::clip;
use pvc_proto::v1::{RepositorySpec, S3Credentials};
use rustic_core::Id;
use rustix::time::{ClockId, clock_gettime};

use crate::bucket::Bucket;
use crate::window::RUNTIME;
use crate::{Error, Result};

/// A pack takes this long at 110 KiB/s.
const TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_FOR: Duration = Duration::from_secs(60);
const RETRIES_MAX: usize = 7;
/// Backups leave this much of a directory free, or a twentieth, so that prune can still run.
const RESERVED_BYTES: u64 = 512 << 20;

pub const PACKS: &str = "data";
pub const INDEXES: &str = "index";
pub const SNAPSHOTS: &str = "snapshots";
pub const LOCKS: &str = "locks";
pub const KEYS: &str = "keys";
pub const CONFIG: &str = "config";

pub fn path(folder: &str, id: Id) -> String {
    let name = id.to_hex();
    if folder == PACKS {
        format!("{folder}/{}/{}", &name[..2], name.as_str())
    } else {
        format!("{folder}/{}", name.as_str())
    }
}

/// It goes on while the host is suspended.
pub fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

pub struct Store {
    objects: Arc<dyn ObjectStore>,
    prefix: String,
    bucket: Option<Bucket>,
    pub location: String,
    /// After this [`uptime`], the lock counts as lost, and only lock files may be changed. None: no lock was needed.
    pub locked_until: Mutex<Option<Duration>>,
}

impl Store {
    /// `create`: a missing directory is made, but not its parent.
    pub fn open(spec: &RepositorySpec, credentials: &S3Credentials, create: bool) -> Result<Self> {
        let location = spec.location.clone();
        let (objects, prefix, bucket): (Arc<dyn ObjectStore>, _, _) = if location.starts_with('/') {
            (Arc::new(directory(&location, create)?), String::new(), None)
        } else {
            s3(spec, credentials).map_err(|error| failed("open", &location, &error))?
        };
        Ok(Store { objects, prefix, bucket, location, locked_until: Mutex::new(None) })
    }

    pub fn bucket(&self) -> Result<&Bucket> {
        self.bucket.as_ref().ok_or_else(|| Error::NoBucket(self.location.clone()))
    }

    pub fn directory(&self) -> Option<&Path> {
        self.location.starts_with('/').then(|| Path::new(&self.location))
    }

    fn key(&self, path: &str) -> Key {
        Key::from(format!("{}/{path}", self.prefix))
    }

    /// None: the file does not exist.
    fn call<T>(
        &self,
        action: &'static str,
        path: &str,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>> {
        let path = format!("{}/{path}", self.location);
        match RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, call).await }) {
            Ok(Ok(answer)) => Ok(Some(answer)),
            Ok(Err(object_store::Error::NotFound { .. })) => Ok(None),
            Ok(Err(error)) => Err(failed(action, &path, &error)),
            Err(timeout) => Err(failed(action, &path, &timeout)),
        }
    }

    pub fn read(&self, path: &str) -> Result<Option<Bytes>> {
        self.call("read", path, async { self.objects.get(&self.key(path)).await?.bytes().await })
    }

    pub fn read_range(&self, path: &str, offset: u32, length: u32) -> Result<Option<Bytes>> {
        let start = u64::from(offset);
        self.call("read", path, self.objects.get_range(&self.key(path), start..start + u64::from(length)))
    }

    /// The files with their sizes. Those with other names are not restic's.
    pub fn list(&self, folder: &str) -> Result<Vec<(Id, u64)>> {
        let files = self.objects.list(Some(&self.key(folder))).try_filter_map(async |file| {
            Ok(file.location.filename().and_then(|name| name.parse().ok()).map(|id| (id, file.size)))
        });
        // A mount that has gone must not look like an empty folder.
        let files: Vec<_> = self.call("list", folder, files.try_collect())?.unwrap_or_default();
        if files.is_empty() && folder != KEYS && self.read(CONFIG)?.is_none() {
            return Err(Error::Absent(self.location.clone()));
        }
        Ok(files)
    }

    /// The names of the files and folders at the top.
    pub fn top(&self) -> Result<Vec<String>> {
        let listed = self.call("list", "", self.objects.list_with_delimiter(Some(&self.key(""))))?;
        let listed = listed.ok_or_else(|| Error::Absent(self.location.clone()))?;
        let keys =
            listed.common_prefixes.into_iter().chain(listed.objects.into_iter().map(|file| file.location));
        Ok(keys.filter_map(|key| key.filename().map(str::to_owned)).collect())
    }

    fn require_lock(&self, path: &str) -> Result<()> {
        let is_lost = self.locked_until.lock().is_some_and(|until| uptime() >= until);
        if is_lost && !path.starts_with(LOCKS) { Err(Error::LockLost) } else { Ok(()) }
    }

    pub fn write(&self, path: &str, content: Bytes) -> Result<()> {
        self.require_lock(path)?;
        let written = self.call("write", path, self.objects.put(&self.key(path), content.into()))?;
        written.map(drop).ok_or_else(|| Error::Absent(self.location.clone()))
    }

    pub fn remove(&self, path: &str) -> Result<()> {
        self.require_lock(path)?;
        self.call("remove", path, self.objects.delete(&self.key(path))).map(drop)
    }

    /// Refuses this many more bytes for a backup in a directory that is nearly full.
    pub fn require_room(&self, bytes: u64) -> Result<()> {
        let Some(directory) = self.directory().map(Path::to_owned) else { return Ok(()) };
        let space = blocking(&self.location, move || Ok(rustix::fs::statvfs(directory)?))?;
        let (free, total) = (space.f_bavail * space.f_frsize, space.f_blocks * space.f_frsize);
        if free >= bytes + RESERVED_BYTES.min(total / 20) {
            return Ok(());
        }
        Err(Error::Full(self.location.clone(), free >> 20))
    }
}

/// The innermost cause says most, unless a server has answered.
pub fn failed(action: &'static str, path: &str, error: &(dyn std::error::Error + 'static)) -> Error {
    let cause =
        std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string();
    let element = |name: &str| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let cause = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        _ => cause.clone(),
    };
    Error::Storage { action, path: path.to_owned(), cause: clip(&cause, 300).into_owned() }
}

/// A call that may hang in a dead mount.
fn blocking<T: Send + 'static>(
    path: &str,
    call: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T> {
    let called =
        RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(call)).await?? });
    called.map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => Error::Absent(path.to_owned()),
        _ => failed("open", path, &error),
    })
}

fn directory(location: &str, create: bool) -> Result<LocalFileSystem> {
    let path = PathBuf::from(location);
    blocking(location, move || {
        if create && !path.exists() {
            std::fs::create_dir(&path)?;
        }
        path.read_dir()?;
        Ok(LocalFileSystem::new_with_prefix(path).map_err(std::io::Error::other)?.with_fsync(true))
    })
}

/// With explicit credentials, the library asks no other address for them.
fn s3(
    spec: &RepositorySpec,
    credentials: &S3Credentials,
) -> object_store::Result<(Arc<dyn ObjectStore>, String, Option<Bucket>)> {
    // It fails if there is one already.
    drop(rustls::crypto::ring::default_provider().install_default());
    let (scheme, rest) = spec.location.split_once("://").unwrap_or_default();
    let (server, path) = rest.split_once('/').unwrap_or_default();
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let mut options = ClientOptions::new()
        .with_allow_http(scheme == "http")
        .with_timeout(TIMEOUT)
        .with_read_timeout(RETRY_FOR);
    if !spec.ca_pem.is_empty() {
        options = Certificate::from_pem_bundle(spec.ca_pem.as_bytes())?
            .into_iter()
            .fold(options, ClientOptions::with_root_certificate);
    }
    let region = if spec.region.is_empty() { "us-east-1" } else { &spec.region };
    let direct = Bucket::new(format!("{scheme}://{server}/{bucket}"), prefix, region, credentials, &options)?;
    let store = AmazonS3Builder::new()
        .with_endpoint(format!("{scheme}://{server}"))
        .with_bucket_name(bucket)
        .with_region(region)
        .with_access_key_id(&credentials.access_key)
        .with_secret_access_key(&credentials.secret_key)
        .with_client_options(options)
        .with_retry(RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_FOR,
            ..RetryConfig::default()
        })
        // Buckets with object lock refuse uploads without a checksum.
        .with_checksum_algorithm(Checksum::SHA256)
        .with_disable_bulk_delete(true)
        .build()?;
    Ok((Arc::new(store), prefix.to_owned(), Some(direct)))
}
