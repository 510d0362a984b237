//! The backup of a Python PVC.

use std::collections::BTreeMap;

use proptest::prelude::*;
use pvc_import::python::{self, Part};
use pvc_model::command::{NetworkCommand, VmAdoption};
use pvc_model::network::{Managed, NetworkKind};
use pvc_model::{Command, Rejection, World};
use pvc_proto::v1::ImportClusterRequest;

use crate::source::{Source, seeded};

const SHOP: &str = "/domains/7c2e0b14-90aa-4c55-8e01-000000000001";

#[derive(Clone)]
pub struct Backup(pub BTreeMap<String, String>, pub ImportClusterRequest);

impl Backup {
    pub fn example() -> Backup {
        Backup(
            serde_json::from_str(include_str!("python-pvc.json")).unwrap(),
            ImportClusterRequest::default(),
        )
    }

    pub fn set(mut self, path: &str, text: &str) -> Backup {
        self.0.insert(path.to_owned(), text.to_owned());
        self
    }

    pub fn with(mut self, change: impl FnOnce(&mut ImportClusterRequest)) -> Backup {
        change(&mut self.1);
        self
    }

    fn edit_xml(self, old: &str, new: &str) -> Backup {
        let (path, xml) = self
            .0
            .get_key_value(&format!("{SHOP}/xml"))
            .map(|(path, xml)| (path.clone(), xml.replace(old, new)))
            .unwrap();
        self.set(&path, &xml)
    }

    fn try_plan(&self) -> Result<Vec<Part>, Rejection> {
        let backup = python::compact(&serde_json::to_vec(&self.0).unwrap())?;
        python::plan(&ImportClusterRequest { backup, ..self.1.clone() }, &World::default())
    }

    pub fn part(&self, subject: &str) -> Part {
        self.try_plan().unwrap().into_iter().find(|part| part.subject == subject).unwrap()
    }

    fn subjects(&self) -> Vec<String> {
        self.try_plan()
            .unwrap()
            .into_iter()
            .filter(|part| part.command.is_some())
            .map(|part| part.subject)
            .collect()
    }

    fn vm(&self, subject: &str) -> VmAdoption {
        let Some(Command::AdoptVm(vm)) = self.part(subject).command else {
            panic!("{:?}", self.part(subject))
        };
        *vm
    }

    pub fn network(&self, subject: &str) -> Managed {
        let part = self.part(subject);
        assert_eq!(part.report.obstacles, []);
        let Some(Command::Network(command)) = part.command else { panic!("{part:?}") };
        let NetworkCommand::CreateNetwork { spec, .. } = *command else { panic!() };
        let NetworkKind::Managed(managed) = spec.kind else { panic!() };
        managed
    }

    #[track_caller]
    pub fn is_refused(&self, cause: &str) {
        let refusals = self.try_plan().map_or_else(
            |refusal| vec![refusal],
            |parts| parts.into_iter().flat_map(|part| part.report.obstacles).collect(),
        );
        assert!(refusals.iter().any(|it| it.detail.contains(cause)), "{cause}: {refusals:?}");
    }
}

#[test]
fn a_vm_keeps_its_identities_and_settings() {
    let VmAdoption { uid, spec, images, disabled, .. } = Backup::example().vm("vm/shop-1");
    assert!(SHOP.ends_with(&uid.to_string()) && !disabled);
    assert_eq!(
        Vec::from_iter(images.iter().map(|it| (it.volume.as_str(), &*it.image))),
        [("shop-1-root", "Shop_1_sda"), ("shop-1-disk2", "Shop_1_sdb")]
    );
    assert_eq!(
        Vec::from_iter(spec.disks.iter().map(|disk| &*disk.serial)),
        ["drive-scsi0-0-0-0", "drive-scsi0-0-0-1"]
    );
    let nic = &spec.nics[0];
    assert_eq!(
        (nic.pci_address.unwrap().slot, nic.attachment.bridge().as_str(), nic.spoof_check),
        (2, "vmbr1001", false)
    );
    assert_eq!(
        Vec::from_iter(spec.tags.iter().chain(&spec.node_limit).map(|it| it.as_str())),
        ["autobackup", "team-shop", "hv1", "hv7"]
    );
    assert_eq!((spec.migration_max_downtime_ms, &*spec.notes["profile"]), (250, "debian-small"));
    assert!(Backup::example().vm("vm/wiki").disabled);
}

#[test]
fn a_choice_brings_its_networks_and_a_mirror_keeps_its_disks() {
    let all = Backup::example();
    assert_eq!(all.subjects(), ["network/1001", "network/1002", "vm/shop-1", "vm/wiki", "volume/spare-disk"]);
    let one = all.with(|request| request.vms = vec!["shop_1".into()]);
    assert_eq!(one.subjects(), ["network/1001", "vm/shop-1"]);
    assert!(one.part("network/1001").report.advice[0].contains("wiki"));
    let mapped = one.with(|it| {
        (it.networks, it.names) =
            ([("shop_lan".into(), "bridge=br0".into())].into(), [("Shop_1".into(), "a".into())].into())
    });
    assert_eq!(
        (mapped.subjects(), mapped.vm("vm/a").spec.nics[0].attachment.bridge()),
        (vec!["vm/a".into()], "br0".into())
    );
}

