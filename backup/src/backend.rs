//! Gives rustic_core access to the files, so that it can open and initialize a repository.

use std::sync::Arc;

use bytes::Bytes;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::store::{self, CONFIG, Listed, Store};

pub struct Backend {
    pub store: Arc<Store>,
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
                .size(CONFIG)
                .map(|size| Vec::from_iter(size.map(|size| Listed { id: Id::default(), size }))),
            _ => self.store.sizes(kind.dirname()),
        };
        let sized = |file: Listed| (file.id, u32::try_from(file.size).unwrap_or(u32::MAX));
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
        found(&path, self.store.read_range(&path, offset.into(), length))
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        self.store.write(&path(kind, id), content.slice().concat().into()).map_err(rustic)
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.store.remove(&path(kind, id)).map_err(rustic)
    }
}
