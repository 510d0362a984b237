//! The descriptor of an exported VM: its spec as YAML. Comments at the top have what a spec can't say, so the file is also a spec.
//!
//! ```text
//! # uuid: 0b9909d7-3867-4956-a296-fd91f2589233
//! # machine type: pc-q35-7.2
//! # web1-root.raw: 10737418240 bytes, CRC-32 1c291ca3
//! vcpus: 2
//! ```
//! A file of their own could be missing in a half-copied directory. Exports of older releases lack some or all of them.
//!
//! In a backup, `# attached: data` names a volume that stays when the VM is removed. The lines `# cloud-init NIC: MAC` are
//! `Vm::seed_nics`. In an export, `# network 100: UID backend 10.0.0.0/24` says what a network's number has stood for.

use std::collections::{BTreeMap, BTreeSet};

use pvc_model::network::{Network, Vni};
use pvc_model::task::TaskFile;
use pvc_model::vm::Mac;
use pvc_model::{Name, Uid, Vm, World};
use pvc_proto::spec_file::schema::Mismatch;
use pvc_proto::{spec_file, v1};

const UUID: &str = "# uuid: ";
const MACHINE_TYPE: &str = "# machine type: ";
const ATTACHED: &str = "# attached: ";
const SEED_NIC: &str = "# cloud-init NIC: ";
const NETWORK: &str = "# network ";
const CHECKSUM: &str = " bytes, CRC-32 ";

#[derive(Debug, PartialEq)]
pub struct Descriptor {
    pub spec: v1::VmSpec,
    pub uid: Option<Uid>,
    pub machine_type: String,
    /// The files whose size is known. Their checksum may be empty.
    pub files: Vec<TaskFile>,
    /// The volumes that were not created with the VM.
    pub attached: BTreeSet<Name>,
    pub seed_nics: Vec<Mac>,
    pub networks: BTreeMap<Vni, SavedNetwork>,
}

/// In another cluster, its number may be that of another security zone.
#[derive(Clone, Debug, PartialEq)]
pub struct SavedNetwork {
    uid: Uid,
    /// Its description and its subnets.
    pub summary: String,
}

impl SavedNetwork {
    fn of(network: &Network) -> Self {
        let subnets = network.managed().into_iter().flat_map(|managed| managed.subnets());
        let subnets: String = subnets.map(|one| format!(" {}", one.subnet)).collect();
        SavedNetwork { uid: network.meta.uid, summary: format!("{}{subnets}", network.spec.description) }
    }

    pub fn of_vm(world: &World, vm: &Vm) -> BTreeMap<Vni, Self> {
        let networks =
            vm.spec.nics.iter().filter_map(|nic| world.networks.get(&nic.attachment.network()?.name()));
        networks.map(|network| (network.vni, SavedNetwork::of(network))).collect()
    }

    pub fn is(&self, here: &Network) -> bool {
        let here = SavedNetwork::of(here);
        here.uid == self.uid || here.summary == self.summary
    }

    fn read(line: &str) -> Option<(Vni, Self)> {
        let (vni, rest) = line.strip_prefix(NETWORK)?.split_once(": ")?;
        let (uid, summary) = rest.trim().split_once(' ')?;
        Some((vni.parse().ok()?, SavedNetwork { uid: uid.parse().ok()?, summary: summary.to_owned() }))
    }
}

impl Descriptor {
    /// Leaves out what belongs to this cluster, or to the time when the disks were created.
    pub fn of(vm: &Vm, files: Vec<TaskFile>) -> Self {
        let mut spec = v1::VmSpec { home: String::new(), node_limit: Vec::new(), ..(&vm.spec).into() };
        for disk in &mut spec.disks {
            let (image, image_snapshot, pool) = Default::default();
            *disk = v1::Disk { image, image_snapshot, pool, create_bytes: 0, ..disk.clone() };
        }
        let machine_type = vm.machine_type.clone();
        Descriptor {
            spec,
            uid: Some(vm.uid()),
            machine_type,
            files,
            attached: BTreeSet::new(),
            seed_nics: vm.seed_nics.clone(),
            networks: BTreeMap::new(),
        }
    }

