//! Tests of the plans, and of when a new one is made.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pvc_model::command::{Command, Ending};
use pvc_model::network::acl::Acl;
use pvc_model::network::host::{GatewayRole, HostPlan};
use pvc_model::network::lease::LeaseReport;
use pvc_model::network::{Attachment, Managed, Network, NetworkKind, NetworkSpec, Subnet, Vni};
use pvc_model::node::{NodeRole, Reachability};
use pvc_model::primary::{Primary, PrimaryPhase};
use pvc_model::vm::{Mac, Migration, MigrationPhase, Nic};
use pvc_model::{Meta, Name, Node, Object, Timestamp, Vm};
use pvc_network::dhcp::{Change, LeaseEvent};
use tokio::sync::watch;

use super::{Deps, LeaseReporter, host_plan, planner};
use crate::agent::lease::{LEASE, Lease};
use crate::agent::tests::leader::Leader;
use crate::agent::tests::name;
use crate::agent::view::NodeView;

fn node(role: NodeRole) -> Node {
    let leader = Leader::new();
    leader.enrol(&name("hv1"));
    let mut node = Node::clone(&leader.world().nodes[&name("hv1")]);
    node.spec.role = role;
    node
}

fn view(role: NodeRole, holder: &str, phase: PrimaryPhase) -> NodeView {
    let (node_name, reason) = (name(holder), String::new());
    let primary = Primary { node: node_name, epoch: 7, since: Timestamp(0), phase, reason };
    let mut view = NodeView::default();
    (view.revision, view.node, view.primary) = (1, Some(node(role)), Some(primary));
    view
}

fn gateway_role(view: &NodeView, covered: bool) -> GatewayRole {
    host_plan(&name("hv1"), 1, view, covered, Vec::new()).gateway_role
}

#[test]
fn a_host_stands_as_its_role_its_lease_and_the_newest_epoch_say() {
    let to = |node: &str| PrimaryPhase::HandingOver { to: name(node) };
    let from = |node: &str| PrimaryPhase::TakingOver { from: name(node) };
    let coordinator = |holder, phase| view(NodeRole::Coordinator, holder, phase);
    assert_eq!(gateway_role(&coordinator("hv1", PrimaryPhase::Holding), true), GatewayRole::Primary);
    assert_eq!(gateway_role(&coordinator("hv1", PrimaryPhase::Holding), false), GatewayRole::CutOff);
    assert_eq!(
        gateway_role(&coordinator("hv1", to("hv2")), true),
        GatewayRole::Primary,
        "it serves until another does"
    );
    assert_eq!(gateway_role(&coordinator("hv2", to("hv1")), true), GatewayRole::Ready);
    assert_eq!(
        gateway_role(&coordinator("hv1", from("hv2")), true),
        GatewayRole::Primary,
        "the two overlap, rather than neither"
    );
    assert_eq!(gateway_role(&coordinator("hv2", from("hv1")), true), GatewayRole::Standby);
    assert_eq!(gateway_role(&coordinator("hv2", PrimaryPhase::Holding), false), GatewayRole::Standby);
    assert_eq!(
        gateway_role(&view(NodeRole::Hypervisor, "hv2", PrimaryPhase::Holding), true),
        GatewayRole::Hypervisor
    );
}

struct Lab {
    lease: Lease,
    views: watch::Sender<Arc<NodeView>>,
    plan: super::SharedPlan,
    stop: watch::Sender<bool>,
}

fn lab() -> Lab {
    let (views, view) = watch::channel(Arc::default());
    let lease = Lease::default();
    let (stop, stopping) = watch::channel(false);
    let (plan, planning) =
        planner(Deps { me: name("hv1"), cluster: 1, lease: lease.clone(), view, stopping });
    tokio::spawn(planning);
    Lab { lease, views, plan, stop }
}

async fn until(plan: &mut super::SharedPlan, mut what: impl FnMut(&HostPlan) -> bool) {
    let reached = plan.wait_for(|plan| plan.as_deref().is_some_and(&mut what));
    tokio::time::timeout(Duration::from_secs(5), reached).await.expect("in time").expect("it runs");
}

#[tokio::test(start_paused = true)]
async fn the_plan_follows_the_lease_too() {
    let mut lab = lab();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(lab.plan.borrow().is_none(), "nothing before the node was told of itself");
    lab.lease.renew(tokio::time::Instant::now(), 1);
    lab.views.send_replace(Arc::new(view(NodeRole::Coordinator, "hv1", PrimaryPhase::Holding)));
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::Primary).await;
    let begun = tokio::time::Instant::now();
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::CutOff).await;
    assert!(begun.elapsed() <= LEASE + Duration::from_millis(10), "{:?}", begun.elapsed());
    lab.lease.renew(tokio::time::Instant::now(), 1);
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::Primary).await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_that_hands_over_keeps_the_gateways_for_a_moment_and_one_that_was_followed_does_not() {
    let mut lab = lab();
    let holding = |holder| Arc::new(view(NodeRole::Coordinator, holder, PrimaryPhase::Holding));
    lab.lease.renew(tokio::time::Instant::now(), 1);
    lab.views.send_replace(holding("hv1"));
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::Primary).await;
    let from = PrimaryPhase::TakingOver { from: name("hv1") };
    lab.views.send_replace(Arc::new(view(NodeRole::Coordinator, "hv2", from)));
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::Leaving).await;
    let begun = tokio::time::Instant::now();
    lab.views.send_replace(holding("hv2"));
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::Standby).await;
    let took = begun.elapsed();
    assert!(took <= super::OVERLAP + Duration::from_millis(10), "{took:?}");
    assert!(took >= super::OVERLAP / 2, "{took:?}");

    lab.views.send_replace(holding("hv1"));
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::CutOff).await;
    lab.views.send_replace(holding("hv2"));
    lab.plan.mark_unchanged();
    until(&mut lab.plan, |plan| matches!(plan.gateway_role, GatewayRole::Standby | GatewayRole::Leaving))
        .await;
    assert_eq!(lab.plan.borrow().as_ref().map(|plan| plan.gateway_role), Some(GatewayRole::Standby));
}

