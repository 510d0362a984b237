//! Advertises the gateways as IPv6 routers: when they are added, regularly, and to each guest that asks.
//!
//! dnsmasq could do this too, but there are two reasons against it. For each advertisement it reads all devices and
//! addresses from the kernel; with a thousand networks that blocks it for seconds, in which it serves no DHCP. And a
//! primary that is cut off serves no DHCP, but is still the router of its guests.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::MaybeUninit;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::advert::{set_router_lifetime, withdrawal};

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
const ROUTER_SOLICITATION: u8 = 133;
/// Neighbours ignore packets that a router has forwarded.
const HOPS: u32 = 255;
/// As in RFC 4861: the first few are sent soon after each other, the others at random intervals between these two.
const FIRST_ROUNDS: u8 = 3;
const BETWEEN_FIRST: Duration = Duration::from_secs(16);
const BETWEEN: (Duration, Duration) = (Duration::from_secs(200), Duration::from_secs(600));
/// How often outdated information is withdrawn, and the interval: the shortest that this RFC allows.
const LAST_ROUNDS: u8 = 3;
const BETWEEN_LAST: Duration = Duration::from_secs(3);
/// Sending is tried again after this time, because a gateway's own address may be added a moment later.
const AGAIN: Duration = Duration::from_millis(200);
/// The minimum interval between two answers on a link, for guests that ask again and again.
const ANSWER_EVERY: Duration = Duration::from_millis(100);
/// The kernel's memory limit per socket for multicast groups. Older kernels allow less than a thousand networks need.
const SOCKET_MEMORY: (&str, u64) = ("/proc/sys/net/core/optmem_max", 1 << 20);

/// The messages, by the index of the device.
pub(super) type Adverts = BTreeMap<u32, Vec<u8>>;

pub(super) struct Router {
    socket: Arc<AsyncFd<Socket>>,
    task: JoinHandle<()>,
    said: watch::Sender<Adverts>,
    joined: BTreeSet<u32>,
}

impl Drop for Router {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Router {
    /// `farewells`: the messages for links that no longer have a router.
    pub fn open(farewells: Adverts) -> io::Result<Router> {
        let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
        hear_solicitations(&socket)?;
        socket.set_nonblocking(true)?;
        socket.set_multicast_hops_v6(HOPS)?;
        socket.set_unicast_hops_v6(HOPS)?;
        socket.set_multicast_loop_v6(false)?;
        // SAFETY: a `Socket` owns its descriptor, names always the same, and closes it when it is dropped, which is after this.
        let socket = Arc::new(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?);
        let (said, saying) = watch::channel(Adverts::new());
        let withdrawn =
            farewells.into_iter().map(|(index, message)| Withdrawn::new(index, message)).collect();
        let task = tokio::spawn(speak(Arc::clone(&socket), saying, withdrawn));
        Ok(Router { socket, task, said, joined: BTreeSet::new() })
    }

    /// Replaces the advertisements. Returns whether they have changed.
    pub fn say(&mut self, adverts: Adverts) -> io::Result<bool> {
        let socket = self.socket.get_ref();
        for index in self.joined.iter().filter(|index| !adverts.contains_key(index)) {
            // The device is gone, or will be soon, so an error does not matter.
            let _ = socket.leave_multicast_v6(&ALL_ROUTERS, *index);
        }
        self.joined.retain(|index| adverts.contains_key(index));
        for index in adverts.keys() {
            if !self.joined.contains(index) {
                socket.join_multicast_v6(&ALL_ROUTERS, *index)?;
                self.joined.insert(*index);
            }
        }
        Ok(self.said.send_if_modified(|said| {
            let news = *said != adverts;
            *said = adverts;
            news
        }))
    }
}

/// Raises the memory limit for multicast groups. That of older kernels is enough for 400 networks, or for 200 with
/// DHCPv6.
pub(super) fn make_room_for_groups() {
    let (file, wanted) = SOCKET_MEMORY;
    let there = std::fs::read_to_string(file).ok().and_then(|text| text.trim().parse::<u64>().ok());
    if there.is_some_and(|there| there < wanted) {
        // This fails in containers. If the limit is too low there, joining a group fails, and that error is reported.
        let _ = std::fs::write(file, wanted.to_string());
    }
}

/// Receives only router solicitations, and no other ICMPv6 messages (RFC 3542 section 3.2).
fn hear_solicitations(socket: &Socket) -> io::Result<()> {
    const ICMP6_FILTER: libc::c_int = 1;
    let mut filter = [u32::MAX; 8];
    filter[usize::from(ROUTER_SOLICITATION >> 5)] &= !(1 << (ROUTER_SOLICITATION & 31));
    let length = libc::socklen_t::try_from(size_of_val(&filter)).map_err(io::Error::other)?;
    // SAFETY: the kernel reads `length` bytes of `filter`, and keeps no pointer.
    let set = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_ICMPV6,
            ICMP6_FILTER,
            filter.as_ptr().cast(),
            length,
        )
    };
    if set == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

