//! `GuestAddressService`. Agents are asked only while somebody wants to know.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, future, stream};
use parking_lot::Mutex;
use pvc_model::{Name, World};
use pvc_proto::internal::v1::HostGuestRequest;
use pvc_proto::v1::guest_address_service_server::GuestAddressService;
use pvc_proto::v1::{GuestAddressList, GuestAddresses, ListGuestAddressesRequest};
use tokio::time::Instant;
use tonic::{Request, Response};

use super::hosts::in_time;
use super::objects::Reply;
use super::shared::Shared;
use super::states::is_running;
use super::vm::host::host;

const FRESH_FOR: Duration = Duration::from_secs(60);
const AT_ONCE: usize = 16;
/// A guest decides what its agent says.
const ADDRESSES_MAX: usize = 8;

#[derive(Clone)]
pub struct GuestAddressCache {
    shared: Shared,
    known: Arc<Mutex<Vec<GuestAddresses>>>,
    /// Held while the agents are asked. Then it has the time of that.
    asking: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl GuestAddressCache {
    pub fn new(shared: Shared) -> Self {
        GuestAddressCache { shared, known: Arc::default(), asking: Arc::default() }
    }

    async fn ask(&self, world: &World, name: Name) -> Option<GuestAddresses> {
        let vm = world.vms.get(&name).filter(|vm| is_running(world, vm))?;
        let node = &vm.placement.as_ref()?.node;
        let guest = in_time(
            node,
            host(&self.shared, world, node)
                .await
                .ok()?
                .ask_guest(HostGuestRequest { uid: vm.uid().to_string() }),
        )
        .await
        .ok()?;
        let all = guest
            .devices
            .iter()
            .flat_map(|device| &device.addresses)
            .filter_map(|text| text.split('/').next()?.parse().ok());
        let is_useful = |address: &IpAddr| match address {
            IpAddr::V4(it) => !it.is_loopback() && !it.is_link_local(),
            IpAddr::V6(it) => !it.is_loopback() && !it.is_unicast_link_local(),
        };
        Some(GuestAddresses {
            vm: name.to_string(),
            addresses: all.filter(is_useful).take(ADDRESSES_MAX).map(|it| it.to_string()).collect(),
        })
    }

    async fn refresh(&self) {
        let world = self.shared.core.world();
        let names = stream::iter(world.vms.keys().cloned().collect::<Vec<_>>());
        let found = names
            .map(|name| self.ask(&world, name))
            .buffered(AT_ONCE)
            .filter_map(future::ready)
            .collect()
            .await;
        *self.known.lock() = found;
    }
}

#[tonic::async_trait]
impl GuestAddressService for GuestAddressCache {
    async fn list_guest_addresses(
        &self,
        request: Request<ListGuestAddressesRequest>,
    ) -> Reply<GuestAddressList> {
        if !request.get_ref().cached {
            let mut asked = self.asking.lock().await;
            self.refresh().await;
            *asked = Some(Instant::now());
        } else if let Ok(mut asked) = self.asking.clone().try_lock_owned()
            && asked.is_none_or(|at| at.elapsed() >= FRESH_FOR)
        {
            let cache = self.clone();
            tokio::spawn(async move {
                cache.refresh().await;
                *asked = Some(Instant::now());
            });
        }
        Ok(Response::new(GuestAddressList { vms: self.known.lock().clone() }))
    }
}
