//! The files of a repository, in a directory or in S3. Every call has a timeout, and a write is durable when it returns.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::HttpError;
use object_store::path::Path as Key;
use object_store::{Certificate, ClientOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use parking_lot::Mutex;
use pvc_model::written::clip;
use pvc_proto::v1::{RepositorySpec, S3Credentials};
use rustic_core::Id;
use rustix::time::{ClockId, clock_gettime};

use crate::bucket::Bucket;
use crate::directory::{Anchor, Directory, Space};
use crate::error::Denial;
use crate::window::RUNTIME;
use crate::{Error, Result};

/// A pack takes this long at 110 KiB/s.
const TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_FOR: Duration = Duration::from_secs(60);
const RETRIES_MAX: usize = 7;
const LIST_RESTARTS_MAX: usize = 3;
/// Backups leave this much of a directory free, or a twentieth, so that prune can still run.
const RESERVED_BYTES: u64 = 512 << 20;

pub const PACKS: &str = "data";
pub const INDEXES: &str = "index";
pub const SNAPSHOTS: &str = "snapshots";
pub const LOCKS: &str = "locks";
/// Only PVC knows this folder. See [`crate::inventory`].
pub const RECEIPTS: &str = "receipts";
/// Only PVC knows this folder. It has the snapshot files of removed backups, until a prune deletes their data.
pub const REMOVED: &str = "removed";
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

/// None: it is not restic's, or lies where nobody would read it.
pub fn id_at(folder: &str, file: &Path) -> Option<Id> {
    file.file_name()?.to_str()?.parse().ok().filter(|id| file.ends_with(path(folder, *id)))
}

/// It goes on while the host is suspended.
pub fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

pub struct Listed {
    pub id: Id,
    pub size: u64,
}

enum Place {
    Directory(Arc<Directory>),
    S3(Box<S3>),
}

struct S3 {
    objects: AmazonS3,
    /// It has no read timeout, because that runs while a request is sent.
    uploads: AmazonS3,
    prefix: String,
    bucket: Bucket,
}

impl S3 {
    fn key(&self, path: &str) -> Key {
        Key::from(format!("{}/{path}", self.prefix))
    }
}

pub struct Store {
    place: Place,
    s3_timeout: Duration,
    pub location: String,
    /// The path of a file that shows that the repository is there.
    anchor: Mutex<String>,
    /// After this [`uptime`], the lock counts as lost, and only lock files may be changed. None: no lock was needed.
    pub locked_until: Mutex<Option<Duration>>,
}

impl Store {
    /// `create`: a missing directory is made, but not its parent.
    pub fn open(spec: &RepositorySpec, credentials: &S3Credentials, create: bool) -> Result<Self> {
        Store::with_s3_timeout(spec, credentials, create, TIMEOUT)
    }

    pub fn with_s3_timeout(
        spec: &RepositorySpec,
        credentials: &S3Credentials,
        create: bool,
        s3_timeout: Duration,
    ) -> Result<Self> {
        let location = spec.location.clone();
        let place = if location.starts_with('/') {
            let path = location.clone().into();
            Place::Directory(blocking("open", &location, "", move || Directory::open(path, create))?.into())
        } else {
            Place::S3(
                s3(spec, credentials, s3_timeout).map_err(|error| failed("open", &location, &error))?.into(),
            )
        };
        Ok(Store {
            place,
            s3_timeout,
            location,
            anchor: Mutex::new(CONFIG.to_owned()),
            locked_until: Mutex::new(None),
        })
    }

    /// From now on, the repository counts as absent without this file. That is `config`, or a key file if it is lost.
    pub fn pin(&self, path: &str, content: &Bytes) {
        path.clone_into(&mut self.anchor.lock());
        if let Place::Directory(directory) = &self.place {
            *directory.anchor.lock() = Some(Anchor { path: path.to_owned(), content: content.clone() });
        }
    }

    pub fn bucket(&self) -> Result<&Bucket> {
        match &self.place {
            Place::S3(s3) => Ok(&s3.bucket),
            Place::Directory(_) => Err(Error::NoBucket(self.location.clone())),
        }
    }

    fn in_directory<T: Send + 'static>(
        &self,
        action: &'static str,
        directory: &Arc<Directory>,
        path: &str,
        call: impl FnOnce(&Directory, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let directory = directory.clone();
        let file = path.to_owned();
        blocking(action, &self.location, path, move || call(&directory, &file))
    }

    /// None: the file does not exist.
    fn in_s3<T>(
        &self,
        action: &'static str,
        path: &str,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>> {
        let url = format!("{}/{path}", self.location);
        match RUNTIME.block_on(async { tokio::time::timeout(self.s3_timeout, call).await }) {
            Ok(Ok(answer)) => Ok(Some(answer)),
            Ok(Err(object_store::Error::NotFound { .. })) => Ok(None),
            Ok(Err(error)) if is_denial(&error) => Err(denied(path, failed(action, &url, &error))),
            Ok(Err(error)) => Err(failed(action, &url, &error)),
            Err(timeout) => Err(failed(action, &url, &timeout)),
        }
    }

    /// Tells damage from an outage: a file is unreadable if it fails twice, and the anchor can be read in between.
    /// If the anchor is denied too, it is an outage.
    fn attempt_twice<T>(&self, path: &str, read: impl Fn() -> Result<T>) -> Result<T> {
        let began = uptime();
        let anchor = self.anchor.lock().clone();
        match read() {
            Err(Error::Storage { .. } | Error::Denied(_))
                if path != anchor
                    && uptime() < began + TIMEOUT
                    && matches!(self.read(&anchor), Ok(Some(_))) =>
            {
                read().map_err(|error| match error {
                    Error::Storage { path, cause, .. } => Error::Unreadable { path, cause },
                    error => error,
                })
            }
            Err(Error::Denied(Denial { path, cause, .. })) => {
                Err(Error::Storage { action: "read", path, cause })
            }
            result => result,
        }
    }

    pub fn read(&self, path: &str) -> Result<Option<Bytes>> {
        self.attempt_twice(path, || match &self.place {
            Place::Directory(directory) => self.in_directory("read", directory, path, Directory::read),
            Place::S3(s3) => {
                self.in_s3("read", path, async { s3.objects.get(&s3.key(path)).await?.bytes().await })
            }
        })
    }

    /// A file that ends too early gives less, or is unreadable.
    pub fn read_range(&self, path: &str, offset: u64, length: u32) -> Result<Option<Bytes>> {
        self.attempt_twice(path, || match &self.place {
            Place::Directory(directory) => {
                self.in_directory("read", directory, path, move |directory, file| {
                    directory.read_range(file, offset, length)
                })
            }
            Place::S3(s3) => self.in_s3(
                "read",
                path,
                s3.objects.get_range(&s3.key(path), offset..offset + u64::from(length)),
            ),
        })
    }

    pub fn size(&self, path: &str) -> Result<Option<u64>> {
        self.attempt_twice(path, || match &self.place {
            Place::Directory(directory) => self.in_directory("read", directory, path, Directory::size),
            Place::S3(s3) => {
                Ok(self.in_s3("read", path, s3.objects.head(&s3.key(path)))?.map(|file| file.size))
            }
        })
    }

    /// Whether one list of all these files is faster than so many calls of [`Store::size`].
    pub fn prefers_list(&self, files: usize, calls: usize) -> bool {
        /// A page has 1,000 files, and takes longer than a single request.
        const FILES_PER_CALL: usize = 250;
        matches!(self.place, Place::S3(_)) && calls > files / FILES_PER_CALL
    }

    /// The files of a folder. Those with other names are not restic's.
    pub fn ids(&self, folder: &str) -> Result<Vec<Id>> {
        match &self.place {
            Place::Directory(directory) => self.in_directory("list", directory, folder, Directory::ids),
            Place::S3(_) => Ok(self.sizes(folder)?.into_iter().map(|file| file.id).collect()),
        }
    }

    /// A large repository takes longer than one timeout, so it is listed in parts.
    pub fn sizes(&self, folder: &str) -> Result<Vec<Listed>> {
        let s3 = match &self.place {
            Place::Directory(directory) => {
                let mut files = Vec::new();
                for digit in 0..16_u8 {
                    files.extend(self.in_directory(
                        "list",
                        directory,
                        folder,
                        move |directory, folder| directory.sizes(folder, &format!("{digit:x}")),
                    )?);
                }
                return Ok(files);
            }
            Place::S3(s3) => s3,
        };
        let prefix = s3.key(folder);
        let mut listing = s3.objects.list(Some(&prefix));
        let mut files = Vec::new();
        let mut restarts = 0;
        loop {
            let next = async {
                loop {
                    match listing.try_next().await {
                        Err(error) if is_cut_off(&error) && restarts < LIST_RESTARTS_MAX => restarts += 1,
                        next => return next,
                    }
                    files.clear();
                    listing = s3.objects.list(Some(&prefix));
                }
            };
            let file = match self.in_s3("list", folder, next)? {
                Some(Some(file)) => file,
                None if !files.is_empty() => return Err(Error::Absent(self.location.clone())),
                Some(None) | None => break,
            };
            let id = id_at(folder, Path::new(file.location.as_ref()));
            files.extend(id.map(|id| Listed { id, size: file.size }));
        }
        // A bucket that has gone must not look like an empty folder.
        let anchor = self.anchor.lock().clone();
        if files.is_empty() && folder != KEYS && self.read(&anchor)?.is_none() {
            return Err(Error::Absent(self.location.clone()));
        }
        Ok(files)
    }

    /// The names of the files and folders at the top.
    pub fn top(&self) -> Result<Vec<String>> {
        let s3 = match &self.place {
            Place::Directory(directory) => {
                return self.in_directory("list", directory, "", |directory, _| directory.top());
            }
            Place::S3(s3) => s3,
        };
        let listed = self.in_s3("list", "", s3.objects.list_with_delimiter(Some(&s3.key(""))))?;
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
        match &self.place {
            Place::Directory(directory) => {
                self.in_directory("write", directory, path, move |directory, file| {
                    directory.write(file, &content)
                })
            }
            Place::S3(s3) => {
                let written = self.in_s3("write", path, s3.uploads.put(&s3.key(path), content.into()))?;
                written.map(drop).ok_or_else(|| Error::Absent(self.location.clone()))
            }
        }
    }

    pub fn remove(&self, path: &str) -> Result<()> {
        self.require_lock(path)?;
        match &self.place {
            Place::Directory(directory) => self.in_directory("remove", directory, path, Directory::remove),
            Place::S3(s3) => self.in_s3("remove", path, s3.objects.delete(&s3.key(path))).map(drop),
        }
    }

    /// It needs the exclusive lock.
    pub fn remove_unfinished(&self, folder: &str) -> Result<()> {
        let Place::Directory(directory) = &self.place else { return Ok(()) };
        self.in_directory("list", directory, folder, Directory::remove_unfinished)
    }

    /// None: it is in S3.
    pub fn space(&self) -> Result<Option<Space>> {
        let Place::Directory(directory) = &self.place else { return Ok(None) };
        self.in_directory("open", directory, "", |directory, _| directory.space()).map(Some)
    }

    /// Refuses this many more bytes for a backup in a directory that is nearly full.
    pub fn require_room(&self, bytes: u64) -> Result<()> {
        match self.space()? {
            Some(Space { free, total }) if free < bytes + RESERVED_BYTES.min(total / 20) => {
                Err(Error::Full(self.location.clone(), free >> 20))
            }
            _ => Ok(()),
        }
    }
}

fn is_denial(error: &object_store::Error) -> bool {
    matches!(
        error,
        object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. }
    )
}

/// For a call that was denied. A lock that nobody can read must still become stale, so it counts as unreadable.
fn denied(file: &str, failure: Error) -> Error {
    match failure {
        Error::Storage { action: "read", path, cause } if !file.starts_with(LOCKS) => {
            Error::Denied(Denial { file: file.to_owned(), path, cause })
        }
        failure => failure,
    }
}

/// Whether the body of a list did not arrive completely. The library repeats only what fails before the body.
fn is_cut_off(error: &object_store::Error) -> bool {
    let object_store::Error::Generic { source, .. } = error else { return false };
    source.source().is_some_and(|cause| cause.is::<HttpError>())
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
    action: &'static str,
    location: &str,
    path: &str,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let called =
        RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(call)).await?? });
    called.map_err(|error| {
        let failure = failed(action, format!("{location}/{path}").trim_end_matches('/'), &error);
        match error.kind() {
            io::ErrorKind::NotFound => Error::Absent(location.to_owned()),
            io::ErrorKind::PermissionDenied => denied(path, failure),
            _ => failure,
        }
    })
}

