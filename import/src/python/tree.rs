//! The backup of a Python PVC: one JSON object, from the paths of its ZooKeeper to their texts.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use pvc_model::{Rejection, written};

/// Unpacked, and after [`compact`].
const BYTES_MAX: usize = 32 << 20;
/// Newer schemas may have changed a key's meaning. So far, they have only added keys.
const SCHEMA_MAX: u32 = 15;
/// Large or secret, and never read.
const UNUSED: [&str; 5] = ["consolelog", "stats", "ipmipassword", "monitoring_data", "network_stats"];

pub struct Tree(BTreeMap<String, Option<String>>);

/// One path of it.
#[derive(Clone)]
pub struct Key<'t> {
    tree: &'t Tree,
    path: String,
}

fn refusal(detail: impl Into<String>) -> Rejection {
    Rejection::invalid("backup-readable", "backup", detail)
        .help("`pvc cluster backup -f FILE` of the Python PVC writes one")
}

/// The backup without logs and passwords, and compressed.
pub fn compact(bytes: &[u8]) -> Result<Vec<u8>, Rejection> {
    let mut tree = Tree::parse(bytes)?;
    for (path, text) in &mut tree.0 {
        let parts: Vec<&str> = path.split('/').collect();
        if matches!(parts[..], ["", "logs", ..] | ["", "domains", _, "snapshots", _, "xml"])
            || parts.len() > 3 && UNUSED.contains(&parts[parts.len() - 1])
        {
            *text = None;
        }
    }
    let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
    packer.write_all(&serde_json::to_vec(&tree.0).expect("texts are JSON")).expect("memory takes it");
    Ok(packer.finish().expect("memory takes it"))
}

impl Tree {
    pub fn of_request(bytes: &[u8]) -> Result<Tree, Rejection> {
        Tree::parse(&unpacked(bytes)?)
    }

    fn parse(bytes: &[u8]) -> Result<Tree, Rejection> {
        let unpacked = bytes.starts_with(GZIP).then(|| unpacked(bytes)).transpose()?;
        let text = written::text(unpacked.as_deref().unwrap_or(bytes))
            .map_err(|error| refusal(format!("it is no text: {error}")))?;
        let tree = Tree(serde_json::from_str(&text).map_err(|error| match error.classify() {
            serde_json::error::Category::Eof => refusal("it is not complete"),
            // The message would quote a value, which may be a password.
            serde_json::error::Category::Data => {
                super::export::recognised(&text).unwrap_or_else(|| refusal("it is no backup of a Python PVC"))
            }
            _ => refusal(format!("it is no JSON: {error}")),
        })?);
        match tree.at("/schema/version").text().parse::<u32>() {
            Ok(0..=SCHEMA_MAX) => Ok(tree),
            Ok(schema) => {
                Err(refusal(format!("it has schema {schema}; the newest known one is {SCHEMA_MAX}")).help(""))
            }
            Err(_) => Err(refusal("it has no /schema/version, so it is no backup of a Python PVC")),
        }
    }

    pub fn at(&self, path: &str) -> Key<'_> {
        Key { tree: self, path: path.to_owned() }
    }
}

const GZIP: &[u8] = b"\x1f\x8b";

fn unpacked(bytes: &[u8]) -> Result<Vec<u8>, Rejection> {
    let mut plain = Vec::new();
    let reader: Box<dyn std::io::Read> =
        if bytes.starts_with(GZIP) { Box::new(MultiGzDecoder::new(bytes)) } else { Box::new(bytes) };
    reader
        .take(BYTES_MAX as u64 + 1)
        .read_to_end(&mut plain)
        .map_err(|error| refusal(format!("it can't be unpacked: {error}")))?;
    if plain.len() > BYTES_MAX {
        return Err(Rejection::invalid(
            "too-large",
            "backup",
            format!("it has more than {} MiB", BYTES_MAX >> 20),
        ));
    }
    Ok(plain)
}

impl<'t> Key<'t> {
    /// The last part of its path.
    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Empty: it is not set, in any of the ways in which Python writes that.
    pub fn text(&self) -> &'t str {
        let text = self.tree.0.get(&self.path).and_then(Option::as_deref).unwrap_or_default().trim();
        if text == "None" { "" } else { text }
    }

    pub fn child(&self, name: &str) -> Key<'t> {
        Key { tree: self.tree, path: format!("{}/{name}", self.path) }
    }

    pub fn get(&self, name: &str) -> &'t str {
        self.child(name).text()
    }

    pub fn children(&self) -> Vec<Key<'t>> {
        let prefix = format!("{}/", self.path);
        let below = self
            .tree
            .0
            .range(prefix.clone()..)
            .map_while(|(path, _)| Some((path, path.strip_prefix(&prefix)?)));
        below.filter(|(_, rest)| !rest.contains('/')).map(|(path, _)| self.tree.at(path)).collect()
    }
}
