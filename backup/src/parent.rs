//! Finds the earlier backup from which a disk takes its unchanged chunks.
//!
//! What must never happen here: a parent is chosen that lacks a chunk, or has another content than its mark names.

use jiff::{SignedDuration, Timestamp};
use pvc_proto::internal::v1::{self as wire, DiskOrigin};
use rustic_core::Id;

use crate::catalog::{Catalog, Mark};
use crate::index::Index;
use crate::tree::{Parts, Tree};
use crate::walk::Walk;
use crate::{Error, Result};

/// After this time, all chunks are read again, so that a defect of the tracking is found.
const AUDIT_AFTER: SignedDuration = SignedDuration::from_hours(30 * 24);

pub struct Parent {
    pub mark: Mark,
    pub parts: Parts,
    pub is_audit: bool,
}

impl Parent {
    pub fn message(parent: &Option<Parent>) -> wire::Parent {
        let message = |it: &Parent| wire::Parent {
            mark: it.mark.name.clone(),
            size_bytes: it.parts.size,
            is_audit: it.is_audit,
        };
        parent.as_ref().map(message).unwrap_or_default()
    }
}

/// One for each origin. `now`: the time of the new backup.
pub fn find(
    catalog: &Catalog,
    index: &Index,
    origins: &[DiskOrigin],
    now: Timestamp,
) -> Result<Vec<Option<Parent>>> {
    let mut walk = Walk::new(index);
    let mut open = |root: Id, disk: usize, size: u64| {
        let folder = Tree::read(index, root)?.disk(disk)?;
        (walk.size(folder)? == Some(size)).then(|| Parts::read(index, folder, size)).transpose()
    };
    let mut parents = Vec::new();
    for origin in origins {
        let is_base = |mark: &Mark| mark.volume_uid == origin.volume_uid && origin.bases.contains(&mark.name);
        let newest = catalog.mentioning(&origin.volume_uid).into_iter().find_map(|entry| {
            let disks = &entry.backup.disks;
            let mut marks =
                (0..disks.len()).filter_map(|disk| Some((disk, Mark::of(&entry.snapshot, disk)?)));
            let (disk, mark) = marks.find(|(_, mark)| is_base(mark))?;
            Some((mark, open(entry.snapshot.tree, disk, disks[disk].size_bytes)))
        });
        parents.push(match newest {
            None | Some((_, Ok(None) | Err(Error::Damaged(_) | Error::Denied(_)))) => None,
            Some((mark, parts)) => {
                let is_audit = now.duration_since(mark.read_all).abs() >= AUDIT_AFTER;
                parts?.map(|parts| Parent { mark, parts, is_audit })
            }
        });
    }
    Ok(parents)
}
