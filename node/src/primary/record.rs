//! Stores which floating address this host may have, before the address is added. If a daemon is killed, the address
//! stays on the host. The next daemon finds it in this record and can remove it, even if the settings have changed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use pvc_host::durable_file::{self, FileError};
use pvc_model::primary::Floating;

/// By default it is kept in memory, for simulated hosts. Clones share it.
#[derive(Clone, Debug)]
pub struct Record(Place);

#[derive(Clone, Debug)]
enum Place {
    File(PathBuf),
    Memory(Arc<Mutex<Option<Floating>>>),
}

impl Default for Record {
    fn default() -> Self {
        Record(Place::Memory(Arc::default()))
    }
}

impl Record {
    pub fn at(file: &Path) -> Self {
        Record(Place::File(file.to_owned()))
    }

    /// The address that an earlier daemon may have left. A record that can't be parsed counts as empty: no daemon that
    /// uses this format has written it.
    pub fn read(&self) -> Result<Option<Floating>, FileError> {
        let file = match &self.0 {
            Place::File(file) => file,
            Place::Memory(kept) => return Ok(kept.lock().clone()),
        };
        let text = durable_file::read_text_if_there(file)?.unwrap_or_default();
        let parsed = text.trim().split_once(' ').and_then(|(address, device)| {
            Some(Floating { address: address.parse().ok()?, device: device.parse().ok()? })
        });
        Ok(parsed)
    }

    pub fn write(&self, floating: &Floating) -> Result<(), FileError> {
        let line = format!("{} {}\n", floating.address, floating.device);
        match &self.0 {
            Place::File(file) => {
                // The guard's service creates it, if it runs. If this fails, the write says why.
                drop(file.parent().map(std::fs::create_dir_all));
                durable_file::write(file, line.as_bytes(), 0o644)
            }
            Place::Memory(kept) => {
                *kept.lock() = Some(floating.clone());
                Ok(())
            }
        }
    }

    pub fn clear(&self) -> Result<(), FileError> {
        match &self.0 {
            Place::File(file) => durable_file::remove(file),
            Place::Memory(kept) => {
                *kept.lock() = None;
                Ok(())
            }
        }
    }
}
