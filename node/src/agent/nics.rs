//! Changes the NICs of a running guest to match its VM. The guest's present NICs are read each time. Nothing here ends
//! a guest or delays its other work.

use std::sync::Arc;
use std::time::Duration;

use pvc_model::network::Attachment;
use pvc_model::nic::Nic;
use pvc_model::vm::Mac;
use pvc_model::{Name, Uid, Vm};
use tokio::time::Instant;

use crate::hypervisor::{Guest, GuestNic, GuestState, Hypervisor, HypervisorError, LiveNic, NicPort};

/// How often correct NICs are checked again, because they may have been changed by hand.
const ASK_AGAIN: Duration = Duration::from_secs(60);
/// After a failure the NICs are tried again after this time, which doubles with each further failure.
const TRY_AGAIN_FIRST: Duration = Duration::from_secs(2);
const TRY_AGAIN_MAX: Duration = Duration::from_secs(60);
/// NetworkManager ignores a loss of the carrier for 6 s, and systemd-networkd for up to 5 s.
const LINK_PAUSE: Duration = Duration::from_secs(7);
/// If a client network's bridge is missing for longer than this, something is wrong: creating it takes less time.
pub(super) const BRIDGE_PATIENCE: Duration = Duration::from_secs(30);

/// What the agent remembers of a guest's NICs.
#[derive(Clone, Debug, Default)]
pub(super) struct NicMemory {
    /// The NICs are being checked or changed.
    pub busy: bool,
    /// The result of the last check.
    last: Option<Looked>,
    /// The number of failed attempts in a row.
    failures: u32,
}

#[derive(Clone, Debug)]
struct Looked {
    /// The NICs that were wanted at that check.
    wanted: Vec<Nic>,
    problem: String,
    again_at: Instant,
}

impl NicMemory {
    /// Whether to check the guest's NICs now.
    pub fn is_due(&self, vm: &Vm, guest: &Guest, now: Instant) -> bool {
        let due = self.last.as_ref().is_none_or(|last| last.wanted != vm.spec.nics || now >= last.again_at);
        // A guest that stands still or is migrating away can't release a NIC.
        let runs = matches!(guest.state, GuestState::Running | GuestState::ShuttingDown);
        due && !self.busy && !guest.outgoing && runs
    }

    pub fn is_first_check(&self) -> bool {
        self.last.is_none()
    }

    pub fn is_applied(&self, vm: &Vm) -> bool {
        self.last.as_ref().is_some_and(|last| last.wanted == vm.spec.nics && last.problem.is_empty())
    }

    /// The guest has ended. The next one starts with the wanted NICs.
    pub fn forget(&mut self) {
        *self = NicMemory { busy: self.busy, ..NicMemory::default() };
    }

    /// When to try again after a failure.
    pub fn again_at(&self) -> Option<Instant> {
        self.last.as_ref().filter(|last| !last.problem.is_empty()).map(|last| last.again_at)
    }

    /// Why the NICs are not as wanted. Empty: they are, or nothing is known yet.
    pub fn problem(&self, vm: &Vm) -> &str {
        self.last.as_ref().filter(|last| last.wanted == vm.spec.nics).map_or("", |last| &last.problem)
    }