struct Link {
    message: Vec<u8>,
    due: Instant,
    rounds: u8,
    answered: Option<Instant>,
}

/// A message that withdraws outdated information on a link.
struct Withdrawn {
    index: u32,
    message: Vec<u8>,
    due: Instant,
    rounds: u8,
}

impl Withdrawn {
    fn new(index: u32, message: Vec<u8>) -> Withdrawn {
        Withdrawn { index, message, due: Instant::now(), rounds: LAST_ROUNDS }
    }
}

async fn speak(
    socket: Arc<AsyncFd<Socket>>,
    mut saying: watch::Receiver<Adverts>,
    mut withdrawn: Vec<Withdrawn>,
) {
    let mut links: BTreeMap<u32, Link> = BTreeMap::new();
    loop {
        let next = links.values().map(|link| link.due).chain(withdrawn.iter().map(|one| one.due)).min();
        tokio::select! {
            changed = saying.changed() => {
                if changed.is_err() {
                    return;
                }
                withdrawn.extend(take(&mut links, &saying.borrow_and_update()));
            }
            ready = socket.readable() => {
                let Ok(mut ready) = ready else { return };
                if let Ok(Err(error)) = ready.try_io(|socket| answer(socket.get_ref(), &mut links)) {
                    tracing::debug!(%error, "router solicitations can't be received");
                    tokio::time::sleep(AGAIN).await;
                }
            }
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                withdraw(socket.get_ref(), &mut withdrawn, &mut links);
                advertise(socket.get_ref(), &mut links);
            }
        }
    }
}

/// Schedules new and changed advertisements for now. Returns the messages that withdraw the old ones.
fn take(links: &mut BTreeMap<u32, Link>, adverts: &Adverts) -> Vec<Withdrawn> {
    let changed = links.iter().filter(|(index, link)| adverts.get(index) != Some(&link.message));
    let withdrawn = changed.filter_map(|(index, link)| {
        let message = withdrawal(&link.message, adverts.get(index).map(Vec::as_slice))?;
        Some(Withdrawn::new(*index, message))
    });
    let withdrawn = withdrawn.collect();
    links.retain(|index, link| adverts.get(index) == Some(&link.message));
    for (index, message) in adverts {
        links.entry(*index).or_insert_with(|| Link {
            message: message.clone(),
            due: Instant::now(),
            rounds: FIRST_ROUNDS,
            answered: None,
        });
    }
    withdrawn
}

fn withdraw(socket: &Socket, withdrawn: &mut Vec<Withdrawn>, links: &mut BTreeMap<u32, Link>) {
    let now = Instant::now();
    for one in withdrawn.iter_mut().filter(|one| one.due <= now) {
        // The link may have lost its router since the first round.
        set_router_lifetime(&mut one.message, links.get(&one.index).map(|link| &link.message[..]));
        // If the device is gone, there is nobody to inform.
        let to = SocketAddrV6::new(ALL_NODES, 0, 0, one.index);
        let _ = socket.send_to(&one.message, &SockAddr::from(to));
        (one.due, one.rounds) = (now + BETWEEN_LAST, one.rounds - 1);
        if let Some(link) = links.get_mut(&one.index) {
            link.due = now;
        }
    }
    withdrawn.retain(|one| one.rounds > 0);
}

fn advertise(socket: &Socket, links: &mut BTreeMap<u32, Link>) {
    let now = Instant::now();
    for (index, link) in links.iter_mut().filter(|(_, link)| link.due <= now) {
        let to = SocketAddrV6::new(ALL_NODES, 0, 0, *index);
        link.due = now
            + match socket.send_to(&link.message, &SockAddr::from(to)) {
                Err(_) => AGAIN,
                Ok(_) if link.rounds > 1 => {
                    link.rounds -= 1;
                    BETWEEN_FIRST
                }
                Ok(_) => rand::random_range(BETWEEN.0..BETWEEN.1),
            };
    }
}

/// Receives one solicitation, and answers its sender.
fn answer(socket: &Socket, links: &mut BTreeMap<u32, Link>) -> io::Result<()> {
    let mut packet = [MaybeUninit::uninit(); 256];
    let (length, from) = socket.recv_from(&mut packet)?;
    // SAFETY: the first byte is written when there is one.
    let kind = if length > 0 { unsafe { packet[0].assume_init() } } else { 0 };
    let from = from.as_socket_ipv6().filter(|from| from.ip().is_unicast_link_local());
    // A guest without an address is not answered directly. It asks again, or receives the next regular advertisement.
    let (Some(from), ROUTER_SOLICITATION) = (from, kind) else { return Ok(()) };
    let Some(link) = links.get_mut(&from.scope_id()) else { return Ok(()) };
    if link.answered.is_none_or(|answered| answered.elapsed() >= ANSWER_EVERY) {
        link.answered = Some(Instant::now());
        let to = SocketAddrV6::new(*from.ip(), 0, 0, from.scope_id());
        let _ = socket.send_to(&link.message, &SockAddr::from(to));
    }
    Ok(())
}
