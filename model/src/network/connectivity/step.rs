//! The steps on a packet's path, and their texts for users.

use std::fmt;
use std::net::IpAddr;

use crate::name::Name;
use crate::network::acl::{Action, Direction};
use crate::network::{Network, Vni};

/// Sorted from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Allowed,
    /// It depends on something that the cluster does not know.
    Unknown,
    Blocked,
}

impl Verdict {
    /// The verdict of a whole path.
    pub fn of(steps: &[Step]) -> Verdict {
        steps.iter().map(|step| step.verdict).max().unwrap_or(Verdict::Unknown)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub verdict: Verdict,
    pub reason: Reason,
    /// The number and the description of the network that the step is about.
    pub network: Option<(Vni, Name)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    VmNotRunning(Name),
    LinkDown(Name),
    /// No address of a NIC is known.
    NoAddress,
    /// A loopback, link-local or multicast address.
    NotRoutable(IpAddr),
    SameNetwork,
    /// Neither end is in a managed network.
    Unmanaged,
    NoGateway,
    /// A port forward, which has a port, or an external IP changes the destination.
    Translated {
        address: IpAddr,
        port: Option<u16>,
    },
    /// The address belongs to port forwards, and none has this port.
    NoPortForward,
    NoRuleMatches(Direction),
    /// The first firewall rule that matches. A raw rule has no action, and may not match.
    Rule {
        direction: Direction,
        rule: Name,
        action: Option<Action>,
    },
    /// The destination is the gateway of the source's network.
    Gateway,
    ManagementNetwork,
    FromHost,
    ToHost,
    /// The destination's network has source NAT.
    NotAnnounced,
    LeavesCluster,
}

impl Step {
    pub(super) fn allowed(reason: Reason) -> Step {
        Step { verdict: Verdict::Allowed, reason, network: None }
    }

    pub(super) fn unknown(reason: Reason) -> Step {
        Step { verdict: Verdict::Unknown, reason, network: None }
    }

    pub(super) fn blocked(reason: Reason) -> Step {
        Step { verdict: Verdict::Blocked, reason, network: None }
    }

    pub(super) fn about(self, network: &Network) -> Step {
        Step { network: Some((network.vni, network.spec.description.clone())), ..self }
    }
}

/// Removes the steps that a blocked packet does not reach.
pub(super) fn until_blocked(mut steps: Vec<Step>) -> Vec<Step> {
    if let Some(index) = steps.iter().position(|step| step.verdict == Verdict::Blocked) {
        steps.truncate(index + 1);
    }
    steps
}

/// A sentence without a full stop.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let network = self.network.as_ref().map_or("", |(_, description)| description.as_str());
        let word = |direction: &Direction| if *direction == Direction::In { "inbound" } else { "outbound" };
        let is_blocked = self.verdict == Verdict::Blocked;
        match &self.reason {
            Reason::VmNotRunning(vm) if is_blocked => write!(f, "vm/{vm} is off"),
            Reason::VmNotRunning(vm) => write!(f, "vm/{vm} is not known to be running"),
            Reason::LinkDown(vm) => write!(f, "the link of vm/{vm} is down"),
            Reason::NoAddress => f.write_str("no address of the NIC is known: give an address instead of the VM"),
            Reason::NotRoutable(address) => write!(f, "{address} is not a routable address"),
            Reason::SameNetwork => write!(f, "both are in network {network}, and no rules apply inside a network"),
            Reason::Unmanaged => f.write_str("neither is in a managed network, so the site's routers decide"),
            Reason::NoGateway => write!(f, "network {network} has no gateway for this address family"),
            Reason::Translated { address, port: None } => write!(f, "it is forwarded to {address}"),
            Reason::Translated { address, port: Some(port) } => {
                write!(f, "it is forwarded to {address}, port {port}")
            }
            Reason::NoPortForward => f.write_str("no port forward of this address matches"),
            Reason::NoRuleMatches(direction) => {
                write!(f, "no {} rule of network {network} matches", word(direction))
            }
            Reason::Rule { direction, rule, action } => {
                let effect = match action {
                    Some(Action::Accept) => "accepts it",
                    Some(Action::Drop) => "drops it",
                    Some(Action::Reject) => "rejects it",
                    None => "is a raw rule, which only nftables can evaluate",
                };
                write!(f, "the {} rule {rule} of network {network} {effect}", word(direction))
            }
            Reason::Gateway if is_blocked => {
                f.write_str("a gateway offers only ping, DNS, DHCP, and NTP if it is a time server")
            }
            Reason::Gateway => write!(f, "the gateway offers this to network {network}"),
            Reason::ManagementNetwork if is_blocked => {
                f.write_str("from a management network, VMs reach only the coordinators' API")
            }
            Reason::ManagementNetwork => f.write_str("the coordinators' API is open to a management network"),
            Reason::FromHost => f.write_str("a connection from a host depends on the host's own routes"),
            Reason::ToHost if is_blocked => f.write_str("on this host, VMs reach at most their own gateway"),
            Reason::ToHost => {
                f.write_str("the destination is a host, so it depends on the hosts' network devices")
            }
            Reason::NotAnnounced => write!(
                f,
                "network {network} has NAT, so its subnet is not announced: use a port forward or an external IP"
            ),
            Reason::LeavesCluster => f.write_str(
                "outside the cluster, the site's routers decide; cluster and storage networks with devices of \
                 their own are always closed",
            ),
        }
    }
}
