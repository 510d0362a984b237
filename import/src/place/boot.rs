//! The source's boot order, by the positions that its devices get in the spec.

use pvc_model::boot::{BootDevice, BootKind};

use super::Placed;

struct Entry {
    place: usize,
    device: BootDevice,
    label: String,
}

#[derive(Default)]
pub(super) struct BootOrder(Vec<Entry>);

impl BootOrder {
    /// `index`: among the devices of its kind.
    pub fn add(&mut self, place: Option<usize>, kind: BootKind, index: usize, label: &str) {
        let device = BootDevice { kind, index };
        let entry = place.map(|place| Entry { place, device, label: label.to_owned() });
        // A position has at most three digits.
        self.0.extend(entry.filter(|_| index < u8::MAX.into()));
    }
}

impl Placed {
    pub(super) fn set_boot_order(&mut self, BootOrder(mut entries): BootOrder) {
        entries.sort_by_key(|entry| entry.place);
        if !entries.is_empty() {
            let labels: Vec<&str> = entries.iter().map(|entry| entry.label.as_str()).collect();
            self.report.kept("boot order", labels.join(", "));
        }
        let mut order: Vec<BootDevice> = entries.iter().map(|entry| entry.device).collect();
        if order.iter().all(|device| device.kind != BootKind::Disk) {
            order.push(BootKind::Disk.first());
        }
        let default = [BootKind::Disk.first(), BootKind::Cdrom.first()];
        if !default.starts_with(&order) {
            self.spec.boot_order = order.iter().map(ToString::to_string).collect();
        }
    }
}
