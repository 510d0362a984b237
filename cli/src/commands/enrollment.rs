//! `pvc node enroll`, `pending`, `accept`, `expect` and `forget`.

use pvc_model::enrollment::{find_disk, named_disks};
use pvc_proto::v1::{
    AcceptNewHostRequest, CloseEnrollmentRequest, DeleteNewHostRequest, Enrollment, ExpectNewHostRequest,
    GetEnrollmentRequest, GetNewHostRequest, HostDisk, InstallOrder, ListNewHostsRequest, NewHost,
    OpenEnrollmentRequest, WatchNewHostsRequest,
};

use crate::args::enrollment::{Enroll, EnrollmentCommand, Order, PendingList};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::listing::{self, Listing};
use crate::show;
use crate::spec::size::show_bytes;

pub async fn run(cx: &mut Context<'_>, command: EnrollmentCommand) -> Result<(), Failure> {
    match command {
        EnrollmentCommand::Enroll(enroll) => self::enroll(cx, enroll).await,
        EnrollmentCommand::Pending(list) => listing::run(cx, &list, list.watch).await,
        EnrollmentCommand::Accept { code, order } => {
            if let (Some(disk), true) = (&order.disk, order.wipe) {
                let host = cx.call(GetNewHostRequest { name: code.clone(), consistency: 0 }).await?;
                confirm_wipe(cx, &host, disk)?;
            }
            let request =
                AcceptNewHostRequest { name: code, order: Some(order.into()), request_id: request_id() };
            let host = cx.call(request).await?;
            done(cx, &host, "is being installed; see `pvc node pending`")
        }
        EnrollmentCommand::Expect { mac, order } => {
            let request = ExpectNewHostRequest { mac, order: Some(order.into()), request_id: request_id() };
            let host = cx.call(request).await?;
            done(cx, &host, "is expected: let it boot from the network while `pvc node enroll` is open")
        }
        EnrollmentCommand::Forget { name } => {
            let reply =
                cx.call(DeleteNewHostRequest { name: name.clone(), request_id: request_id() }).await?;
            cx.done(&reply, &name, format!("new-host/{name} is forgotten"))
        }
    }
}

async fn enroll(cx: &mut Context<'_>, enroll: Enroll) -> Result<(), Failure> {
    let enrollment = if enroll.show {
        cx.call(GetEnrollmentRequest { consistency: 0 }).await?
    } else if enroll.stop {
        cx.call(CloseEnrollmentRequest { request_id: request_id() }).await?
    } else {
        let addresses = enroll.addresses;
        let request = OpenEnrollmentRequest {
            lifetime_seconds: enroll.lifetime.as_secs(),
            first_address: addresses.map(|range| range.first.to_string()).unwrap_or_default(),
            last_address: addresses.map(|range| range.last.to_string()).unwrap_or_default(),
            node: enroll.on.unwrap_or_default(),
            request_id: request_id(),
        };
        cx.call(request).await?
    };
    cx.reply(&enrollment, |colour| show::enrollment::page(&enrollment, colour), || names(&enrollment))
}

/// The node that serves new hosts.
fn names(enrollment: &Enrollment) -> Vec<String> {
    Some(enrollment.served_by.clone()).filter(|node| !node.is_empty()).into_iter().collect()
}

fn confirm_wipe(cx: &mut Context<'_>, host: &NewHost, disk: &str) -> Result<(), Failure> {
    let disks: &[HostDisk] = host.hardware.as_ref().map_or(&[], |hardware| &hardware.disks);
    let describe = |name| match find_disk(disks, name, |disk| (&disk.name, &disk.serial)) {
        Some(found) => format!("{name} ({} {})", show_bytes(found.size_bytes), found.model),
        None => name.to_owned(),
    };
    let described: Vec<String> = named_disks(disk).map(describe).collect();
    cx.confirm(disk, &format!("all data on the server's disk {} is lost", described.join(" and ")))
}

fn done(cx: &mut Context<'_>, host: &NewHost, what: &str) -> Result<(), Failure> {
    let name = show::words::name(host.meta.as_ref()).to_owned();
    let node = host.order.as_ref().map(|order| order.node.as_str()).unwrap_or_default();
    cx.done(host, &name, format!("new-host/{name} becomes node/{node}: it {what}"))
}

impl From<Order> for InstallOrder {
    fn from(order: Order) -> Self {
        InstallOrder {
            node: order.node,
            disk: order.disk.unwrap_or_default(),
            wipe: order.wipe,
            address: order.address.map(|address| address.to_string()).unwrap_or_default(),
            accepted_by: String::new(),
        }
    }
}

impl Listing for PendingList {
    type Request = ListNewHostsRequest;
    type Watch = WatchNewHostsRequest;

    fn request(&self) -> ListNewHostsRequest {
        let name_filter = self.limit.clone().unwrap_or_default();
        ListNewHostsRequest { name_filter, ..Default::default() }
    }

    fn watch(&self, start_revision: u64) -> Option<WatchNewHostsRequest> {
        let name_filter = self.limit.clone().unwrap_or_default();
        Some(WatchNewHostsRequest { name_filter, start_revision })
    }

    fn table(hosts: &[&NewHost], colour: bool) -> String {
        show::enrollment::table(hosts, colour)
    }
}
