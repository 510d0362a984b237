//! The support bundle. It is made from this coordinator's own replica, so it needs no quorum.
//!
//! What must never happen here: it has a password, a key, a token, user-data, or other free text of a VM.

use futures::StreamExt as _;
use pvc_model::{Name, Vm, World};
use pvc_proto::convert::{fault_view, incident_view, network_view, vm_view, volume_view};
use pvc_proto::internal::v1::HostDescriptionRequest;
use pvc_proto::v1::{self, ReportFile};
use serde::Serialize;
use tonic::Status;

use super::answers::{Answers, Sink, buffered_answers};
use super::cluster_status::cluster_status;
use super::hosts::in_time;
use super::shared::Shared;
use super::storage::Storage;
use super::vm::host::host;
use crate::peers::Line;

const PIECE_BYTES: usize = 1 << 20;
const HOSTS_AT_ONCE: usize = 8;
const LOG_LINES: u32 = 5000;

pub(super) fn report(shared: &Shared) -> Answers<ReportFile> {
    let own = shared.clone();
    buffered_answers(&shared.closing, 2, move |sink| async move {
        let (shared, world) = (&own, &own.core.world());
        send_state(shared, world, &sink).await?;
        let hosts = futures::stream::iter(world.nodes.keys().cloned().collect::<Vec<_>>());
        let mut hosts = hosts
            .map(|node| async move { (of_host(shared, world, &node).await, node) })
            .buffered(HOSTS_AT_ONCE);
        while let Some((files, node)) = hosts.next().await {
            for (name, data) in files {
                send(&sink, &format!("nodes/{node}/{name}"), &data).await?;
            }
        }
        Ok(())
    })
}

async fn send(sink: &Sink<ReportFile>, name: &str, data: &[u8]) -> Result<(), Status> {
    for data in data.chunks(PIECE_BYTES) {
        sink.send(ReportFile { name: name.to_owned(), data: data.to_vec() }).await?;
    }
    Ok(())
}

/// One line for each.
fn json<T: Serialize>(all: impl IntoIterator<Item = T>) -> Vec<u8> {
    all.into_iter()
        .flat_map(|one| {
            serde_json::to_string(&one).unwrap_or_default().into_bytes().into_iter().chain(*b"\n")
        })
        .collect()
}

async fn send_state(shared: &Shared, world: &World, sink: &Sink<ReportFile>) -> Result<(), Status> {
    let (mut events, _) = shared.core.newest_events(2000, |_| None);
    events.retain(|event| !matches!(event.topic.as_str(), "settings" | "access"));
    // Arguments may be commands for guests.
    let task = |task| v1::Task { arguments: [].into(), output: String::new(), ..shared.show_task(task) };
    let volume = |volume| {
        let mut view = volume_view(world, volume);
        view.spec.iter_mut().for_each(|spec| spec.import = None);
        view.status.iter_mut().for_each(|status| status.imported = None);
        view
    };
    let files = [
        ("status.json", json([cluster_status(shared)])),
        ("quorum.json", json([shared.quorum.view(shared)])),
        ("faults.jsonl", json(world.faults.values().map(|fault| fault_view(fault)))),
        (
            "incidents.jsonl",
            json(world.incidents.values().map(|it| incident_view(world, it, shared.wall_now()))),
        ),
        ("events.jsonl", json(events)),
        ("tasks.jsonl", json(world.tasks.values().map(AsRef::as_ref).map(task))),
        ("nodes.jsonl", json(world.nodes.values().map(|node| shared.show_node(world, node)))),
        ("networks.jsonl", json(world.networks.values().map(|network| network_view(world, network)))),
        ("vms.jsonl", json(world.vms.values().map(|vm| without_texts(world, vm)))),
        ("volumes.jsonl", json(world.volumes.values().map(AsRef::as_ref).map(volume))),
    ];
    for (name, data) in files {
        send(sink, name, &data).await?;
    }
    send(sink, "storage.json", &json([Storage(shared.clone()).look_over(Line::Users, world).await])).await
}

fn without_texts(world: &World, vm: &Vm) -> v1::Vm {
    let mut vm = Vm { cloud_init_result: None, running_settings: [].into(), ..vm.clone() };
    (vm.spec.cloud_init, vm.spec.boot) = (None, None);
    vm.spec.notes.clear();
    vm.spec.raw_xml.clear();
    vm_view(world, &vm)
}

async fn of_host(shared: &Shared, world: &World, node: &Name) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    let fetch = async {
        let (mut host, mut log) = (host(shared, world, node).await?, Vec::new());
        let request = v1::TailNodeLogRequest { name: node.to_string(), lines: LOG_LINES, follow: false };
        let mut chunks = in_time(node, host.tail_node_log(request)).await?;
        while let Some(chunk) =
            in_time(node, async { chunks.message().await.map(tonic::Response::new) }).await?
        {
            log.extend(chunk.data);
        }
        files.push(("pvcd.log".to_owned(), log));
        let described = in_time(node, host.describe_host(HostDescriptionRequest {})).await?.files;
        files.extend(described.into_iter().map(|(name, text)| (name, text.into_bytes())));
        Ok::<(), Status>(())
    };
    if let Err(status) = fetch.await {
        files.push(("error.txt".to_owned(), format!("{}\n", status.message()).into_bytes()));
    }
    files
}
