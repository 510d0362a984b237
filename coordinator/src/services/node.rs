//! `NodeService`.

use pvc_model::{Command, Name, Node, Rejection, World, plan, why};
use pvc_proto::convert::{
    FieldPath, asked_isolation, asked_on_return, asked_on_shutdown, explanation, node_role, reachability,
};
use pvc_proto::v1;
use pvc_proto::v1::node_service_server::NodeService;
use tonic::{Request, Response, Status};

use super::answers::Answers;
use super::caller::Caller;
use super::hosts::{in_time, log_lines, relay};
use super::node_bmc;
use super::objects::{Reply, Shown, called};
use super::shared::{Shared, checked_request_id, name, refuse};
use crate::core::LeaderContext;
use crate::core::ceph::release_monitor;
use crate::status;

pub struct Nodes(pub Shared);

/// A node that is unreachable for the leader is not off while another coordinator hears it.
pub(super) fn refuse_heard(shared: &Shared, node: &Name) -> Result<(), Status> {
    let Some(coordinator) = shared.core.heartbeats().heard_elsewhere(node) else { return Ok(()) };
    let detail =
        format!("it is reachable for {coordinator}, so it is not off: its VMs may write to their disks");
    Err(refuse(
        Rejection::precondition("fence-silent", format!("node/{node}"), detail).help("power it off first"),
    ))
}

/// The world does not show voters that are reachable, but don't follow the log. The fence would wait for them.
fn refuse_lag(shared: &Shared, caller: &Caller, node: &Name, fence: &Command) -> Result<(), Status> {
    let core = &shared.core;
    if core.leading().is_none() || shared.check(caller, &core.world(), fence).is_err() {
        return Ok(());
    }
    let checked = shared.check(caller, &LeaderContext::world_for_power_cut(core, node), fence);
    checked.map(drop).map_err(|refusal| refuse(core.naming_laggards(refusal)))
}

impl Shown for Node {
    type Message = v1::Node;

    fn message(shared: &Shared, world: &World, node: &Self) -> v1::Node {
        shared.show_node(world, node)
    }
}

#[tonic::async_trait]
impl NodeService for Nodes {
    async fn list_nodes(&self, request: Request<v1::ListNodesRequest>) -> Reply<v1::ListNodesResponse> {
        let asked = request.into_inner();
        let is_called = called::<Node>(&asked.name_filter)?;
        let at = FieldPath::new("request");
        let role = (asked.role != 0).then(|| node_role(&at.field("role"), asked.role));
        let role = role.transpose().map_err(refuse)?;
        let heard = reachability(&at.field("reachability"), asked.reachability).map_err(refuse)?;
        let select = move |node: &Node| {
            is_called(node)
                && role.is_none_or(|role| node.spec.role == role)
                && heard.is_none_or(|heard| node.status.reachability == heard)
        };
        self.0.list(asked, |_| Ok(select)).await
    }

    async fn get_node(&self, request: Request<v1::GetNodeRequest>) -> Reply<v1::Node> {
        let v1::GetNodeRequest { name, consistency } = request.into_inner();
        self.0.get::<Node>(&name, consistency).await
    }

    async fn update_node(&self, request: Request<v1::UpdateNodeRequest>) -> Reply<v1::Node> {
        let command = |asked: v1::UpdateNodeRequest| {
            Ok(Command::UpdateNode {
                name: name("node", "name", &asked.name)?,
                schedulable: asked.schedulable,
                on_return: asked_on_return(&FieldPath::new("request").field("on_return"), asked.on_return)
                    .map_err(refuse)?,
                isolation: asked_isolation(&FieldPath::new("request").field("isolation"), asked.isolation)
                    .map_err(refuse)?,
                on_shutdown: asked_on_shutdown(
                    &FieldPath::new("request").field("on_shutdown"),
                    asked.on_shutdown,
                )
                .map_err(refuse)?,
                expected_revision: asked.expected_revision,
            })
        };
        self.0.change::<Node, _>(request, command).await
    }

    async fn fence_node(&self, request: Request<v1::FenceNodeRequest>) -> Reply<v1::Node> {
        let caller = Caller::of(&request)?;
        let command = |asked: v1::FenceNodeRequest| {
            let name = name("node", "name", &asked.name)?;
            if asked.confirmed_off {
                refuse_heard(&self.0, &name)?;
            }
            let fence = Command::FenceNode {
                name: name.clone(),
                confirmed_off: asked.confirmed_off,
                force: asked.force,
            };
            refuse_lag(&self.0, &caller, &name, &fence)?;
            Ok(fence)
        };
        self.0.change::<Node, _>(request, command).await
    }

