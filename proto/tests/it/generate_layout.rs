//! Generates layouts, and changes of the hosts' networks.

use std::net::IpAddr;

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use pvc_model::layout::{BondMode, ChangeStep, ChangeWork, Layout, Link, NetworkChange, NodeTurn, Segment};

use crate::generate::{name, names, one_of, text, time};

pub fn layout() -> BoxedStrategy<Layout> {
    let mtu = || option::of(1..=u32::MAX);
    let link =
        (text(), vec(text(), 0..3), option::of(one_of(&[BondMode::ActiveBackup, BondMode::Lacp])), mtu())
            .prop_map(|(name, ports, mode, mtu)| Link { name, ports, mode, mtu });
    let others = any::<(IpAddr, Option<IpAddr>, bool)>();
    let network = (
        "[a-z]{0,9}",
        text(),
        option::of(1..=4094u16),
        mtu(),
        others,
        btree_map(name(), any::<IpAddr>(), 0..3),
    )
        .prop_map(|(name, link, vlan, mtu, (subnet, gateway, bridge), addresses)| Segment {
            name,
            link,
            vlan,
            subnet: subnet.into(),
            gateway,
            mtu,
            bridge,
            addresses,
        });
    (vec(link, 0..3), vec(network, 0..3), text())
        .prop_map(|(links, networks, bridged_link)| Layout { links, networks, bridged_link })
        .boxed()
}

pub fn network_change() -> BoxedStrategy<NetworkChange> {
    use ChangeStep::{Emptying, Keeping, Returning, Settling, Switching, Trying, Yielding};
    let work = prop_oneof![
        (layout(), any::<bool>()).prop_map(|(layout, for_all)| ChangeWork::Layout { layout, for_all }),
        btree_map(name(), any::<IpAddr>(), 0..3).prop_map(ChangeWork::Addresses),
    ];
    let step = one_of(&[Emptying, Yielding, Trying, Keeping, Switching, Settling, Returning]);
    let turn = (name(), step, any::<bool>(), option::of(layout()))
        .prop_map(|(node, step, emptied, layout)| NodeTurn { node, step, emptied, layout });
    (name(), work, names(), option::of(turn), time(), text())
        .prop_map(|(task, work, waiting, turn, since, failure)| NetworkChange {
            task,
            work,
            waiting,
            turn,
            since,
            failure,
        })
        .boxed()
}
