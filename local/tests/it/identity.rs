//! A VM stays the same machine: through hot-plug, restarts, renames, a rollback, export and import.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use pvc_proto::domain_xml::tree::{self, Element};

use crate::bench::{Bench, eventually};
use crate::writer::SOON;

#[tokio::test]
#[ignore = "it starts a VM six times"]
async fn a_vm_stays_the_same_machine() {
    let bench = &Bench::up(&[]).await;
    // A bridge for the conventional PCI device changes the numbers of the later buses.
    for machine in ["--machine pc", "--firmware uefi --tpm"] {
        let devices = "--disk same-root:64G --nic bridge=vmbr0,model=vmxnet3 --nic bridge=vmbr0";
        bench.typed(&format!("vm create same --vcpus 1 --memory 128M {devices} {machine} --start")).await;
        is_kept_by(bench, machine.contains("uefi")).await;
    }
    bench.down().await;
}

async fn is_kept_by(bench: &Bench, has_firmware: bool) {
    // In this order libvirt would deal other addresses at the next start.
    bench.typed("vm disk add same same-data:1M").await;
    eventually("the disk's address", SOON, async || stored(bench, "same", "/spec/disks/1/pciAddress").await)
        .await;
    bench.typed("vm network add same --bridge vmbr0 --model e1000").await;
    eventually("the NIC's address", SOON, async || stored(bench, "same", "/spec/nics/2/pciAddress").await)
        .await;
    let (first, mut generation) = seen(bench, "same").await;

    bench.typed("vm snapshot add same before").await;
    let uid = bench.field("storage volume info same-root", "/meta/uid").await;
    let snapshot =
        bench.state().join(&bench.name).join(format!("shared/{uid}@before.raw")).metadata().unwrap();
    assert!(snapshot.len() == 64 << 30 && snapshot.blocks() < 2048, "{snapshot:?}");
    bench.typed("vm stop same").await;
    bench.typed("vm disk remove same same-data").await;
    bench.typed("storage volume rename same-root same-system").await;
    bench.typed("vm rename same renamed").await;
    bench.typed("vm snapshot rollback renamed before --start").await;
    is_same(bench, &first, &mut generation).await;

    let directory = bench.home().join("renamed");
    bench.typed(&format!("vm export renamed {}", directory.display())).await;
    let uid = bench.field("vm info renamed", "/meta/uid").await;
    bench.typed("vm stop renamed").await;
    bench.typed("vm remove renamed").await;
    bench.typed(&format!("vm import {}", directory.display())).await;
    for kind in ["nvram", "tpm2"] {
        let stored = fs::read(bench.state().join(&bench.name).join(format!("shared/{uid}.{kind}"))).ok();
        assert!(
            stored.is_some() == has_firmware
                && stored == fs::read(directory.join(format!("renamed.{kind}"))).ok(),
            "{kind}"
        );
    }
    bench.typed("vm start renamed").await;
    is_same(bench, &first, &mut generation).await;
    bench.typed("vm stop renamed").await;
    bench.typed("vm remove renamed").await;
    fs::remove_dir_all(directory).unwrap();
}

async fn stored(bench: &Bench, vm: &str, pointer: &str) -> Option<()> {
    let vm: serde_json::Value =
        serde_json::from_str(&bench.pvc(&["-o", "json", "vm", "info", vm]).await).unwrap();
    vm.pointer(pointer)?.as_str().filter(|address| !address.is_empty()).map(drop)
}

async fn is_same(bench: &Bench, first: &[String], generation: &mut String) {
    let (now, new_generation) = seen(bench, "renamed").await;
    assert_eq!(now, first);
    assert_ne!(std::mem::replace(generation, new_generation), *generation);
}

/// The UUID and the PCI devices of the running guest, and its generation ID.
async fn seen(bench: &Bench, vm: &str) -> (Vec<String>, String) {
    let domain = tree::parse(&bench.typed(&format!("vm dump {vm}")).await).unwrap();
    let describe = |device: &Element| {
        let address = device.find("address").filter(|address| address.attribute("type") == Some("pci"))?;
        let serial = device.find("serial").map(Element::own_text);
        let mac = device.find("mac").and_then(|mac| mac.attribute("address"));
        let place = ["bus", "slot", "function"].map(|key| address.attribute(key));
        // A disk more is an empty root port more.
        let model = device.attribute("model");
        (model != Some("pcie-root-port"))
            .then(|| format!("{place:?} {} {model:?} {serial:?} {mac:?}", device.name()))
    };
    let mut devices: Vec<String> = domain.find("devices").unwrap().elements().filter_map(describe).collect();
    devices.sort();
    devices.push(domain.find("uuid").unwrap().own_text());
    (devices, domain.find("genid").unwrap().own_text())
}
