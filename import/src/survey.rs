//! What a client learns from a descriptor by itself, to complete its request.

use std::collections::{BTreeMap, BTreeSet};

use pvc_proto::v1::ImportVmRequest;

use crate::files::{Files, Images, Role};

#[derive(Debug, Default)]
pub struct Survey {
    /// The files whose first bytes belong into the request's `contents`.
    pub heads: BTreeMap<String, Role>,
    pub networks: Names,
    pub storages: Names,
}

/// The names by which a request can map the VM's NICs, or its disks.
#[derive(Debug, Default)]
pub struct Names(BTreeSet<String>);

impl Names {
    fn of<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        Names(names.filter(|name| !name.is_empty()).map(str::to_lowercase).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.contains(&name.trim().to_lowercase())
    }
}

impl Survey {
    /// It is empty for an export, and for a descriptor that the cluster will refuse.
    pub fn of(request: &ImportVmRequest) -> Self {
        let images = Images::new();
        let Ok(files) = Files::of(request, &images) else { return Survey::default() };
        let Ok(machine) = crate::read(request, &files) else { return Survey::default() };
        let disks = machine.disks.iter().filter(|disk| !disk.settings.cdrom);
        Survey {
            heads: files.into_heads(),
            networks: Names::of(machine.nics.iter().flat_map(|nic| nic.names())),
            storages: Names::of(disks.flat_map(|disk| [disk.label.as_str(), &disk.storage])),
        }
    }
}
