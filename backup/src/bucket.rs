//! The S3 requests that object_store lacks: object lock, and the versions of objects.

use std::fmt::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpConnector as _, HttpRequest, ReqwestConnector};
use pvc_proto::v1::S3Credentials;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::store::{failed, uptime};
use crate::window::RUNTIME;
use crate::{Error, Result};

type Cause = Box<dyn std::error::Error + Send + Sync>;

const RETRY_FOR: Duration = Duration::from_secs(120);
const RETRY_PAUSE_FIRST: Duration = Duration::from_millis(250);
const NOT_FOUND: u16 = 404;
const NOT_IMPLEMENTED: u16 = 501;

/// An answer that another attempt would not change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

pub struct Bucket {
    client: HttpClient,
    credential: AwsCredential,
    region: String,
    url: String,
    /// Empty, or it ends with a slash.
    prefix: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Retention {
    pub mode: String,
    days: u32,
    years: u32,
}

impl Retention {
    pub fn days(&self) -> u32 {
        self.days.saturating_add(self.years.saturating_mul(365))
    }
}

#[derive(Debug)]
pub enum Retained {
    Locked,
    /// The server works, and may lock other files.
    Refused(Error),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Version {
    /// Within the repository.
    pub key: String,
    pub version_id: String,
    pub is_latest: bool,
    pub size: u64,
}

fn escaped(text: &str) -> String {
    text.bytes().fold(String::new(), |mut escaped, byte| {
        match byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            true => escaped.push(byte.into()),
            false => write!(escaped, "%{byte:02X}").expect("a string takes all"),
        }
        escaped
    })
}

impl Bucket {
    pub fn new(
        url: String,
        prefix: &str,
        region: &str,
        keys: &S3Credentials,
        options: &ClientOptions,
    ) -> object_store::Result<Self> {
        Ok(Bucket {
            client: ReqwestConnector::default().connect(options)?,
            credential: AwsCredential {
                key_id: keys.access_key.clone(),
                secret_key: keys.secret_key.clone(),
                token: None,
            },
            region: region.to_owned(),
            url,
            prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") },
        })
    }

    fn get(&self, action: &'static str, target: &str, absent: &[u16]) -> Result<Option<Bytes>> {
        self.request(target, String::new(), absent).map_err(|cause| failed(action, &self.url, &*cause))
    }

    /// A request with a body is a PUT. None: the answer has one of the statuses in `absent`.
    fn request(
        &self,
        target: &str,
        body: String,
        absent: &[u16],
    ) -> std::result::Result<Option<Bytes>, Cause> {
        let url = format!("{}{target}", self.url);
        let send = async || -> std::result::Result<Option<Bytes>, Cause> {
            let mut request = HttpRequest::new(body.clone().into());
            *request.uri_mut() = url.parse()?;
            if !body.is_empty() {
                *request.method_mut() = "PUT".parse()?;
                let checksum = BASE64_STANDARD.encode(digest(&SHA256, body.as_bytes()));
                request.headers_mut().insert("x-amz-checksum-sha256", checksum.parse()?);
                // Older MinIO and Storj take no other checksum for a lock.
                let md5 = BASE64_STANDARD.encode(md5::compute(body.as_bytes()).0);
                request.headers_mut().insert("content-md5", md5.parse()?);
            }
            AwsAuthorizer::new(&self.credential, "s3", &self.region).try_authorize(&mut request, None)?;
            let response = self.client.execute(request).await?;
            let (status, content) = (response.status(), response.into_body().bytes().await?);
            let text = || format!("{status} {}", String::from_utf8_lossy(&content));
            match status.as_u16() {
                200..300 => Ok(Some(content)),
                code if absent.contains(&code) => Ok(None),
                code if code == 429 || status.is_server_error() && code != NOT_IMPLEMENTED => {
                    Err(text().into())
                }
                _ => Err(Refusal(text()).into()),
            }
        };
        let give_up = uptime() + RETRY_FOR;
        let mut pause = RETRY_PAUSE_FIRST;
        loop {
            match RUNTIME.block_on(send()) {
                Err(cause) if !cause.is::<Refusal>() && uptime() + pause < give_up => {
                    std::thread::sleep(pause);
                    pause *= 2;
                }
                answer => return answer,
            }
        }
    }

