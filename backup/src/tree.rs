//! The folders and files of a backup.

use std::ops::Range;

use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::{Deserialize, Serialize};

use crate::index::Index;
use crate::{Error, Result};

pub const CHUNK_BYTES: u64 = 1 << 20;
pub const PART_BYTES: u64 = 1 << 30;
/// The file in each part's folder.
pub const PART_FILE: &str = "data";
/// Always the same, so that an unchanged part has an unchanged tree.
const TIME: &str = "2000-01-01T00:00:00Z";
/// Go's file modes.
const FILE_MODE: u32 = 0o600;
const FOLDER_MODE: u32 = 1 << 31 | 0o700;

pub fn disk_folder(index: usize) -> String {
    format!("disk{index}")
}

#[derive(Serialize, Deserialize)]
pub struct Tree {
    pub nodes: Vec<Node>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    pub name: String,
    #[serde(rename = "type")]
    kind: String,
    mode: u32,
    mtime: String,
    atime: String,
    ctime: String,
    pub size: u64,
    /// Of a file.
    pub content: Option<Vec<Id>>,
    /// Of a folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subtree: Option<Id>,
}

impl Node {
    fn new(name: &str, kind: &str, mode: u32) -> Self {
        let [name, kind, mtime, atime, ctime] = [name, kind, TIME, TIME, TIME].map(str::to_owned);
        Node { name, kind, mode, mtime, atime, ctime, ..Node::default() }
    }

    pub fn file(name: &str, size: u64, content: Vec<Id>) -> Self {
        Node { size, content: Some(content), ..Node::new(name, "file", FILE_MODE) }
    }

    pub fn folder(name: &str, subtree: Id) -> Self {
        Node { subtree: Some(subtree), ..Node::new(name, "dir", FOLDER_MODE) }
    }
}

impl Tree {
    pub fn encode(mut nodes: Vec<Node>) -> Vec<u8> {
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        let mut json = serde_json::to_vec(&Tree { nodes }).expect("texts and numbers");
        json.push(b'\n');
        json
    }

    pub fn read(index: &Index, id: Id) -> Result<Self> {
        let json = index.read(BlobType::Tree, id)?;
        serde_json::from_slice(&json)
            .map_err(|error| Error::damaged(format!("tree {id} can't be parsed: {error}")))
    }

    /// Of the root of a backup: the tree of this disk's folder.
    pub fn disk(&self, index: usize) -> Result<Id> {
        let name = disk_folder(index);
        self.nodes.iter().find(|node| node.name == name).and_then(|node| node.subtree).ok_or_else(unfit)
    }
}

pub fn unfit() -> Error {
    Error::damaged("a disk does not have the size that its backup states")
}

/// The parts of a disk.
pub struct Parts {
    pub size: u64,
    pub trees: Vec<Id>,
}

impl Parts {
    pub fn read(index: &Index, folder: Id, size: u64) -> Result<Self> {
        let trees: Option<Vec<Id>> =
            Tree::read(index, folder)?.nodes.iter().map(|node| node.subtree).collect();
        let trees = trees.filter(|trees| trees.len() as u64 == size.div_ceil(PART_BYTES));
        Ok(Parts { size, trees: trees.ok_or_else(unfit)? })
    }

    pub fn range(&self, number: u64) -> Range<u64> {
        number * PART_BYTES..self.size.min((number + 1) * PART_BYTES)
    }

    pub fn chunks(&self, index: &Index, number: u64) -> Result<Vec<Id>> {
        let Range { start, end } = self.range(number);
        let file = Tree::read(index, self.trees[number as usize])?.nodes.pop();
        let content = file.filter(|file| file.size == end - start).and_then(|file| file.content);
        content.filter(|ids| ids.len() as u64 == (end - start).div_ceil(CHUNK_BYTES)).ok_or_else(unfit)
    }
}
