//! Why a node's BMC gets no order from a fence, and its readings prove nothing: it may switch another server.

use crate::bmc::{self, Wiring};
use crate::command::bmc_wiring;
use crate::name::Name;
use crate::node::Node;
use crate::world::World;

/// The kind of the fault that records [`Distrust::Contradicted`]. It stands until the BMC is set again or cleared.
pub const BMC_CONTRADICTED: &str = "bmc-contradicted";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Distrust {
    #[error(
        "its BMC has reported the power as off while the host still answered, so it may belong to another server"
    )]
    Contradicted,
    #[error("its BMC has the identity of another host")]
    OtherHost,
    #[error(
        "its BMC may belong to node {0}, which has the same system UUID; check its cable, and set it with --trust-wiring"
    )]
    SharedUuid(Name),
}

/// None: the node has no BMC, or nothing speaks against it.
pub fn distrust(world: &World, node: &Node) -> Option<Distrust> {
    let bmc = node.spec.bmc.as_ref()?;
    if contradiction(world, &node.meta.name).is_some() {
        return Some(Distrust::Contradicted);
    }
    if bmc_wiring(world, node, bmc, &bmc.identity) == Wiring::Wrong {
        return Some(Distrust::OtherHost);
    }
    let mut others = world.nodes.values().filter(|other| other.meta.name != node.meta.name);
    let twin = others
        .find(|other| bmc::wiring(&bmc.identity, &other.status.facts.system_uuid) == Wiring::Verified)?;
    (!bmc.trusted).then(|| Distrust::SharedUuid(twin.meta.name.clone()))
}

/// Whether the identities of the node and its BMC show that they belong together.
pub fn has_verified_bmc(world: &World, node: &Node) -> bool {
    node.spec.bmc.as_ref().is_some_and(|bmc| bmc_wiring(world, node, bmc, &bmc.identity) == Wiring::Verified)
}

/// The name of the node's fault of that kind, if it stands.
pub(crate) fn contradiction<'w>(world: &'w World, node: &Name) -> Option<&'w Name> {
    let subject = format!("node/{node}");
    let names = world.faults.values().filter(|fault| fault.subject == subject);
    names.map(|fault| &fault.meta.name).find(|name| name.as_str().starts_with(BMC_CONTRADICTED))
}