/// Two hosts with the same outside address would answer in turn. So only the carrier of the primary's role has them, and
/// only while its lease lasts.
#[tokio::test(start_paused = true)]
async fn outside_addresses_are_where_the_floating_one_is() {
    let mut lab = lab();
    let to = |holder, phase| Arc::new(view(NodeRole::Coordinator, holder, phase));
    lab.lease.renew(tokio::time::Instant::now(), 1);
    lab.views.send_replace(to("hv1", PrimaryPhase::TakingOver { from: name("hv2") }));
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::Primary && !plan.holds_outside).await;
    lab.views.send_replace(to("hv1", PrimaryPhase::Holding));
    until(&mut lab.plan, |plan| plan.holds_outside).await;
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::CutOff).await;
    assert!(!lab.plan.borrow().as_ref().expect("a plan").holds_outside, "its lease has expired");
    lab.lease.renew(tokio::time::Instant::now(), 1);
    until(&mut lab.plan, |plan| plan.holds_outside).await;
    lab.stop.send_replace(true);
    until(&mut lab.plan, |plan| !plan.holds_outside && plan.gateway_role == GatewayRole::Primary).await;

    lab.stop.send_replace(false);
    lab.lease.renew(tokio::time::Instant::now(), 1);
    until(&mut lab.plan, |plan| plan.holds_outside).await;
    lab.views.send_replace(to("hv2", PrimaryPhase::TakingOver { from: name("hv1") }));
    until(&mut lab.plan, |plan| plan.gateway_role == GatewayRole::Leaving).await;
    assert!(!lab.plan.borrow().as_ref().expect("a plan").holds_outside, "only the gateways overlap");
}

#[tokio::test(start_paused = true)]
async fn what_does_not_concern_the_networks_is_no_new_plan() {
    let mut lab = lab();
    let mut view = view(NodeRole::Coordinator, "hv2", PrimaryPhase::Holding);
    lab.views.send_replace(Arc::new(view.clone()));
    until(&mut lab.plan, |_| true).await;
    lab.plan.mark_unchanged();
    view.revision += 1;
    lab.views.send_replace(Arc::new(view.clone()));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!lab.plan.has_changed().expect("it runs"));
    view.coordinators = vec![(Name::clone(&name("hv2")), "192.0.2.2:7741".to_owned())];
    lab.views.send_replace(Arc::new(view));
    until(&mut lab.plan, |plan| plan.coordinators.len() == 1).await;
}

const MAC: Mac = Mac([0x52, 0x54, 0, 0, 0, 1]);

/// Two VMs without NICs that run on `node`.
async fn two_vms(node: &str) -> [Vm; 2] {
    let cluster = crate::agent::tests::Lab::of(&[node]).await;
    cluster.running("web", node).await;
    cluster.running("db", node).await;
    [cluster.vm("web"), cluster.vm("db")]
}

fn with_nic(vm: &Vm, bridge: &str) -> Vm {
    let mut vm = vm.clone();
    vm.spec.nics = vec![Nic { mac: Some(MAC), ..Nic::new(Attachment::Bridge(bridge.to_owned())) }];
    vm
}

fn migrating(vm: &Vm, from: &str, to: &str) -> Vm {
    let migration = Migration {
        from: name(from),
        to: name(to),
        phase: MigrationPhase::Transferring,
        permanent: false,
        cancel: false,
        task: name("task"),
        target_address: String::new(),
        data_address: None,
        bandwidth_mib: 0,
        source_absent: false,
        copies: BTreeMap::new(),
    };
    Vm { migration: Some(Box::new(migration)), ..vm.clone() }
}

