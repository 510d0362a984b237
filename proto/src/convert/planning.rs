//! The requests and results of `PlanFit` and `CheckConnectivity`.

use std::net::IpAddr;

use pvc_model::network::acl::Direction;
use pvc_model::network::connectivity::{Endpoint, Path, Reason, Service, Step, Verdict};
use pvc_model::plan::{Fit, Shortfall};
use pvc_model::written::clip;
use pvc_model::{Rejection, Revision};

use super::refuse::FieldPath;
use crate::v1;

pub fn fit_plan(fit: Fit, revision: Revision) -> v1::FitPlan {
    let plan =
        |outcome: v1::FitOutcome| v1::FitPlan { outcome: outcome.into(), revision, ..Default::default() };
    let lacking = |outcome, Shortfall { node, memory_mib, vcpus }| v1::FitPlan {
        node: node.to_string(),
        memory_missing_mib: memory_mib,
        vcpus_missing: vcpus,
        ..plan(outcome)
    };
    match fit {
        Fit::Fits(node) => v1::FitPlan { node: node.to_string(), ..plan(v1::FitOutcome::Fits) },
        Fit::AfterMigrations(shortfall, migrations) => {
            let migrations = migrations.into_iter().map(|one| v1::PlannedMigration {
                vm: one.vm.to_string(),
                to: one.to.to_string(),
                memory_mib: one.memory_mib,
            });
            v1::FitPlan {
                migrations: migrations.collect(),
                ..lacking(v1::FitOutcome::AfterMigrations, shortfall)
            }
        }
        Fit::NoPlan(shortfall) => lacking(v1::FitOutcome::NoPlan, shortfall),
        Fit::NoEligibleNode => plan(v1::FitOutcome::NoEligibleNode),
    }
}

/// Reads the source, the destination and the service.
pub fn connection(wire: &v1::CheckConnectivityRequest) -> Result<(Endpoint, Endpoint, Service), Rejection> {
    use v1::ConnectivityProtocol as Protocol;
    let at = FieldPath::new("connectivity");
    let source = endpoint(&at.field("source"), &wire.source)?;
    let destination = endpoint(&at.field("destination"), &wire.destination)?;
    let port = || at.field("port").within(wire.port, 1..=u16::MAX.into()).map(|port| port as u16);
    let service = match Protocol::try_from(wire.protocol) {
        Ok(Protocol::Unspecified | Protocol::Ping) if wire.port == 0 => Service::Ping,
        Ok(Protocol::Ping) => return Err(at.field("port").refuse("out-of-range", "ping has no port")),
        Ok(Protocol::Unspecified | Protocol::Tcp) => Service::Tcp(port()?),
        Ok(Protocol::Udp) => Service::Udp(port()?),
        Ok(Protocol::Sctp) => Service::Sctp(port()?),
        Err(error) => return Err(at.field("protocol").refuse("unknown-value", error)),
    };
    Ok((source, destination, service))
}

fn endpoint(at: &FieldPath<'_>, text: &str) -> Result<Endpoint, Rejection> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(Endpoint::Address(address.to_canonical()));
    }
    text.parse().map(Endpoint::Vm).map_err(|_| {
        at.refuse("bad-name", format!("{:?} is neither the name of a VM nor an IP address", clip(text, 64)))
    })
}

pub fn connectivity(paths: Vec<Path>, revision: Revision) -> v1::Connectivity {
    let text = |address: Option<IpAddr>| address.map(|address| address.to_string()).unwrap_or_default();
    let paths = paths.into_iter().map(|path| v1::ConnectivityPath {
        source_address: text(path.source),
        destination_address: text(path.destination),
        verdict: verdict(Verdict::of(&path.steps)),
        steps: path.steps.iter().map(step).collect(),
    });
    v1::Connectivity { paths: paths.collect(), revision }
}

fn verdict(verdict: Verdict) -> i32 {
    match verdict {
        Verdict::Allowed => v1::ConnectivityVerdict::Allowed,
        Verdict::Unknown => v1::ConnectivityVerdict::Unknown,
        Verdict::Blocked => v1::ConnectivityVerdict::Blocked,
    }
    .into()
}

fn step(step: &Step) -> v1::ConnectivityStep {
    use v1::ConnectivityReason as Kind;
    let mut wire = v1::ConnectivityStep {
        verdict: verdict(step.verdict),
        text: step.to_string(),
        vni: step.network.as_ref().map_or(0, |(vni, _)| vni.get()),
        ..Default::default()
    };
    let rules = |direction| if direction == Direction::In { Kind::InboundRules } else { Kind::OutboundRules };
    let kind = match &step.reason {
        Reason::VmNotRunning(vm) => {
            wire.vm = vm.to_string();
            Kind::VmNotRunning
        }
        Reason::LinkDown(vm) => {
            wire.vm = vm.to_string();
            Kind::LinkDown
        }
        Reason::NotRoutable(address) => {
            wire.address = address.to_string();
            Kind::NotRoutable
        }
        Reason::Translated { address, port } => {
            (wire.address, wire.port) = (address.to_string(), port.map_or(0, u32::from));
            Kind::Translated
        }
        Reason::Rule { direction, rule, .. } => {
            wire.rule = rule.to_string();
            rules(*direction)
        }
        Reason::NoRuleMatches(direction) => rules(*direction),
        Reason::NoAddress => Kind::NoAddress,
        Reason::SameNetwork => Kind::SameNetwork,
        Reason::Unmanaged => Kind::Unmanaged,
        Reason::NoGateway => Kind::NoGateway,
        Reason::NoPortForward => Kind::NoPortForward,
        Reason::Gateway => Kind::Gateway,
        Reason::ManagementNetwork => Kind::ManagementNetwork,
        Reason::FromHost => Kind::FromHost,
        Reason::ToHost => Kind::ToHost,
        Reason::NotAnnounced => Kind::NotAnnounced,
        Reason::LeavesCluster => Kind::LeavesCluster,
    };
    wire.set_reason(kind);
    wire
}

#[cfg(test)]
mod tests {
    use v1::ConnectivityProtocol::{Ping, Udp, Unspecified};

    use super::*;

    #[test]
    fn a_request_needs_two_ends_and_a_port_that_fits_its_protocol() {
        let read = |source: &str, protocol: v1::ConnectivityProtocol, port| {
            let (source, destination, protocol) = (source.into(), "10.0.0.1".into(), protocol.into());
            let request =
                v1::CheckConnectivityRequest { source, destination, protocol, port, consistency: 0 };
            connection(&request).map(|(.., service)| service).map_err(|rejection| rejection.rule)
        };
        assert_eq!(read("web1", Unspecified, 0), Ok(Service::Ping));
        assert_eq!(read("fd00::1", Unspecified, 22), Ok(Service::Tcp(22)));
        assert_eq!(read("web1", Udp, 65_535), Ok(Service::Udp(65_535)));
        for (protocol, port) in [(Udp, 0), (Udp, 65_536), (Ping, 22)] {
            assert_eq!(read("web1", protocol, port), Err("out-of-range"));
        }
        assert_eq!(read("10.0.0.0/24", Ping, 0), Err("bad-name"));
    }
}
