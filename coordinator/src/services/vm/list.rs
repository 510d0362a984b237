//! Lists of VMs. Each VM is encoded as soon as it is converted: a thousand messages at once cost twice the time, in allocations and
//! cache misses. So `ListVms` has a route of its own, beside the generated service.

use std::collections::BTreeSet;

use axum::routing::{MethodRouter, post};
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use pvc_model::phase::vm_phase;
use pvc_model::{Name, Stored as _, Vm, World};
use pvc_proto::convert::{FieldPath, encode_vm_view, power_filter, vm_phase_filter};
use pvc_proto::v1;
use regex::Regex;
use tonic::{Request, Response, Status};

use super::node;
use crate::services::ANSWER_BYTES_MAX;
use crate::services::listing::name_filter;
use crate::services::shared::{Shared, refuse};
use crate::status;

/// The VMs of a page share buffers of this size.
const BUFFER_BYTES: usize = 64 << 10;

/// The filter of a list or a watch.
pub(super) struct Filter {
    name: Option<Regex>,
    node: Option<Name>,
    tags: BTreeSet<Name>,
}

impl Filter {
    pub fn parse(name: &str, on: &str, tags: &[String]) -> Result<Self, Status> {
        let tags = FieldPath::new("request").names("tags", tags).map_err(refuse)?;
        Ok(Filter { name: name_filter(name)?, node: node(on)?, tags })
    }

    pub fn matches(&self, vm: &Vm) -> bool {
        self.name.as_ref().is_none_or(|filter| filter.is_match(vm.meta.name.as_str()))
            && self.node.as_ref().is_none_or(|node| vm.placed_on(node))
            && self.tags.iter().all(|tag| vm.spec.tags.contains(tag))
    }
}

/// On the wire, this is a `ListVmsResponse`.
#[derive(prost::Message)]
struct EncodedPage {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    vms: Vec<Bytes>,
    #[prost(string, tag = "2")]
    next_page_token: String,
    #[prost(uint64, tag = "3")]
    revision: u64,
}

async fn encoded(shared: &Shared, request: v1::ListVmsRequest) -> Result<EncodedPage, Status> {
    let filter = Filter::parse(&request.name_filter, &request.node, &request.tags)?;
    let at = FieldPath::new("request");
    let phase = vm_phase_filter(&at.field("phase"), request.phase).map_err(refuse)?;
    let desired = power_filter(&at.field("desired"), request.desired).map_err(refuse)?;
    let negate = request.negate;
    let select = |world: &World| {
        let world = world.clone();
        let fits = move |vm: &Vm| {
            filter.matches(vm)
                && phase.is_none_or(|phase| vm_phase(&world, vm).0 == phase)
                && desired.is_none_or(|desired| vm.desired == desired)
        };
        Ok(move |vm: &Vm| fits(vm) != negate)
    };
    let mut one = Vec::new();
    let mut buffer = BytesMut::new();
    let view = shared.core.store().view();
    let mut entries = None;
    let encode = |world: &World, vm: &Vm| {
        // The page and the store have the same order, but may be of different revisions.
        let name = vm.meta.name.as_str();
        let entries = entries.get_or_insert_with(|| view.range(Vm::COLLECTION.as_str(), name).peekable());
        while entries.next_if(|(key, _)| *key.name < *name).is_some() {}
        let stored = entries.next_if(|(key, entry)| *key.name == *name && entry.revision == vm.meta.revision);
        one.clear();
        encode_vm_view(world, vm, stored.map(|(_, entry)| &entry.value), &mut one);
        if buffer.capacity() < one.len() {
            buffer = BytesMut::with_capacity(BUFFER_BYTES);
        }
        buffer.extend_from_slice(&one);
        (one.len(), buffer.split().freeze())
    };
    let (vms, next_page_token, revision) = shared.page::<Vm, _, _>(request, select, encode).await?;
    Ok(EncodedPage { vms, next_page_token, revision })
}

/// For callers in this process.
pub(super) async fn decoded(
    shared: &Shared,
    request: v1::ListVmsRequest,
) -> Result<v1::ListVmsResponse, Status> {
    let bytes = encoded(shared, request).await?.encode_to_vec();
    v1::ListVmsResponse::decode(&*bytes).map_err(|error| status::internal(&error.to_string()))
}

pub(in crate::services) fn route(shared: Shared) -> MethodRouter {
    let list = tower::service_fn(move |request: Request<v1::ListVmsRequest>| {
        let shared = shared.clone();
        async move { encoded(&shared, request.into_inner()).await.map(Response::new) }
    });
    post(|request: axum::extract::Request| async move {
        let grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
        grpc.max_encoding_message_size(ANSWER_BYTES_MAX).unary(list, request).await
    })
}
