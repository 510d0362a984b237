//! Attaches a machine's NICs to this cluster's networks, and says what the guest notices.

use pvc_model::boot::BootKind;
use pvc_model::written::clip;
use pvc_proto::v1::{self, ImportVmRequest};

use super::boot::BootOrder;
use super::{Cluster, Mapping, Placed, noted};
use crate::advice;
use crate::machine::Nic;
use crate::report::quoted;

impl Placed {
    pub(super) fn add_nics(
        &mut self,
        nics: Vec<Nic>,
        are_optional: bool,
        request: &ImportVmRequest,
        cluster: &Cluster<'_>,
        order: &mut BootOrder,
    ) {
        let mut networks = Mapping::new(&request.networks);
        let mut given = request.nics.iter();
        for mut nic in nics {
            let saved = nic.settings.clone();
            match (networks.find(&nic.names()), given.next()) {
                (_, Some(given)) => nic.settings = overlaid(given.clone(), nic.settings),
                (Some(""), None) => {
                    self.report
                        .dropped(&nic.label, format_args!("its network {:?} is mapped to none", nic.network));
                    continue;
                }
                (Some(new), None) => attach(&mut nic.settings, new),
                (None, None) => {
                    let help =
                        format!("--network {}", quoted(&format!("{}=NETWORK", clip(&nic.network, 80))));
                    self.report.lost(&nic.label, format_args!("its network is not mapped: {help}"));
                    // NICs in the request take the place of all saved ones.
                    if request.nics.is_empty() && !(are_optional && request.networks.is_empty()) {
                        let detail = format!("the network {:?} of {} is not mapped", nic.network, nic.label);
                        self.report.obstacle(
                            "network-mapped",
                            detail,
                            format!("{help}; an empty value after the = drops the NIC"),
                        );
                    }
                    continue;
                }
            }
            order.add(nic.boot_place, BootKind::Network, self.spec.nics.len(), &nic.label);
            self.add_nic(nic, &saved, cluster);
        }
        self.spec.nics.extend(given.cloned());
        networks.refuse_unused("network", &mut self.report);
    }

    /// `saved`: its settings before those of the request.
    fn add_nic(&mut self, nic: Nic, saved: &v1::Nic, cluster: &Cluster<'_>) {
        let Nic { label, network, guest_name, has_other_model, mut settings, .. } = nic;
        let is_twice = self.spec.nics.iter().any(|other| other.mac == settings.mac);
        let user = settings
            .mac
            .parse()
            .ok()
            .and_then(|mac| self.other((cluster.mac_user)(mac)).or(is_twice.then(|| self.name.clone())));
        if let Some(user) = user {
            self.report
                .changed(&label, format_args!("a new MAC address, because vm/{user} has {}", settings.mac));
            settings.mac.clear();
        }
        let link = if settings.link_down { "down" } else { "" }.to_owned();
        let facts = [
            ("network", &settings.network),
            ("bridge", &settings.bridge),
            ("MAC", &settings.mac),
            ("PCI address", &settings.pci_address),
            ("link", &link),
        ];
        let detail = format!("{} of {network:?}", settings.model) + &noted(&facts);
        let is_windows = self.spec.os == "windows";
        let moves = saved.pci_address.is_empty() || settings.pci_address != saved.pci_address;
        let is_other = moves || is_windows && (has_other_model || settings.model != saved.model);
        if is_other {
            self.report.changed(&label, detail);
        } else {
            self.report.kept(&label, detail);
        }
        if saved.link_down && !settings.link_down {
            self.report.warn(&label, "its link was down, and is up; link=down in --nic keeps it down");
        }
        if settings.trusted {
            self.report
                .changed(&label, "the spoof check is off, because the guest's addresses are not known");
        }
        if is_other && is_windows {
            self.report.warn(&label, "Windows sees a new adapter, without its static address");
            self.report.advise(advice::WINDOWS_ADAPTERS);
        } else if is_other {
            self.report.warn(&label, "Linux gives it another name");
            if !settings.mac.is_empty() {
                self.report.advise(&advice::link_file(
                    &label,
                    &settings.mac,
                    guest_name.as_deref().unwrap_or("NAME"),
                ));
            }
        }
        self.spec.nics.push(settings);
    }
}

/// The spoof check would drop the packets of a guest with a static address.
fn attach(nic: &mut v1::Nic, new: &str) {
    match new.strip_prefix("bridge=") {
        Some(bridge) => bridge.clone_into(&mut nic.bridge),
        None => new.strip_prefix("network=").unwrap_or(new).clone_into(&mut nic.network),
    }
    nic.trusted = true;
}

/// The request's NIC, with what the saved one has where it says nothing.
fn overlaid(given: v1::Nic, saved: v1::Nic) -> v1::Nic {
    let or = |given: String, saved: String| if given.is_empty() { saved } else { given };
    v1::Nic {
        name: or(given.name, saved.name),
        mac: or(given.mac, saved.mac),
        model: or(given.model, saved.model),
        pci_address: or(given.pci_address, saved.pci_address),
        rate_in: given.rate_in.or(saved.rate_in),
        rate_out: given.rate_out.or(saved.rate_out),
        queues: if given.queues == 0 { saved.queues } else { given.queues },
        ..given
    }
}