/// With explicit credentials, the library asks no other address for them.
fn s3(spec: &RepositorySpec, credentials: &S3Credentials, timeout: Duration) -> object_store::Result<S3> {
    // It fails if there is one already.
    #[expect(deprecated, reason = "the provider of pvc-identity, which this program does not link")]
    drop(rustls::crypto::ring::default_provider().install_default());
    let (scheme, rest) = spec.location.split_once("://").unwrap_or_default();
    let (server, path) = rest.split_once('/').unwrap_or_default();
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let mut options = ClientOptions::new()
        .with_allow_http(scheme == "http")
        .with_timeout(timeout)
        .with_read_timeout(timeout / 5);
    if !spec.ca_pem.is_empty() {
        options = Certificate::from_pem_bundle(spec.ca_pem.as_bytes())?
            .into_iter()
            .fold(options, ClientOptions::with_root_certificate);
    }
    let region = if spec.region.is_empty() { "us-east-1" } else { &spec.region };
    let direct = Bucket::new(format!("{scheme}://{server}/{bucket}"), prefix, region, credentials, &options)?;
    let builder = AmazonS3Builder::new()
        .with_endpoint(format!("{scheme}://{server}"))
        .with_bucket_name(bucket)
        .with_region(region)
        .with_access_key_id(&credentials.access_key)
        .with_secret_access_key(&credentials.secret_key)
        .with_retry(RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_FOR,
            ..RetryConfig::default()
        })
        // Buckets with object lock refuse uploads without a checksum.
        .with_checksum_algorithm(Checksum::SHA256)
        .with_disable_bulk_delete(true);
    let objects = builder.clone().with_client_options(options.clone()).build()?;
    let uploads = builder.with_client_options(options.with_read_timeout_disabled()).build()?;
    Ok(S3 { objects, uploads, prefix: prefix.to_owned(), bucket: direct })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::fake_s3::{self, Response};

    #[test]
    fn an_upload_may_take_longer_than_the_read_timeout() {
        let store = fake_s3::store(Duration::from_secs(15), |_| {
            std::thread::sleep(Duration::from_secs(4));
            Response::empty(200)
        });
        store.write(CONFIG, Bytes::from_static(b"content")).unwrap();
    }

    #[test]
    fn a_list_may_take_longer_than_one_timeout() {
        const PAGES: usize = 30;
        let store = fake_s3::store(Duration::from_secs(5), |request| {
            std::thread::sleep(Duration::from_millis(200));
            let token =
                request.split(['?', '&', ' ']).find_map(|part| part.strip_prefix("continuation-token="));
            let page: usize = token.map_or(1, |token| token.parse().unwrap());
            Response::page(&path(PACKS, Id::random()), (page < PAGES).then_some(page + 1))
        });
        assert_eq!(store.sizes(PACKS).unwrap().len(), PAGES);
    }

    #[test]
    fn a_list_that_is_cut_off_begins_again() {
        static REQUESTS: AtomicUsize = AtomicUsize::new(0);
        let store = fake_s3::store(TIMEOUT, |request| {
            let is_first_page = !request.contains("continuation-token");
            let mut page = Response::page(&path(PACKS, Id::random()), is_first_page.then_some(2));
            if REQUESTS.fetch_add(1, Ordering::Relaxed) == 1 {
                page.body.insert_str(0, fake_s3::CUT);
            }
            page
        });
        assert_eq!(store.sizes(PACKS).unwrap().len(), 2);

        let broken = fake_s3::store(TIMEOUT, |_| Response { status: 200, body: fake_s3::CUT.to_owned() });
        assert!(matches!(broken.sizes(PACKS), Err(Error::Storage { .. })));
    }

    #[test]
    fn a_missing_bucket_is_not_asked_to_be_mounted() {
        let error = fake_s3::store(TIMEOUT, |_| Response::empty(404)).top().unwrap_err();
        assert!(error.to_string().contains("bucket exist"), "{error}");
    }

    #[test]
    fn a_file_that_s3_refuses_is_not_damaged() {
        let store = fake_s3::store(TIMEOUT, |request| {
            if request.contains("/pvc/config") {
                Response { status: 200, body: "content".to_owned() }
            } else {
                Response { status: 403, body: "<Code>RequestTimeTooSkewed</Code>".to_owned() }
            }
        });
        let pack = path(PACKS, Id::random());
        for error in [store.read(&pack).unwrap_err(), store.read_range(&pack, 0, 1).unwrap_err()] {
            assert!(
                error.as_damage().is_none() && error.to_string().contains("RequestTimeTooSkewed"),
                "{error}"
            );
        }
        assert!(matches!(store.size(&pack), Err(Error::Denied(_))));
        assert!(matches!(store.read(&path(LOCKS, Id::random())), Err(Error::Unreadable { .. })));
        assert!(matches!(store.read(&path(SNAPSHOTS, Id::random())), Err(Error::Denied(_))));
    }

    #[test]
    fn a_bucket_that_refuses_everything_has_an_outage() {
        let store = fake_s3::store(TIMEOUT, |_| Response::empty(403));
        assert!(matches!(store.read(&path(PACKS, Id::random())), Err(Error::Storage { .. })));
    }

    #[test]
    fn a_file_without_permission_is_not_damaged() {
        let denied = || -> io::Result<()> { Err(io::ErrorKind::PermissionDenied.into()) };
        let error = blocking("read", "/vault", &path(PACKS, Id::random()), denied).unwrap_err();
        assert!(error.as_damage().is_none() && error.to_string().contains("permissions"), "{error}");
    }
}
