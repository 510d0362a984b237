//! Stores the blobs of a backup that the repository does not have yet.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::BlobType;

use crate::cipher::id_of;
use crate::index::Index;
use crate::packer::{Packer, Sealed};
use crate::{Error, Result};

/// The blobs that need not be stored again.
pub struct Known {
    index: Index,
    added: Mutex<HashSet<(bool, Id)>>,
}

impl Known {
    pub fn index(&self) -> &Index {
        &self.index
    }

    pub fn has(&self, kind: BlobType, id: Id) -> Result<bool> {
        let is_added = self.added.lock().contains(&(kind == BlobType::Tree, id));
        Ok(is_added || self.index.find(kind, id)?.is_some() && !self.is_damaged_tree(kind, id)?)
    }

    /// A verification meets a damaged tree at once, but names its pack only when it is that pack's turn. Trees are few.
    fn is_damaged_tree(&self, kind: BlobType, id: Id) -> Result<bool> {
        if kind != BlobType::Tree {
            return Ok(false);
        }
        match self.index.read(kind, id) {
            Err(Error::Damaged(_) | Error::Denied(_)) => Ok(true),
            read => read.map(|_| false),
        }
    }

    pub fn seal(&self, kind: BlobType, plain: &[u8]) -> Result<Prepared> {
        let id = id_of(plain);
        let is_new = !self.has(kind, id)? && self.added.lock().insert((kind == BlobType::Tree, id));
        Ok(Prepared { id, sealed: is_new.then(|| Sealed::new(&self.index.repository, kind, id, plain)) })
    }
}

pub struct Prepared {
    id: Id,
    /// None: it need not be stored.
    sealed: Option<Sealed>,
}

pub struct Blobs {
    known: Arc<Known>,
    pub packer: Packer,
    /// The chunk of zeroes for each length.
    zeroes: HashMap<u64, Id>,
}

impl Blobs {
    pub fn new(index: Index) -> Self {
        let packer = Packer::new(&index.repository);
        Blobs { known: Arc::new(Known { index, added: Mutex::default() }), packer, zeroes: HashMap::new() }
    }

    pub fn known(&self) -> Arc<Known> {
        self.known.clone()
    }

    pub fn index(&self) -> &Index {
        &self.known.index
    }

    pub fn pack(&mut self, Prepared { id, sealed }: Prepared) -> Result<Id> {
        sealed.map_or(Ok(()), |sealed| self.packer.add(sealed))?;
        Ok(id)
    }

    pub fn add(&mut self, kind: BlobType, plain: &[u8]) -> Result<Id> {
        self.pack(self.known.seal(kind, plain)?)
    }

    pub fn zeroes(&mut self, length: u64) -> Result<Id> {
        if let Some(id) = self.zeroes.get(&length) {
            return Ok(*id);
        }
        let id = self.add(BlobType::Data, &vec![0; length as usize])?;
        self.zeroes.insert(length, id);
        Ok(id)
    }
}