#[test]
fn guests_keep_their_addresses() {
    let lease = |backup: Backup, mac: &str, address: &str, expiry: &str| {
        let path = format!("/networks/1001/dhcp4_leases/52:54:00:00:00:{mac}");
        backup
            .set(&path, "")
            .set(&format!("{path}/ipaddr"), address)
            .set(&format!("{path}/expiry"), expiry)
            .set(&format!("{path}/hostname"), "shop_1")
    };
    // Reserved for another one, expired, outside the subnet, and of a container in a guest.
    let leases = [
        ("a1", "10.61.0.20", "9999"),
        ("a2", "10.61.0.150", "1"),
        ("a3", "10.9.0.1", "9999"),
        ("a4", "10.61.0.151", "1001"),
    ];
    let backup = leases
        .into_iter()
        .fold(Backup::example(), |backup, (mac, address, expiry)| lease(backup, mac, address, expiry));
    let network = backup.set("/networks/1001/dhcp4_start", "10.61.0.1").network("network/1001");
    let reserved = network.reservations.iter().map(|it| format!("{} {}", it.hostname, it.ipv4.unwrap()));
    assert_eq!(Vec::from_iter(reserved), ["shop-1 10.61.0.142", "shop-1-2 10.61.0.151", "wiki 10.61.0.20"]);
    assert_eq!(network.ipv4.unwrap().dhcp.unwrap().first.to_string(), "10.61.0.2");
    let second = Backup::example().network("network/1002");
    assert_eq!(
        (&*second.domain, second.ipv6.unwrap().dhcp.unwrap().first.to_string()),
        ("six.shop.test", "fd00:61::2".into())
    );
}

#[test]
fn refusals_name_the_cause() {
    let example = Backup::example;
    example().set("/schema/version", "16").is_refused("schema 16");
    example().set(&format!("{SHOP}/xml"), "<domain>").is_refused("not complete");
    example().set("/ceph/snapshots/vms/Shop_1_sda/before-upgrade", "").is_refused("both be");
    example().edit_xml("vms/Shop_1_sdb", "vms/wiki_sda").is_refused("is a disk of Shop_1 too");
    example().edit_xml("vms/", "vms_ssd/").is_refused("vms_ssd");
    example().edit_xml("'rbd'", "'iscsi'").is_refused("outside Ceph");
    example().edit_xml("vmbr1001", "vmbr7").is_refused("not mapped");
    example().with(|request| request.vms = vec!["standby".into()]).is_refused("mirror");
    example().with(|request| request.vms = vec!["shpo".into()]).is_refused("no VM");
    example().with(|request| request.pools = [("wms".into(), "a".into())].into()).is_refused("no pool");
    assert_eq!(
        example()
            .with(|it| it.names = [("wiki".into(), "w".repeat(63))].into())
            .part(&format!("vm/{}", "w".repeat(63)))
            .report
            .obstacles,
        []
    );
    // The disks of a VM that can't be read are not taken for spare ones.
    assert!(
        example().set(&format!("{SHOP}/xml"), "").subjects().iter().all(|subject| !subject.contains("shop"))
    );
    let export = r#"{"type": "incremental", "incremental_parent": "a", "vm_detail": {}}"#;
    assert!(Source::new("snapshot.json", export).try_plan().unwrap_err().help.contains("rbd import-diff"));
    assert!(python::compact(export.as_bytes()).unwrap_err().help.contains("rbd import-diff"));
}

#[test]
fn encodings_give_the_same_request_and_it_has_no_password() {
    let text = include_str!("python-pvc.json");
    let compact = python::compact(text.as_bytes()).unwrap();
    let wide: Vec<u8> =
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
    for other in [&wide, &compact, &text.replace("not-for-output", "other").into_bytes()] {
        assert_eq!(python::compact(other).unwrap(), compact);
    }
    let plan =
        python::plan(&ImportClusterRequest { backup: text.into(), ..Default::default() }, &World::default())
            .unwrap();
    assert!(format!("{plan:?}").contains("hv1-lom") && !format!("{plan:?}").contains("not-for-output"));
    assert_eq!(python::compact(&text.as_bytes()[..900]).unwrap_err().detail, "it is not complete");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..seeded() })]

    #[test]
    fn any_damage_gives_a_plan_or_a_refusal(
        key: prop::sample::Index, at: prop::sample::Index, cut in 0..30_usize, in_path: bool,
        damage in "\\PC{0,4}|[0-9]{1,21}|[,.:/\"<>{}_-]{1,3}|[a-z_]{60,70}",
    ) {
        let mut backup = Backup::example();
        let mut path = backup.0.keys().nth(key.index(backup.0.len())).unwrap().clone();
        let mut text = backup.0.remove(&path).unwrap();
        let damaged = if in_path { &mut path } else { &mut text };
        let at = at.index(damaged.len() + 1);
        damaged.replace_range(at..(at + cut).min(damaged.len()), &damage);
        for part in backup.set(&path, &text).try_plan().unwrap_or_default() {
            prop_assert!(!part.report.settings.is_empty() || !part.report.obstacles.is_empty(), "{}", part.subject);
        }
    }
}