    pub fn looked(&mut self, wanted: Vec<Nic>, problem: String, now: Instant) {
        self.busy = false;
        let wait = if problem.is_empty() {
            self.failures = 0;
            ASK_AGAIN
        } else {
            self.failures += 1;
            TRY_AGAIN_FIRST.saturating_mul(1 << (self.failures - 1).min(8)).min(TRY_AGAIN_MAX)
        };
        self.last = Some(Looked { wanted, problem, again_at: now + wait });
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Detach(Mac),
    Update(NicPort),
    /// An update that leaves the link down for a while, so that the guest asks for a new address.
    Move(NicPort),
    Attach(GuestNic),
}

impl Step {
    fn mac(&self) -> Mac {
        match self {
            Step::Detach(mac) => *mac,
            Step::Update(port) | Step::Move(port) => port.mac,
            Step::Attach(nic) => nic.port.mac,
        }
    }
}

/// The steps from the present NICs to the wanted ones. NICs are removed first, because that may make room for new ones.
///
/// A NIC is replaced if it moves to a bridge with another MTU. It would lower that of the bridge, or its large packets would vanish.
pub(super) fn steps(
    wanted: &[GuestNic],
    has: &[LiveNic],
    has_other_mtu: impl Fn(&NicPort) -> bool,
) -> Vec<Step> {
    let is_wanted = |there: &LiveNic| wanted.iter().any(|nic| nic.port.mac == there.port.mac);
    let gone = has.iter().filter(|there| there.ours && !is_wanted(there));
    let mut steps: Vec<Step> = gone.map(|there| Step::Detach(there.port.mac)).collect();
    let mut coming = Vec::new();
    for nic in wanted {
        match has.iter().find(|there| there.port.mac == nic.port.mac) {
            Some(there) if there.port == nic.port => {}
            Some(there) if there.port.bridge != nic.port.bridge && has_other_mtu(&nic.port) => {
                steps.push(Step::Detach(nic.port.mac));
                coming.push(Step::Attach(nic.clone()));
            }
            Some(there) if there.port.bridge != nic.port.bridge => steps.push(Step::Move(nic.port.clone())),
            Some(_) => steps.push(Step::Update(nic.port.clone())),
            None => coming.push(Step::Attach(nic.clone())),
        }
    }
    steps.extend(coming);
    steps
}

/// Changes the guest's NICs to the wanted ones, as far as possible. Returns what failed and why. Empty: all are as
/// wanted.
pub(super) async fn put_right(hypervisor: Arc<dyn Hypervisor>, uid: Uid, wanted: &[GuestNic]) -> String {
    let has = match hypervisor.nics(uid).await {
        Ok(has) => has,
        Err(error) => return format!("its NICs could not be listed: {error}"),
    };
    let mut problems = reconnect(hypervisor.as_ref(), wanted, &has).await;
    let mut moved = Vec::new();
    let has_other_mtu = |port: &NicPort| hypervisor.has_other_mtu(port);
    let steps = steps(wanted, &has, has_other_mtu);
    for step in &steps {
        let present = has.iter().map(|there| &there.port).find(|port| port.mac == step.mac());
        let mut errors = Vec::new();
        if let (Step::Detach(_), Some(present)) = (step, present) {
            errors.extend(take_link_down(hypervisor.as_ref(), uid, present).await.err());
        }
        if let Err(error) = carry_out(hypervisor.as_ref(), uid, step).await {
            errors.push(error);
            if let (Step::Move(_), Some(present)) = (step, present) {
                errors.extend(take_link_down(hypervisor.as_ref(), uid, present).await.err());
            }
        }
        if let (Step::Move(port), []) = (step, &errors[..])
            && port.link_up
        {
            moved.push(Step::Update(port.clone()));
        }
        problems.extend(errors.iter().map(|error| format!("NIC {}: {error}", step.mac())));
    }
    if !moved.is_empty() {
        tokio::time::sleep(LINK_PAUSE).await;
    }
    for step in &moved {
        let error = carry_out(hypervisor.as_ref(), uid, step).await.err();
        problems.extend(error.map(|error| format!("NIC {}: {error}", step.mac())));
    }
    if problems.is_empty() && !steps.is_empty() {
        // Check the result: often a guest's operating system does not release a NIC when it is asked to.
        match hypervisor.nics(uid).await {
            Ok(has) => problems.extend(self::steps(wanted, &has, has_other_mtu).iter().map(left_over)),
            Err(error) => problems.push(format!("its NICs could not be listed: {error}")),
        }
    }
    problems.join("; ")
}

/// For NICs that keep their bridge, which may have been deleted and created again. Returns what failed.
async fn reconnect(hypervisor: &dyn Hypervisor, wanted: &[GuestNic], has: &[LiveNic]) -> Vec<String> {
    let stays =
        |port: &&NicPort| wanted.iter().any(|nic| nic.port.mac == port.mac && nic.port.bridge == port.bridge);
    let mut problems = Vec::new();
    for port in has.iter().filter(|there| there.ours).map(|there| &there.port).filter(stays) {
        let error = hypervisor.reconnect_nic(port).await.err();
        problems.extend(error.map(|error| format!("NIC {}: {error}", port.mac)));
    }
    problems
}

/// For a NIC that stays in a network which it should have left. The spoof check knows only the wanted NICs,
/// and a guest can refuse to release one.
async fn take_link_down(hypervisor: &dyn Hypervisor, uid: Uid, port: &NicPort) -> Result<(), String> {
    if !port.link_up || !hypervisor.has_bridge(&port.bridge) {
        return Ok(());
    }
    carry_out(hypervisor, uid, &Step::Update(NicPort { link_up: false, ..port.clone() })).await
}

async fn carry_out(hypervisor: &dyn Hypervisor, uid: Uid, step: &Step) -> Result<(), String> {
    let port = match step {
        Step::Detach(_) => None,
        Step::Update(port) | Step::Move(port) => Some(port),
        Step::Attach(nic) => Some(&nic.port),
    };
    if let Some(port) = port.filter(|port| !hypervisor.has_bridge(&port.bridge)) {
        return Err(format!("the bridge {} is missing on this node", port.bridge));
    }
    // The bridge may have been missing when the step was chosen.
    if matches!(step, Step::Move(port) if hypervisor.has_other_mtu(port)) {
        return Err("its new bridge has another MTU".to_owned());
    }
    let done = match step {
        Step::Detach(mac) => hypervisor.detach_nic(uid, *mac).await,
        Step::Update(port) => hypervisor.update_nic(uid, port).await,
        Step::Move(port) => hypervisor.update_nic(uid, &NicPort { link_up: false, ..port.clone() }).await,
        Step::Attach(nic) => hypervisor.attach_nic(uid, nic).await,
    };
    match done {
        Ok(()) => {
            tracing::info!(%uid, ?step, "a NIC was changed");
            Ok(())
        }
        // The guest has ended in the meantime, so nothing is left to do.
        Err(HypervisorError::NoSuchGuest { .. }) => Ok(()),
        Err(error) => {
            tracing::warn!(%uid, ?step, %error, "a NIC could not be changed");
            Err(error.to_string())
        }
    }
}

fn left_over(step: &Step) -> String {
    match step {
        Step::Detach(mac) => format!("NIC {mac}: the guest's operating system has not released it yet"),
        Step::Update(_) | Step::Move(_) | Step::Attach(_) => {
            format!("NIC {}: the change has not taken effect yet", step.mac())
        }
    }
}

/// Why a guest that needs this bridge can't be started or received on `me`. `since`: how long the bridge has been
/// missing.
pub(super) fn missing_bridge(attachment: &Attachment, me: &Name, since: Duration) -> String {
    let bridge = attachment.bridge();
    match attachment {
        Attachment::Network(_) if since < BRIDGE_PATIENCE => format!("{bridge} is being created"),
        Attachment::Network(vni) => format!(
            "{bridge}, the bridge of network {vni}, has been missing on {me} for more than {} s: see `pvc \
             node log {me}`",
            BRIDGE_PATIENCE.as_secs()
        ),
        Attachment::Host(network) => {
            let network = network.as_str();
            format!(
                "{bridge}, the bridge of the {network} network, is missing on {me}: see `pvc node network apply`"
            )
        }
        Attachment::Bridge(_) => format!("the bridge {bridge} is missing on {me}: create it there"),
    }
}
