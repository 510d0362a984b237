//! Disks and CDs that a request adds to a VM, changes, or removes from it.

use pvc_model::{Name, Rejection, RejectionKind};

use crate::v1;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct DiskChanges {
    add: Vec<v1::Disk>,
    change: Vec<v1::DiskChange>,
    remove: Vec<String>,
    eject: Vec<String>,
    eject_all: bool,
}

impl DiskChanges {
    pub fn of(wire: &v1::UpdateVmRequest) -> Self {
        DiskChanges {
            add: wire.add_disks.clone(),
            change: wire.change_disks.clone(),
            remove: wire.remove_disks.clone(),
            eject: wire.eject_cds.clone(),
            eject_all: wire.eject_all_cds,
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == DiskChanges::default()
    }

    /// Removals come first, so that one request can exchange a CD. The new disks are not checked yet.
    pub fn put_into(&self, vm: &Name, disks: &mut Vec<v1::Disk>) -> Result<(), Rejection> {
        let missing = |what: String| {
            let detail = format!("it has no {what}");
            Rejection::new(RejectionKind::NotFound, "disk-must-exist", format!("vm/{vm}"), detail)
                .help(format!("pvc vm disk list {vm}"))
        };
        for change in &self.change {
            let disk = disks.iter_mut().find(|disk| disk.volume == change.volume);
            let disk = disk.ok_or_else(|| missing(format!("disk {}", change.volume)))?;
            if change.bus != i32::from(v1::DiskBus::Unspecified) {
                disk.bus = change.bus;
            }
        }
        let mut remove = |what: String, is_meant: &dyn Fn(&v1::Disk) -> bool| {
            if disks.extract_if(.., |disk| is_meant(disk)).count() > 0 { Ok(()) } else { Err(missing(what)) }
        };
        for volume in &self.remove {
            remove(format!("disk {volume}"), &|disk| !disk.cdrom && disk.volume == *volume)?;
        }
        for image in &self.eject {
            remove(format!("CD {image}"), &|disk| disk.cdrom && disk.volume == *image)?;
        }
        if self.eject_all {
            remove("CD".to_owned(), &|disk| disk.cdrom)?;
        }
        disks.extend(self.add.iter().cloned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(volume: &str) -> v1::Disk {
        v1::Disk { volume: volume.to_owned(), cdrom: volume.starts_with("cd"), ..v1::Disk::default() }
    }

    fn after(changes: DiskChanges) -> Result<Vec<String>, String> {
        let mut disks = ["root", "cd1", "data", "cd2"].map(disk).to_vec();
        changes.put_into(&"a".parse().expect("a name"), &mut disks).map_err(|refusal| refusal.detail)?;
        Ok(disks.into_iter().map(|disk| disk.volume).collect())
    }

    #[test]
    fn disks_and_cds_are_removed_by_their_kind_before_others_are_added() {
        let (none, one) = (DiskChanges::default, |name: &str| vec![name.to_owned()]);
        let exchange = DiskChanges { add: vec![disk("cd1")], eject_all: true, remove: one("data"), ..none() };
        assert_eq!(after(exchange).expect("changed"), ["root", "cd1"]);
        assert_eq!(
            after(DiskChanges { eject: one("cd1"), ..none() }).expect("changed"),
            ["root", "data", "cd2"]
        );
        assert_eq!(after(DiskChanges { remove: one("cd1"), ..none() }), Err("it has no disk cd1".to_owned()));
        assert_eq!(after(DiskChanges { eject: one("data"), ..none() }), Err("it has no CD data".to_owned()));
    }
}
