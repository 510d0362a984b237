//! Makes seed disks for cloud-init's data source NoCloud: a small CD image that tells a fresh operating system its
//! name, its network and what to do first. `cloudbase-init` on Windows reads the same disk.
//!
//! ```text
//! MetaData, NetworkConfig ──yaml()──▶ Seed ──image(limit)──▶ the bytes of the disk
//! Vm ────────────────────of_vm()──────▲
//! ```
//! The same content always makes the same bytes. So a seed need not be stored: whoever has its content can make it
//! again, on any host.
//!
//! What must never happen here: YAML that is pasted together from texts. A value could then add keys of its own.

mod guest;
mod iso;
mod meta_data;
mod network_config;

use serde::Serialize;

pub use guest::{BYTES_MAX, of_vm};
pub use meta_data::MetaData;
pub use network_config::{NetworkConfig, Nic};

/// The label by which cloud-init recognises the disk.
const LABEL: &str = "cidata";

/// The content of a seed disk, one text for each file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seed {
    pub meta_data: String,
    /// It may be empty. cloud-init needs the file nevertheless.
    pub user_data: String,
    /// Version 2, without the key `network` around it. `None`: cloud-init asks DHCP on the first NIC.
    pub network_config: Option<String>,
    pub vendor_data: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    #[error(
        "the seed disk would have {bytes} bytes, but at most {limit} are possible: shorten the user-data"
    )]
    TooLarge { bytes: u64, limit: u64 },
    #[error("the content can't be written as YAML")]
    Yaml(#[from] serde_saphyr::SerializeError),
}

impl Seed {
    /// The disk: ISO 9660 with Joliet, at most `limit` bytes long.
    pub fn image(&self, limit: u64) -> Result<Vec<u8>, SeedError> {
        iso::image(LABEL, &self.named_files().collect::<Vec<_>>(), limit)
    }

    /// The name and the content of each file.
    pub fn files(&self) -> Vec<(String, Vec<u8>)> {
        self.named_files().map(|file| (file.name.to_owned(), file.content.to_vec())).collect()
    }

    fn named_files(&self) -> impl Iterator<Item = iso::File<'_>> {
        // In alphabetical order, as the format wants it.
        let files = [
            ("META_DAT", "meta-data", Some(&self.meta_data)),
            ("NETWORK_", "network-config", self.network_config.as_ref()),
            ("USER_DAT", "user-data", Some(&self.user_data)),
            ("VENDOR_D", "vendor-data", self.vendor_data.as_ref()),
        ];
        files.into_iter().filter_map(|(short, name, content)| {
            content.map(|content| iso::File { short, name, content: content.as_bytes() })
        })
    }
}

/// A value as YAML that every version of YAML reads in the same way.
pub fn yaml(value: &impl Serialize) -> Result<String, SeedError> {
    // cloud-init reads YAML 1.1, in which a plain 52:54:00:12:34:56 is a number.
    Ok(serde_saphyr::to_string_with_options(value, serde_saphyr::ser_options! { quote_all: true })?)
}

/// A value as a cloud-config document, for user-data and vendor-data.
pub fn cloud_config(value: &impl Serialize) -> Result<String, SeedError> {
    Ok(format!("#cloud-config\n{}", yaml(value)?))
}
