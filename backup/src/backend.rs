//! Gives rustic_core access to the files.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::store::{self, CONFIG, Store};

pub struct Backend {
    store: Arc<Store>,
    /// While there is a journal, deletions are only noted in it.
    pub journal: Mutex<Option<Journal>>,
}

/// The paths of the files that rustic_core changes.
#[derive(Default)]
pub struct Journal {
    /// These are deleted at once.
    pub expendable: BTreeSet<String>,
    pub written: BTreeSet<String>,
    pub to_delete: BTreeSet<String>,
}

impl Backend {
    pub fn new(store: Arc<Store>) -> Self {
        Backend { store, journal: Mutex::default() }
    }
}

fn path(kind: FileType, id: &Id) -> String {
    if kind == FileType::Config { CONFIG.to_owned() } else { store::path(kind.dirname(), *id) }
}

fn rustic(error: impl ToString) -> Box<RusticError> {
    RusticError::new(ErrorKind::Backend, error.to_string())
}

fn found(path: &str, read: crate::Result<Option<Bytes>>) -> RusticResult<Bytes> {
    read.map_err(rustic)?.ok_or_else(|| rustic(format!("{path} is missing")))
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.store.location.clone()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let files = match kind {
            FileType::Config => self
                .store
                .read(CONFIG)
                .map(|config| Vec::from_iter(config.map(|bytes| (Id::default(), bytes.len() as u64)))),
            _ => self.store.list(kind.dirname()),
        };
        let sized = |(id, size)| (id, u32::try_from(size).unwrap_or(u32::MAX));
        Ok(files.map_err(rustic)?.into_iter().map(sized).collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let path = path(kind, id);
        found(&path, self.store.read(&path))
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let path = path(kind, id);
        found(&path, self.store.read_range(&path, offset, length))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        let path = path(kind, id);
        if let Some(journal) = self.journal.lock().as_mut() {
            journal.written.insert(path.clone());
        }
        self.store.write(&path, content.slice().concat().into()).map_err(rustic)
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        let path = path(kind, id);
        if let Some(journal) =
            self.journal.lock().as_mut().filter(|journal| !journal.expendable.contains(&path))
        {
            journal.to_delete.insert(path);
            return Ok(());
        }
        self.store.remove(&path).map_err(rustic)
    }
}