    async fn delete_node(&self, request: Request<v1::DeleteNodeRequest>) -> Reply<v1::DeleteNodeResponse> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let node = name("node", "name", &request.name)?;
        checked_request_id(&request.request_id)?;
        let command =
            Command::DeleteNode { name: node.clone(), expected_revision: request.expected_revision };
        let core = &self.0.core;
        if core.leading().is_none() {
            return Err(status::not_leader(self.0.leader().as_ref()));
        }
        let world = self.0.world(v1::Consistency::Linearizable.into()).await?;
        // A request ID that was used before is answered from its record, and nothing is decided.
        if core.recorded(&request.request_id, None).is_none() {
            caller.pass.check(&world).map_err(refuse)?;
            self.0.check(&caller, &world, &command).map_err(refuse)?;
            // The world does not list Ceph's monitors, so the decision can't check this.
            release_monitor(core.ceph(), &world, &node).await.map_err(refuse)?;
        }
        self.0.submit(&caller, command, &request.request_id).await?;
        Ok(Response::new(v1::DeleteNodeResponse::default()))
    }

    async fn set_node_bmc(&self, request: Request<v1::SetNodeBmcRequest>) -> Reply<v1::Node> {
        let caller = Caller::of(&request)?;
        node_bmc::set(&self.0, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn clear_node_bmc(&self, request: Request<v1::ClearNodeBmcRequest>) -> Reply<v1::Node> {
        let caller = Caller::of(&request)?;
        node_bmc::clear(&self.0, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn check_node_bmc(
        &self,
        request: Request<v1::CheckNodeBmcRequest>,
    ) -> Reply<v1::CheckNodeBmcResponse> {
        node_bmc::check(&self.0, &request.into_inner().name).await.map(Response::new)
    }

    async fn set_node_power(
        &self,
        request: Request<v1::SetNodePowerRequest>,
    ) -> Reply<v1::SetNodePowerResponse> {
        let caller = Caller::of(&request)?;
        node_bmc::set_power(&self.0, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn plan_flush(&self, request: Request<v1::PlanFlushRequest>) -> Reply<v1::FlushPlan> {
        let request = request.into_inner();
        let node = name("node", "name", &request.name)?;
        let world = self.0.world(request.consistency).await?;
        world.node(&node).map_err(refuse)?;
        Ok(Response::new(flush_plan(&world, &node)))
    }

    async fn flush_node(&self, request: Request<v1::FlushNodeRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::FlushNodeRequest| {
            Ok(Command::FlushNode {
                node: name("node", "name", &asked.name)?,
                stop_unmovable: asked.stop_unmovable,
            })
        };
        self.0.start(request, command).await
    }

    async fn ready_node(&self, request: Request<v1::ReadyNodeRequest>) -> Reply<v1::Task> {
        let command = |asked: v1::ReadyNodeRequest| {
            Ok(Command::ReadyNode { node: name("node", "name", &asked.name)?, no_return: asked.no_return })
        };
        self.0.start(request, command).await
    }

    async fn explain_node(&self, request: Request<v1::ExplainNodeRequest>) -> Reply<v1::Explanation> {
        let request = request.into_inner();
        let node = name("node", "name", &request.name)?;
        let world = self.0.world(request.consistency).await?;
        let node = world.node(&node).map_err(refuse)?;
        Ok(Response::new(explanation(why::of_node(&world, node), world.revision)))
    }

    type WatchNodesStream = Answers<v1::NodeChange>;

    async fn watch_nodes(&self, request: Request<v1::WatchNodesRequest>) -> Reply<Self::WatchNodesStream> {
        let asked = request.into_inner();
        self.0.watch(asked.start_revision, called::<Node>(&asked.name_filter)?).await
    }

    type TailNodeLogStream = Answers<v1::LogChunk>;

    async fn tail_node_log(
        &self,
        request: Request<v1::TailNodeLogRequest>,
    ) -> Reply<Self::TailNodeLogStream> {
        let mut request = request.into_inner();
        let node = name("node", "name", &request.name)?;
        request.lines = log_lines(request.lines)?;
        let address = Shared::node_address(&self.0.core.world(), &node)?;
        let mut host = self.0.hosts.host(&node, &address).await?;
        let stream = in_time(&node, host.tail_node_log(request)).await?;
        Ok(Response::new(relay(&self.0, &node, stream)))
    }
}

/// How much memory a 1 Gbit/s link copies per second, in MiB.
const LINK_MIB_PER_SECOND: u64 = 110;

fn flush_plan(world: &World, node: &Name) -> v1::FlushPlan {
    let drain = plan::drain(world, node);
    let memory = drain.moves.iter().filter_map(|(vm, _)| world.vms.get(vm)).map(|vm| vm.spec.memory_mib);
    let memory_mib = memory.sum::<u64>();
    let moves = |moves: Vec<(Name, Name)>| {
        let shown =
            moves.into_iter().map(|(vm, to)| v1::FlushMove { vm: vm.to_string(), to: to.to_string() });
        shown.collect()
    };
    let stuck = drain.stuck.into_iter();
    v1::FlushPlan {
        node: node.to_string(),
        moves: moves(drain.moves),
        stuck: stuck.map(|(vm, reason)| v1::FlushStuck { vm: vm.to_string(), reason }).collect(),
        off: moves(drain.off),
        memory_mib,
        estimated_seconds: u32::try_from(memory_mib.div_ceil(LINK_MIB_PER_SECOND)).unwrap_or(u32::MAX),
        revision: world.revision,
    }
}
