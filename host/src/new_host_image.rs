//! The image for new hosts: where it is on a coordinator, and what its description says. `pvc-bootstrap image` writes
//! it, `pvcd` serves it.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::durable_file::{self, FileError};

/// Its directory, within the directory of the daemon's data.
pub const FOLDER: &str = "new-hosts";
/// The description.
pub const FACTS_FILE: &str = "image.toml";
/// The raw, sparse disk.
pub const DISK_FILE: &str = "disk.img";
/// The files with which a host boots from the network.
pub const BOOT_FOLDER: &str = "boot";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ImageFacts {
    /// Debian's release: "trixie".
    pub release: String,
    /// Version of the package pvcd.
    pub pvcd: String,
    /// When it was made, in the form of RFC 3339.
    pub created: String,
    pub disk_bytes: u64,
    /// The partition for the seed of the host: where it begins, and its size.
    pub seed_offset: u64,
    pub seed_bytes: u64,
    /// None: an earlier release has made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recipe: Option<Recipe>,
}

/// What is needed to build the image again. Like the image, it has no secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Recipe {
    pub kernel: String,
    /// Empty: those of root on the host that builds it.
    pub ssh_keys: String,
    pub answers: String,
}

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{path} is damaged; make the image again: pvc-bootstrap image")]
    Damaged {
        path: PathBuf,
        #[source]
        source: toml::de::Error,
    },
}

impl ImageFacts {
    /// Reads the description in the image's directory. None: there is no image.
    pub fn read(dir: &Path) -> Result<Option<ImageFacts>, ImageError> {
        let path = dir.join(FACTS_FILE);
        let Some(text) = durable_file::read_text_if_there(&path)? else { return Ok(None) };
        toml::from_str(&text).map(Some).map_err(|source| ImageError::Damaged { path, source })
    }

    /// "trixie, pvcd 0.1.0".
    pub fn described(&self) -> String {
        format!("{}, pvcd {}", self.release, self.pvcd)
    }
}
