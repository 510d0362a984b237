//! The networks, pools and disks of an import. Those of a whole site are in a file, of which each VM takes what it has.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pvc_import::{Names, Survey};
use pvc_proto::spec_file::located::without_advice;
use pvc_proto::v1::{DiskBus, ImportVmRequest};
use serde::Deserialize;

use crate::args::vm_copy::Import;
use crate::commands::cluster_import::pairs;
use crate::failure::Failure;
use crate::input;
use crate::spec::flags;

type Pairs = BTreeMap<String, String>;
/// By the disks' names in the plan.
pub type Disks = BTreeMap<String, DiskSource>;

#[derive(Clone, Deserialize)]
#[serde(from = "String")]
pub enum DiskSource {
    File(PathBuf),
    /// "POOL/IMAGE".
    Rbd(String),
}

impl From<String> for DiskSource {
    fn from(text: String) -> Self {
        match text.strip_prefix("rbd:") {
            Some(image) => DiskSource::Rbd(image.to_owned()),
            None => DiskSource::File(input::in_home(&text)),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MapFile {
    /// None drops the NIC.
    networks: BTreeMap<String, Option<String>>,
    pools: Pairs,
    pool: String,
    bus: Option<String>,
    /// By the source's path or the name of its file.
    disks: BTreeMap<String, Disks>,
}

/// From the source's names to ours.
#[derive(Default)]
struct Mapping {
    /// A VM need not have these.
    of_site: Pairs,
    /// The cluster refuses one that the VM does not have, because it is probably mistyped.
    of_vm: Pairs,
}

pub struct Map {
    networks: Mapping,
    pools: Mapping,
    pool: String,
    bus: DiskBus,
    buses: Pairs,
    disks_by_source: BTreeMap<String, Disks>,
    disks: Disks,
}

impl MapFile {
    fn read(path: &Path) -> Result<Self, Failure> {
        let mut options = serde_saphyr::Options::default();
        options.with_snippet = false;
        let mut file: MapFile =
            serde_saphyr::from_str_with_options(&input::file(path)?, options).map_err(|error| {
                Failure::usage(path.display().to_string(), without_advice(&error.to_string()))
                    .rule("map-must-fit")
            })?;
        let directory = path.parent().unwrap_or(Path::new(""));
        for disk in file.disks.values_mut().flat_map(Disks::values_mut) {
            if let DiskSource::File(path) = disk {
                *path = directory.join(&path);
            }
        }
        Ok(file)
    }
}

impl Mapping {
    /// Options go before the file.
    fn new(mut of_site: Pairs, options: Pairs, is_one_vm: bool) -> Self {
        of_site.retain(|old, _| options.keys().all(|other| other.to_lowercase() != old.to_lowercase()));
        if is_one_vm {
            return Mapping { of_site, of_vm: options };
        }
        of_site.extend(options);
        Mapping { of_site, of_vm: Pairs::new() }
    }

    /// An empty mapping would mean the default pool, or an OVF without NICs. So without a fallback, one that does not fit
    /// at all stays whole, and the cluster names what it lacks.
    fn of(&self, names: &Names, has_fallback: bool) -> Pairs {
        let fits = |old: &String| names.contains(old);
        let is_needed = !names.is_empty() && !has_fallback && self.of_vm.is_empty();
        let stays_whole = is_needed && !self.of_site.keys().any(fits);
        let of_site = self.of_site.iter().filter(|(old, _)| stays_whole || fits(old));
        of_site.chain(&self.of_vm).map(|(old, new)| (old.clone(), new.clone())).collect()
    }
}

impl Map {
    pub fn of(import: &Import) -> Result<Self, Failure> {
        let mut file = import.map.as_deref().map(MapFile::read).transpose()?.unwrap_or_default();
        let mut pools = Pairs::new();
        for pool in &import.pools {
            match pool.rsplit_once('=') {
                Some((old, new)) => drop(pools.insert(old.to_owned(), new.to_owned())),
                None => file.pool.clone_from(pool),
            }
        }
        let mut buses = Pairs::new();
        for bus in &import.buses {
            match bus.rsplit_once('=') {
                Some((disk, bus)) => drop(buses.insert(disk.to_owned(), bus.to_owned())),
                None => file.bus = Some(bus.clone()),
            }
        }
        let bus = file
            .bus
            .as_deref()
            .map(flags::bus)
            .transpose()
            .map_err(|detail| Failure::usage("--bus", detail))?;
        let mut disks = Disks::new();
        for option in &import.disks {
            let refuse = |detail| Failure::usage(format!("--disk {option}"), detail);
            let pair = option.split_once('=').filter(|(disk, path)| !disk.is_empty() && !path.is_empty());
            let Some((disk, path)) = pair else { return Err(refuse("it must be DISK=PATH")) };
            if disks.insert(disk.to_lowercase(), path.to_owned().into()).is_some() {
                return Err(refuse("that disk is given twice"));
            }
        }
        let is_one_vm = import.sources.len() == 1;
        let networks = file.networks.into_iter().map(|(old, new)| (old, new.unwrap_or_default())).collect();
        Ok(Map {
            networks: Mapping::new(networks, pairs("--network", &import.networks)?, is_one_vm),
            pools: Mapping::new(file.pools, pools, is_one_vm),
            pool: file.pool,
            bus: bus.unwrap_or_default(),
            buses,
            disks_by_source: file.disks,
            disks,
        })
    }

    pub fn disks(&self, source: &Path) -> Disks {
        let names = [Some(source.as_os_str()), source.file_name()];
        let listed = names.into_iter().find_map(|name| self.disks_by_source.get(name?.to_str()?));
        let all = listed.into_iter().flatten().chain(&self.disks);
        all.map(|(disk, path)| (disk.to_lowercase(), path.clone())).collect()
    }

    /// Two sources may have one file name, and so one entry.
    pub fn refuse_shared_disks(&self, sources: &[PathBuf]) -> Result<(), Failure> {
        let mut owners = BTreeMap::new();
        for source in sources {
            for disk in self.disks(source).into_values() {
                let place = match disk {
                    DiskSource::File(path) => path.display().to_string(),
                    DiskSource::Rbd(image) => format!("rbd:{image}"),
                };
                let first = *owners.entry(place.clone()).or_insert(source);
                if first != source && pvc_import::ending(&place) != "iso" {
                    let detail =
                        format!("it gives {place} to both {} and {}", first.display(), source.display());
                    return Err(Failure::usage("--map", detail).help("name each source there by its path"));
                }
            }
        }
        Ok(())
    }

    pub fn has_mappings(&self) -> bool {
        !self.networks.of_site.is_empty() || !self.pools.of_site.is_empty()
    }

    pub fn apply(&self, request: &mut ImportVmRequest, survey: &Survey) {
        request.networks = self.networks.of(&survey.networks, !request.nics.is_empty());
        request.pools = self.pools.of(&survey.storages, !self.pool.is_empty());
        request.pool.clone_from(&self.pool);
        request.set_bus(self.bus);
        request.buses.clone_from(&self.buses);
    }
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::SmallFile;

    use super::*;

    fn pairs(names: &[&str]) -> Pairs {
        names.iter().map(|name| ((*name).to_owned(), "new".to_owned())).collect()
    }

    #[test]
    fn a_vm_takes_its_entries_of_a_site() {
        let descriptor = SmallFile { name: "1.conf".into(), data: b"scsi0: Fast:disk".to_vec() };
        let request = ImportVmRequest {
            descriptor_name: "1.conf".into(),
            contents: vec![descriptor],
            ..Default::default()
        };
        let storages = Survey::of(&request).storages;
        let of = |site, options, is_one_vm, has_fallback| {
            Mapping::new(pairs(site), pairs(options), is_one_vm).of(&storages, has_fallback)
        };
        assert_eq!(of(&["fast", "slow"], &[], true, false), pairs(&["fast"]));
        assert_eq!(of(&[], &["fast", "slow"], false, false), pairs(&["fast"]));
        assert_eq!(of(&["fast"], &["FAST", "typo"], true, false), pairs(&["FAST", "typo"]));
        assert_eq!(of(&["slow"], &[], true, true), pairs(&[]));
        assert_eq!(of(&["slow"], &[], true, false), pairs(&["slow"]), "not the default pool");
    }
}