    fn document<T: DeserializeOwned + Default>(
        &self,
        action: &'static str,
        target: &str,
        absent: &[u16],
    ) -> Result<T> {
        let Some(text) = self.get(action, target, absent)? else {
            return Ok(T::default());
        };
        quick_xml::de::from_reader(&text[..]).map_err(|error| failed(action, &self.url, &error))
    }

    /// What new objects get. It has no days if the bucket has no object lock.
    pub fn default_retention(&self) -> Result<Retention> {
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        struct Rule {
            default_retention: Retention,
        }
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        struct Configuration {
            rule: Rule,
        }
        let configuration: Configuration =
            self.document("read the object lock of", "?object-lock", &[NOT_FOUND, NOT_IMPLEMENTED])?;
        Ok(configuration.rule.default_retention)
    }

    /// A file that is locked for longer stays as it is.
    pub fn retain(&self, path: &str, mode: &str, until: Timestamp) -> Result<Retained> {
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        struct Lock {
            retain_until_date: Option<Timestamp>,
        }
        let (target, action) = (format!("/{}{path}?retention", self.prefix), "extend a lock in");
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{}</Mode>\
             <RetainUntilDate>{until:.0}</RetainUntilDate></Retention>",
            escaped(mode)
        );
        let Err(cause) = self.request(&target, body, &[]) else { return Ok(Retained::Locked) };
        let lock = self.document::<Lock>(action, &target, &[]);
        let error = failed(action, &self.url, &*cause);
        if lock.is_ok_and(|lock| lock.retain_until_date >= Some(until)) {
            Ok(Retained::Locked)
        } else if cause.is::<Refusal>() {
            Ok(Retained::Refused(error))
        } else {
            Err(error)
        }
    }

    /// All versions whose paths begin like this, sorted by path and then newest first. Deletions are left out.
    pub fn versions(&self, beginning: &str) -> Result<Vec<Version>> {
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        struct Page {
            version: Vec<Version>,
            is_truncated: bool,
            next_key_marker: String,
            next_version_id_marker: String,
        }
        let first = format!("?versions&prefix={}", escaped(&format!("{}{beginning}", self.prefix)));
        let (mut target, mut all) = (first.clone(), Vec::new());
        loop {
            let page: Page = self.document("list the versions in", &target, &[])?;
            let relative =
                |it: Version| Some(Version { key: it.key.strip_prefix(&self.prefix)?.to_owned(), ..it });
            all.extend(page.version.into_iter().filter_map(relative));
            let (key, version) = (escaped(&page.next_key_marker), escaped(&page.next_version_id_marker));
            let next = format!("{first}&key-marker={key}&version-id-marker={version}");
            if !page.is_truncated {
                all.sort_by(|a, b| a.key.cmp(&b.key));
                return Ok(all);
            }
            if std::mem::replace(&mut target, next) == target {
                return Err(Error::Protocol("the server repeats a page of versions"));
            }
        }
    }

    pub fn read(&self, version: &Version) -> Result<Option<Bytes>> {
        let target = format!("/{}{}?versionId={}", self.prefix, version.key, escaped(&version.version_id));
        self.get("read an old version in", &target, &[NOT_FOUND])
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::fake_s3::{self, Response};

    fn assert_locks(answer: fn(&str) -> Response) {
        let store = fake_s3::store(Duration::from_secs(300), answer);
        let retained = store.bucket().unwrap().retain("config", "COMPLIANCE", Timestamp::UNIX_EPOCH);
        assert!(matches!(retained, Ok(Retained::Locked)), "{retained:?}");
    }

    #[test]
    fn a_busy_server_is_asked_again() {
        static REQUESTS: AtomicU32 = AtomicU32::new(0);
        assert_locks(|_| {
            Response::empty(if REQUESTS.fetch_add(1, Ordering::Relaxed) < 3 { 503 } else { 200 })
        });
    }

    #[test]
    fn a_lock_is_sent_with_its_md5() {
        assert_locks(|request| Response::empty(if request.contains("\ncontent-md5: ") { 200 } else { 400 }));
    }
}
