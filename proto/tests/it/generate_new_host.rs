//! Generates any new host and any enrollment that the model can hold.

use std::net::Ipv4Addr;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use pvc_model::NewHost;
use pvc_model::enrollment::{Enrollment, Hardware, HostDisk, InstallOrder, NewHostState};
use pvc_model::mac::Mac;

use crate::generate::{meta, name, one_of, text, time};

fn address() -> impl Strategy<Value = Ipv4Addr> {
    any::<u32>().prop_map(Ipv4Addr::from)
}

fn disk() -> impl Strategy<Value = HostDisk> {
    ([text(), text(), text()], any::<u64>(), any::<bool>()).prop_map(
        |([name, model, serial], size_bytes, used)| HostDisk { serial, name, size_bytes, model, used },
    )
}

prop_compose! {
    fn hardware()(
        [model, serial, system_uuid] in [text(), text(), text()],
        mac in any::<[u8; 6]>(),
        address in address(),
        cpus in any::<u32>(),
        memory_mib in any::<u64>(),
        disks in vec(disk(), 0..3),
    ) -> Hardware {
        let mac = Mac([mac[0] & !1, mac[1], mac[2], mac[3], mac[4], mac[5]]);
        Hardware { model, serial, system_uuid, mac, address, cpus, memory_mib, disks }
    }
}

prop_compose! {
    fn order()(
        node in "[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?",
        disk in option::of("[a-z][a-z0-9]{1,8}(,[A-Z0-9]{1,20})?"),
        wipe in any::<bool>(),
        address in option::of(address()),
        accepted_by in text(),
    ) -> InstallOrder {
        InstallOrder { node: node.parse().unwrap(), disk, wipe, address, accepted_by }
    }
}

prop_compose! {
    pub fn new_host()(
        meta in meta(),
        state in one_of(&[
            NewHostState::Waiting, NewHostState::Expected, NewHostState::Installing, NewHostState::Installed,
            NewHostState::Failed,
        ]),
        hardware in option::of(hardware()),
        order in option::of(order()),
        [problem, key_hash] in [text(), text()],
    ) -> NewHost {
        NewHost { meta, state, hardware, order, problem, key_hash }
    }
}

prop_compose! {
    pub fn enrollment()(
        until in time(),
        first in address(),
        last in address(),
        node in option::of(name()),
    ) -> Enrollment {
        Enrollment { until, first, last, node }
    }
}
