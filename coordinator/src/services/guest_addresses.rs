//! `GuestAddressService`. Agents are queried only while a client lists addresses.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _, future, stream};
use parking_lot::Mutex;
use pvc_model::{Name, Rejection, World};
use pvc_proto::internal::v1::HostGuestRequest;
use pvc_proto::v1::guest_address_service_server::GuestAddressService;
use pvc_proto::v1::{GuestAddressList, GuestAddresses, ListGuestAddressesRequest, VmGuest};
use tokio::time::Instant;
use tonic::{Request, Response};

use super::hosts::in_time;
use super::objects::Reply;
use super::shared::{Shared, name, refuse};
use super::states::is_running;
use super::vm::host::host;

const FRESH_FOR: Duration = Duration::from_secs(60);
const AT_ONCE: usize = 16;
const NAMES_MAX: usize = 100;
/// A guest decides what its agent reports.
const ADDRESSES_MAX: usize = 8;

#[derive(Clone)]
pub struct GuestAddressCache {
    shared: Shared,
    known: Arc<Mutex<Vec<GuestAddresses>>>,
    /// The time of the last refresh. Locked during one.
    refreshed: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl GuestAddressCache {
    pub fn new(shared: Shared) -> Self {
        GuestAddressCache { shared, known: Arc::default(), refreshed: Arc::default() }
    }

    async fn query(&self, world: &World, name: Name) -> Option<GuestAddresses> {
        let vm = world.vms.get(&name).filter(|vm| is_running(world, vm))?;
        let node = &vm.placement.as_ref()?.node;
        let mut host = host(&self.shared, world, node).await.ok()?;
        let guest =
            in_time(node, host.ask_guest(HostGuestRequest { uid: vm.uid().to_string() })).await.ok()?;
        Some(GuestAddresses { vm: name.to_string(), addresses: addresses(&guest), guest: Some(guest) })
    }

    fn query_all(&self, world: &World, names: Vec<Name>) -> impl Stream<Item = GuestAddresses> {
        stream::iter(names)
            .map(move |name| self.query(world, name))
            .buffered(AT_ONCE)
            .filter_map(future::ready)
    }

    fn refresh_if_due(&self) {
        let Ok(mut refreshed) = self.refreshed.clone().try_lock_owned() else { return };
        if refreshed.is_some_and(|at| at.elapsed() < FRESH_FOR) {
            return;
        }
        let cache = self.clone();
        tokio::spawn(async move {
            let world = cache.shared.core.world();
            let found = cache.query_all(&world, world.vms.keys().cloned().collect());
            let found = found.map(|it| GuestAddresses { guest: None, ..it }).collect().await;
            *cache.known.lock() = found;
            *refreshed = Some(Instant::now());
        });
    }
}

fn addresses(guest: &VmGuest) -> Vec<String> {
    let all = guest.devices.iter().flat_map(|device| &device.addresses);
    let all = all.filter_map(|text| text.split('/').next()?.parse().ok());
    let is_useful = |address: &IpAddr| match address {
        IpAddr::V4(it) => !it.is_loopback() && !it.is_link_local(),
        IpAddr::V6(it) => !it.is_loopback() && !it.is_unicast_link_local(),
    };
    all.filter(is_useful).take(ADDRESSES_MAX).map(|it| it.to_string()).collect()
}

#[tonic::async_trait]
impl GuestAddressService for GuestAddressCache {
    async fn list_guest_addresses(
        &self,
        request: Request<ListGuestAddressesRequest>,
    ) -> Reply<GuestAddressList> {
        let names = &request.get_ref().vms;
        if names.is_empty() {
            self.refresh_if_due();
            return Ok(Response::new(GuestAddressList { vms: self.known.lock().clone() }));
        }
        if names.len() > NAMES_MAX {
            let detail = format!("it names {} VMs; the limit is {NAMES_MAX}", names.len());
            return Err(refuse(Rejection::invalid("too-many", "request", detail)));
        }
        let names = names.iter().map(|it| name("vm", "vms", it)).collect::<Result<_, _>>()?;
        let world = self.shared.world(0).await?;
        Ok(Response::new(GuestAddressList { vms: self.query_all(&world, names).collect().await }))
    }
}