    pub fn write(&self) -> Result<String, String> {
        let uid = self.uid.map(|uid| format!("{UUID}{uid}\n"));
        let machine =
            (!self.machine_type.is_empty()).then(|| format!("{MACHINE_TYPE}{}\n", self.machine_type));
        let files = self
            .files
            .iter()
            .map(|file| format!("# {}: {}{CHECKSUM}{}\n", file.name, file.size_bytes, file.crc32));
        let attached = self.attached.iter().map(|volume| format!("{ATTACHED}{volume}\n"));
        let nics = self.seed_nics.iter().map(|mac| format!("{SEED_NIC}{mac}\n"));
        let networks = self
            .networks
            .iter()
            .map(|(vni, saved)| format!("{NETWORK}{vni}: {} {}\n", saved.uid, saved.summary));
        let spec = spec_file::written::yaml(&self.spec).map_err(|error| error.to_string())?;
        Ok(uid
            .into_iter()
            .chain(machine)
            .chain(files)
            .chain(attached)
            .chain(nics)
            .chain(networks)
            .chain([spec])
            .collect())
    }

    pub fn read(text: &str) -> Result<Self, Mismatch> {
        let text = text.trim_start_matches('\u{feff}');
        let value = |start| text.lines().find_map(|line| line.strip_prefix(start)).map(str::trim);
        let file = |line: &str| {
            let (name, rest) = line.strip_prefix("# ")?.split_once(": ")?;
            let (bytes, crc32) = rest.split_once(CHECKSUM)?;
            let (name, crc32) = (name.to_owned(), crc32.trim().to_lowercase());
            Some(TaskFile { name, size_bytes: bytes.parse().ok()?, crc32, ..TaskFile::default() })
        };
        Ok(Descriptor {
            spec: spec_file::read(text)?,
            uid: value(UUID).and_then(|uid| uid.parse().ok()),
            machine_type: value(MACHINE_TYPE).unwrap_or_default().to_owned(),
            files: text.lines().filter_map(file).collect(),
            networks: text.lines().filter_map(SavedNetwork::read).collect(),
            seed_nics: text
                .lines()
                .filter_map(|line| line.strip_prefix(SEED_NIC)?.trim().parse().ok())
                .collect(),
            attached: text
                .lines()
                .filter_map(|line| line.strip_prefix(ATTACHED)?.trim().parse().ok())
                .collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Default::default() })]

        /// Users' text may look like the comments.
        #[test]
        fn what_is_written_is_read_again(
            lines in prop::collection::vec("# uuid: x|# attached: a|# a.raw: 5 bytes, CRC-32 00000000|[ -~]{0,20}", 0..4),
            size_bytes: u64, bits: u128, crlf: bool,
        ) {
            let meta = [("note".to_owned(), lines.join("\n").trim().to_owned())].into();
            let file = TaskFile { name: "b.raw".into(), size_bytes, crc32: "1c291ca3".into(), ..TaskFile::default() };
            let network = SavedNetwork { uid: Uid::from_random(bits), summary: "lan fd00::/64".to_owned() };
            let descriptor = Descriptor {
                spec: v1::VmSpec { vcpus: 1, memory_mib: 128, meta, ..Default::default() },
                uid: Some(Uid::from_random(bits)),
                machine_type: "pc-q35-7.2".to_owned(),
                files: vec![file],
                attached: ["b".parse().unwrap()].into(),
                seed_nics: vec!["52:54:00:00:00:02".parse().unwrap(), "52:54:00:00:00:01".parse().unwrap()],
                networks: [(Vni::new(100).unwrap(), network)].into(),
            };
            let text = descriptor.write().unwrap();
            let text = if crlf { format!("\u{feff}{}", text.replace('\n', "\r\n")) } else { text };
            prop_assert_eq!(Descriptor::read(&text).unwrap(), descriptor);
        }
    }
}
