//! What a user has decided about a host. Each answer is a flag, a line of an answer file, or an answer to a question.
//!
//! The answer file is TOML, and its keys are the names of the flags. `init` and `join` read the same file, so that one
//! file can serve all hosts; each takes the answers that concern it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, bail};
use pvc_model::written;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::daemon_config::{DaemonConfig, Role, Storage, VirtType};
use crate::durable_file;
use crate::found::{ClusterPlan, Places};

/// What users write for "I want none".
pub const NONE: &str = "none";

/// All answers. `None` and an empty list: there is no answer yet.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Answers {
    pub cluster: Option<String>,
    pub node: Option<String>,
    pub address: Option<IpAddr>,
    #[serde(alias = "virt_type")]
    pub virt_type: Option<VirtType>,
    #[serde(deserialize_with = "one_or_many", skip_serializing_if = "Vec::is_empty")]
    pub storage: Vec<Pool>,
    #[serde(alias = "cluster_device")]
    pub cluster_device: Option<String>,
    #[serde(alias = "upstream_device")]
    pub upstream_device: Option<String>,
    #[serde(alias = "storage_device")]
    pub storage_device: Option<String>,
    #[serde(alias = "bridge_device")]
    pub bridge_device: Option<String>,
    pub bmc: Option<Bmc>,
    #[serde(alias = "bmc_password")]
    pub bmc_password: Option<String>,
    #[serde(deserialize_with = "one_or_many", skip_serializing_if = "Vec::is_empty")]
    pub coordinator: Vec<String>,
    pub token: Option<String>,
    pub role: Option<Role>,
    pub standby: Option<bool>,
}

impl Answers {
    /// Reads an answer file in any encoding that editors write.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let shown = path.display();
        let bytes = std::fs::read(path).with_context(|| format!("could not read the answers in {shown}"))?;
        let text = written::text(&bytes).with_context(|| format!("{shown} is not a text file"))?;
        toml::from_str(&text).with_context(|| format!("{shown} is not an answer file"))
    }

    /// These answers, completed by `others`. An answer that both have is taken from `self`.
    pub fn or(self, others: Answers) -> anyhow::Result<Answers> {
        let mut all = toml::Table::try_from(others).context("the answers are texts")?;
        all.extend(toml::Table::try_from(self).context("the answers are texts")?);
        Ok(all.try_into()?)
    }

    /// The answers that the files of a host contain which is already a node.
    pub fn of_member(places: &Places) -> anyhow::Result<Answers> {
        let Some(plan) = ClusterPlan::read(&places.etc)? else { return Ok(Answers::default()) };
        let named = Answers { cluster: Some(plan.cluster), node: Some(plan.node), ..Answers::default() };
        let text = durable_file::read_text_if_there(&places.etc.join("pvcd.toml"))?;
        let Some(config) = text.and_then(|text| toml::from_str::<DaemonConfig>(&text).ok()) else {
            return Ok(named);
        };
        let pools: Vec<Pool> = config.storage.into_iter().map(Pool::Directory).collect();
        Ok(Answers {
            address: Some(config.listen.ip()),
            virt_type: Some(config.hypervisor.virt_type),
            storage: if pools.is_empty() { vec![Pool::Nothing] } else { pools },
            cluster_device: config.network.cluster_device,
            upstream_device: Some(config.network.upstream_device.unwrap_or_else(|| NONE.to_owned())),
            bmc: Some(Bmc::Nothing),
            role: Some(config.role),
            ..named
        })
    }
}

/// A storage pool, as POOL=DIRECTORY, `ceph` or `none`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pool {
    Nothing,
    Directory(Storage),
    /// The cluster founds its own Ceph.
    Ceph,
}

impl FromStr for Pool {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((pool, directory)) if !pool.is_empty() && directory.starts_with('/') => {
                Ok(Pool::Directory(Storage { pool: pool.to_owned(), directory: PathBuf::from(directory) }))
            }
            None if text == NONE => Ok(Pool::Nothing),
            None if text.eq_ignore_ascii_case("ceph") => Ok(Pool::Ceph),
            _ => Err("it must be POOL=DIRECTORY, with an absolute path, or ceph, or none".to_owned()),
        }
    }
}

impl std::fmt::Display for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Pool::Nothing => f.write_str(NONE),
            Pool::Ceph => f.write_str("ceph"),
            Pool::Directory(storage) => write!(f, "{}={}", storage.pool, storage.directory.display()),
        }
    }
}

/// The host's own BMC, as USER@ADDRESS, or `none`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bmc {
    Nothing,
    At { user: String, address: String },
}

impl FromStr for Bmc {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.rsplit_once('@') {
            Some((user, address)) if !user.is_empty() && is_host(address) => {
                Ok(Bmc::At { user: user.to_owned(), address: address.to_owned() })
            }
            None if text == NONE => Ok(Bmc::Nothing),
            _ => Err("it must be USER@ADDRESS, such as admin@10.0.0.21, or none".to_owned()),
        }
    }
}

fn is_host(address: &str) -> bool {
    !address.is_empty() && address.chars().all(|c| c.is_ascii_alphanumeric() || ".:-[]".contains(c))
}

impl std::fmt::Display for Bmc {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Bmc::Nothing => f.write_str(NONE),
            Bmc::At { user, address } => write!(f, "{user}@{address}"),
        }
    }
}