impl Lab {
    /// Whether the plan blocks the NIC after a view with these VMs.
    async fn blocks(&self, vms: &[&Vm]) -> bool {
        let mut view = view(NodeRole::Hypervisor, "hv2", PrimaryPhase::Holding);
        view.vms = vms.iter().map(|vm| (vm.uid(), Arc::new(Vm::clone(vm)))).collect();
        self.views.send_replace(Arc::new(view));
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.plan.borrow().as_ref().expect("a plan").blocked_nics.contains(&MAC)
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_nic_is_blocked_while_its_vm_is_here_and_nobody_has_it() {
    let [web, db] = two_vms("hv1").await;
    let connected = with_nic(&web, "br0");
    let lab = lab();
    assert!(!lab.blocks(&[&connected]).await);
    assert!(lab.blocks(&[&web]).await);
    assert!(!lab.blocks(&[&connected]).await, "it is back");
    assert!(lab.blocks(&[&web]).await);
    assert!(!lab.blocks(&[&web, &with_nic(&db, "br1")]).await, "another VM has it");
    assert!(!lab.blocks(&[&web]).await, "that VM is not in the view");
    assert!(!lab.blocks(&[&connected]).await);
    assert!(!lab.blocks(&[]).await);
    assert!(!lab.blocks(&[&web]).await, "it is forgotten");
}

#[tokio::test(start_paused = true)]
async fn a_nic_that_moves_during_a_migration_is_blocked_until_its_end() {
    for (from, to) in [("hv1", "hv2"), ("hv2", "hv1")] {
        let [web, _] = two_vms(from).await;
        let under_way = migrating(&web, from, to);
        let lab = lab();
        assert!(!lab.blocks(&[&with_nic(&under_way, "br0")]).await);
        assert!(lab.blocks(&[&with_nic(&under_way, "br1")]).await);
        assert!(lab.blocks(&[&with_nic(&under_way, "br1")]).await, "in later plans too");
        assert!(!lab.blocks(&[&with_nic(&under_way, "br0")]).await, "it is back");
        assert!(lab.blocks(&[&under_way]).await, "it is removed");
        assert!(!lab.blocks(&[&with_nic(&web, "br1")]).await, "the migration has ended");
    }
}

/// A cluster with one network that has a DHCP range. hv1 is the primary for the first time.
fn lending() -> Leader {
    let leader = Leader::new();
    for (id, node) in (1..).zip(["hv1", "hv2"].map(name)) {
        leader.enrol(&node);
        let mut voter = Node::clone(&leader.world().nodes[&node]);
        (voter.spec.role, voter.status.member_id) = (NodeRole::Coordinator, id);
        voter.status.reachability = Reachability::Reachable;
        leader.put(Object::Node(voter));
    }
    let vni = Vni::new(5).expect("a number");
    let ipv4 = Subnet {
        subnet: "10.0.0.0/24".parse().expect("a subnet"),
        gateway: "10.0.0.1".parse().ok(),
        dhcp: None,
    };
    let managed = Managed {
        domain: "net5.test".to_owned(),
        name_servers: Vec::new(),
        ntp_servers: Vec::new(),
        boot: None,
        ipv4: Some(ipv4),
        ipv6: None,
        reservations: Vec::new(),
        acl: Acl::default(),
        translation: Default::default(),
        management: false,
    };
    let spec = NetworkSpec { description: name("net5"), mtu: None, kind: NetworkKind::Managed(managed) };
    let meta = Meta { name: vni.name(), ..leader.world().nodes[&name("hv1")].meta.clone() };
    leader.put(Object::Network(Network { meta, vni, spec }));
    leader
}

fn elect(leader: &Leader, node: &str) {
    let epoch = leader.world().primary().map_or(0, |primary| primary.epoch);
    let elected =
        Command::ElectPrimary { node: name(node), epoch, ending: Ending::Lapsed, reason: "test".to_owned() };
    leader.submit(elected).expect("it is elected");
}

fn lent(host: u8) -> LeaseEvent {
    let lease = LeaseReport {
        network: Vni::new(5).expect("a number"),
        address: [10, 0, 0, host].into(),
        mac: Some(Mac([0x52, 0x54, 0, 0, 0, host])),
        hostname: None,
        client_id: String::new(),
        iaid: None,
        expires: Timestamp(2_000_000_000),
    };
    LeaseEvent { change: Change::Add, lease }
}

/// hv1 was the primary, was replaced, and is the primary again. Its successor may have given the address to another
/// guest.
#[tokio::test(start_paused = true)]
async fn what_was_lent_in_an_earlier_reign_is_not_told_as_of_a_later_one() {
    let leader = lending();
    elect(&leader, "hv1");
    let (tell, told) = tokio::sync::mpsc::channel(8);
    let (_views, view) = watch::channel(Arc::default());
    let reporter = LeaseReporter { me: name("hv1"), link: Arc::new(leader.link(&name("hv1"))), view };
    tokio::spawn(reporter.run(told.into()));
    tell.send((1, lent(10))).await.expect("it listens");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(leader.world().leases.len(), 1);

    leader.cut("hv1");
    tell.send((1, lent(11))).await.expect("it listens");
    tokio::time::sleep(Duration::from_secs(2)).await;
    elect(&leader, "hv2");
    elect(&leader, "hv1");
    tell.send((3, lent(12))).await.expect("it listens");
    leader.heal("hv1");
    tokio::time::sleep(Duration::from_secs(2)).await;
    let stored: Vec<_> = leader.world().leases.values().map(|lease| lease.address.to_string()).collect();
    assert_eq!(stored, ["10.0.0.10", "10.0.0.12"]);
}