macro_rules! written_as_text {
    ($type:ty) => {
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
written_as_text!(Pool);
written_as_text!(Bmc);

/// Reads `"one"` like `["one"]`.
fn one_or_many<'de, D, T>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr,
    T::Err: std::fmt::Display,
{
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a text or a list of texts")]
    enum Given {
        One(String),
        Many(Vec<String>),
    }
    let given = match Given::deserialize(deserializer)? {
        Given::One(one) => vec![one],
        Given::Many(many) => many,
    };
    given.iter().map(|text| text.parse().map_err(serde::de::Error::custom)).collect()
}

/// Keeps the answers of a command that has begun, until it has succeeded. So a second run asks nothing again. They
/// contain a token or a password, so only root can read them.
pub struct Kept(PathBuf);

impl Kept {
    /// The file for `command`, which is `init` or `join`.
    pub fn of(places: &Places, command: &str) -> Self {
        Kept(places.etc.join(format!("{command}-answers.toml")))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The answers of an interrupted run.
    pub fn read(&self) -> anyhow::Result<Option<Answers>> {
        if !self.0.exists() {
            return Ok(None);
        }
        let read = Answers::read(&self.0);
        read.map(Some).with_context(|| {
            format!("the answers of an interrupted run can't be used: remove {}", self.0.display())
        })
    }

    pub fn write(&self, answers: &Answers) -> anyhow::Result<()> {
        let Some(directory) = self.0.parent() else { bail!("{} has no directory", self.0.display()) };
        durable_file::make_directory(directory, 0o755)?;
        let text = toml::to_string(answers).context("the answers are texts")?;
        Ok(durable_file::write(&self.0, text.as_bytes(), 0o600)?)
    }

    pub fn forget(&self) -> anyhow::Result<()> {
        if self.0.exists() { Ok(durable_file::remove(&self.0)?) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    const PAGE: &str = include_str!("../../../docs/installation.md");

    fn read(bytes: &[u8]) -> Result<Answers, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("answers.toml");
        std::fs::write(&path, bytes).unwrap();
        Answers::read(&path).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_file_means_the_same_however_an_editor_has_saved_it() {
        let text =
            "cluster = \"k\u{f6}ln\"\r\nstorage = \"shared=/srv/a b\"\r\nbmc = \"admin@10.0.0.21\"\r\n";
        let utf16: Vec<u8> =
            [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        let bom = [b"\xef\xbb\xbf".as_slice(), text.as_bytes()].concat();
        for bytes in [text.as_bytes().to_vec(), bom, utf16] {
            let answers = read(&bytes).unwrap();
            assert_eq!(answers.cluster.as_deref(), Some("k\u{f6}ln"));
            assert_eq!(answers.storage[0].to_string(), "shared=/srv/a b");
            assert_eq!(
                answers.bmc,
                Some(Bmc::At { user: "admin".to_owned(), address: "10.0.0.21".to_owned() })
            );
        }
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        for (text, says) in [
            (
                "cluster = \"a\"\nadress = \"10.0.0.1\"\n",
                &["line 2", "unknown field `adress`", "`address`"][..],
            ),
            ("address = \"10.0.0.300\"\n", &["line 1", "IP address"]),
            ("storage = \"shared\"\n", &["line 1", "POOL=DIRECTORY"]),
            ("storage = 7\n", &["line 1", "a text or a list of texts"]),
            ("bmc = \"10.0.0.21\"\n", &["line 1", "USER@ADDRESS"]),
            ("virt-type = \"xen\"\n", &["line 1", "`qemu` or `kvm`"]),
        ] {
            let error = read(text.as_bytes()).err().unwrap();
            assert!(says.iter().all(|part| error.contains(part)), "{error}");
        }
    }

    #[test]
    fn the_first_answer_counts_and_the_others_complete_it() {
        let flags = Answers { cluster: Some("flag".to_owned()), standby: Some(true), ..Answers::default() };
        let file =
            read(b"cluster = \"file\"\nnode = \"hv1\"\ncoordinator = [\"hv0\", \"hv9:7741\"]\n").unwrap();
        let all = flags.or(file).unwrap();
        assert_eq!((all.cluster.as_deref(), all.node.as_deref()), (Some("flag"), Some("hv1")));
        assert_eq!((all.standby, all.coordinator.len()), (Some(true), 2));
        assert!(all.address.is_none());
    }

    #[test]
    fn kept_answers_come_back_whole_and_only_their_owner_can_read_them() {
        let dir = tempfile::tempdir().unwrap();
        let places = Places { etc: dir.path().join("etc"), ..Places::default() };
        let kept = Kept::of(&places, "join");
        assert!(kept.read().unwrap().is_none());
        let text = b"token = \"secret\"\nstorage = \"none\"\naddress = \"fd00::1\"\nrole = \"coordinator\"\n";
        let answers = read(text).unwrap();
        kept.write(&answers).unwrap();
        assert!(kept.read().unwrap().unwrap() == answers);
        assert_eq!(kept.path().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        kept.forget().unwrap();
        assert!(!kept.path().exists());
        kept.forget().unwrap();
    }

    #[test]
    fn the_manual_has_every_key() {
        let error = read(b"no-such-key = 1").err().unwrap();
        let (_, known) = error.split_once("expected").unwrap();
        let keys: Vec<&str> = known.split('`').skip(1).step_by(2).filter(|key| !key.contains('_')).collect();
        assert!(keys.len() > 10, "{keys:?}");
        for key in keys {
            assert!(PAGE.contains(&format!("| `{key}` |")), "{key} is not in docs/installation.md");
        }
    }
}
