//! Tests a network that no router knows: its guests reach the outside, and are reached by a port and by an address there.
//! All of that must work again soon after the primary has handed over, and after it has died.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use pvc_process::Cmd;
use socket2::{Domain, Socket, Type};
use tokio::time::Instant;

use crate::bench::{Bench, eventually};

const SOON: Duration = Duration::from_secs(30);
/// How long a single connection may take. A lost packet is sent again after a second.
const ATTEMPT: Duration = Duration::from_millis(250);
const NETWORK: &str = "hidden";
const BRIDGE: &str = "vmbr1002";
const SUBNET: &str = "10.20.1.0/24";
const GATEWAY: &str = "10.20.1.1";
/// The guest's addresses: one has an address outside, the other a port.
const GUESTS: [&str; 2] = ["10.20.1.10", "10.20.1.11"];
/// The host behind whose bridge the guest is. It stays a standby, so that it does not die.
const HOME: &str = "hv3";
/// How long servers wait before they repeat something: longer than a hand-over takes.
const LATER: Duration = Duration::from_secs(2);
const CABLE: &str = "hidden0";
/// The guest's port, the outside port that leads to it, and the port of the server outside.
const PORTS: [u16; 3] = [80, 8080, 8081];

const ECHO_PORT: u16 = 7;

/// Runs code in a network namespace of this machine.
fn within<T: Send + 'static>(
    namespace: &str,
    code: impl FnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    let namespace = File::open(format!("/run/netns/{namespace}")).unwrap();
    std::thread::spawn(move || {
        // SAFETY: it changes only where this thread's new sockets are.
        let entered = unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) };
        assert_eq!(entered, 0, "{}", std::io::Error::last_os_error());
        code()
    })
}

/// Tells everybody who connects from which address that came, and then repeats what it hears, after some time.
fn serve(namespace: &str, port: u16) {
    let listener = within(namespace, move || TcpListener::bind(("0.0.0.0", port)).unwrap());
    let listener = listener.join().unwrap();
    // The thread ends with the test's process.
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let peer = stream.peer_addr().map(|peer| peer.ip().to_string()).unwrap_or_default();
                let _ = stream.write_all(format!("{peer}\n").as_bytes());
                let mut bytes = [0; 64];
                while let Ok(heard @ 1..) = stream.read(&mut bytes) {
                    std::thread::sleep(LATER);
                    let _ = stream.write_all(&bytes[..heard]);
                }
            });
        }
    });
}

/// Serves one connection: a greeting as that of `serve`, then an echo without delay.
fn serve_echo(namespace: &str) {
    let listener = within(namespace, || TcpListener::bind(("0.0.0.0", ECHO_PORT)).unwrap()).join().unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        stream.write_all(b"\n")?;
        std::io::copy(&mut &stream, &mut &stream)
    });
}

/// Exchanges more than the largest TCP window.
async fn exchange_much(mut stream: TcpStream) -> TcpStream {
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream.set_nodelay(true).unwrap();
    let exchange = tokio::task::spawn_blocking(move || {
        let mut piece = vec![0; 64 << 10];
        for _ in 0..128 {
            stream.write_all(&piece).unwrap();
            stream.read_exact(&mut piece).expect("the connection goes on");
        }
        stream
    });
    exchange.await.unwrap()
}

/// Connects from an address in a namespace, and returns the connection and the address that the server sees.
async fn connect(namespace: &str, from: &str, to: SocketAddr) -> Option<(TcpStream, String)> {
    let from = SocketAddr::new(from.parse().unwrap(), 0);
    let connecting = within(namespace, move || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&from.into()).unwrap();
        socket.connect_timeout(&to.into(), ATTEMPT).ok()?;
        let mut stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(ATTEMPT)).ok()?;
        let (mut line, mut byte) = (String::new(), [0]);
        while stream.read_exact(&mut byte).is_ok() && byte != *b"\n" {
            line.push(char::from(byte[0]));
        }
        Some((stream, line))
    });
    tokio::task::spawn_blocking(|| connecting.join().unwrap()).await.unwrap()
}

/// The guest's namespace and its cable to the bridge of its host. They are removed with this value.
struct Cable {
    home: String,
    guest: String,
}

impl Drop for Cable {
    fn drop(&mut self) {
        for words in [format!("-n {} link del {CABLE}", self.home), format!("netns del {}", self.guest)] {
            let _ = Cmd::new("ip").args(words.split(' ')).run_blocking(SOON);
        }
    }
}

struct Site<'a> {
    bench: &'a Bench,
    router: String,
    guest: String,
    /// A server behind the router.
    behind: SocketAddr,
    /// Where the guest is reached: by its own address outside, and by a port of another one.
    outside: [SocketAddr; 2],
}

impl Site<'_> {
    async fn out(&self, from: &str) -> Option<(TcpStream, String)> {
        connect(&self.guest, from, self.behind).await
    }

    async fn come(&self, to: SocketAddr) -> Option<(TcpStream, String)> {
        connect(&self.router, "0.0.0.0", to).await
    }

    /// Whether a new connection works in each of the ways.
    async fn all_work(&self) -> bool {
        let [address, port] = self.outside;
        let all = tokio::join!(self.out(GUESTS[0]), self.out(GUESTS[1]), self.come(address), self.come(port));
        all.0.is_some() && all.1.is_some() && all.2.is_some() && all.3.is_some()
    }

    async fn work_again(&self, what: &str, since: Instant) {
        eventually(&format!("connections after {what}"), SOON, async || self.all_work().await.then_some(()))
            .await;
        println!("new connections to and from guests work {:.2?} after {what}", since.elapsed());
    }

    /// The hosts that have the guest's address outside.
    async fn holders(&self) -> Vec<&'static str> {
        let mut holders = Vec::new();
        for host in ["hv1", "hv2", "hv3"] {
            let shown = self.bench.try_local(&["exec", host, "ip", "-4", "-br", "address"]).await;
            if shown.unwrap_or_default().contains(&format!(" {}/32", self.outside[0].ip())) {
                holders.push(host);
            }
        }
        holders
    }
}

#[tokio::test]
#[ignore = "it takes a minute"]
async fn guests_and_the_outside_reach_each_other() {
    let bench = Bench::new();
    bench.require_pvcd();
    bench.local(&["up"]).await;
    let (site, cable) = lay_out(&bench).await;
    eventually("connections in all ways", SOON, async || site.all_work().await.then_some(())).await;
    // One of the guest's addresses has its own outside. The other one is the primary's.
    let (_, own) = site.out(GUESTS[0]).await.unwrap();
    let (_, hidden) = site.out(GUESTS[1]).await.unwrap();
    assert_eq!(own, site.outside[0].ip().to_string());
    assert!(own != hidden && !GUESTS.contains(&hidden.as_str()), "{hidden}");
    for outside in site.outside {
        assert!(
            connect(&site.guest, GUESTS[0], outside).await.is_some(),
            "a guest reaches itself by {outside}"
        );
    }

    for host in ["hv2", "hv3"] {
        // The host sees only the translated address.
        let server = SocketAddr::new(crate::host_networks::upstream_address(&bench, host).await, 22);
        serve(&format!("pvc-{}-{host}", bench.name), server.port());
        let primary = format!("pvc-{}-hv1", bench.name);
        assert!(connect(&primary, "0.0.0.0", server).await.is_some());
        for guest in GUESTS {
            assert!(
                connect(&site.guest, guest, server).await.is_none(),
                "{guest} reaches {host} at {server}"
            );
        }
    }

    let [address, port] = site.outside;
    let streams = [site.come(address).await.unwrap().0, site.come(port).await.unwrap().0];
    for mut stream in &streams {
        stream.write_all(b"still").unwrap();
    }
    serve_echo(&site.guest);
    let (echo, _) = site.come(SocketAddr::new(address.ip(), ECHO_PORT)).await.unwrap();
    // The role was with hv1, which founded the cluster.
    let begun = Instant::now();
    bench.pvc(&["node", "primary", "hv2"]).await;
    site.work_again("a hand-over was requested", begun).await;
    assert_eq!(site.holders().await, ["hv2"]);
    // The same addresses mean the same on every host, so connections go on, also if the guest is the first to speak.
    for mut stream in streams {
        stream.set_read_timeout(Some(SOON)).unwrap();
        let mut heard = [0; 5];
        let answered = tokio::task::spawn_blocking(move || stream.read_exact(&mut heard).map(|()| heard));
        assert_eq!(&answered.await.unwrap().unwrap(), b"still");
    }
    // Each of the two returns to a connection of which it has missed a part.
    let mut echo = exchange_much(echo).await;
    for primary in ["hv1", "hv2"] {
        bench.pvc(&["node", "primary", primary]).await;
        echo = exchange_much(echo).await;
    }

    let begun = Instant::now();
    bench.local(&["power", "hv2", "off"]).await;
    while site.all_work().await {
        assert!(begun.elapsed() < SOON, "its host is off");
    }
    site.work_again("the primary's host was powered off", begun).await;
    bench.local(&["power", "hv2", "on"]).await;
    eventually("all hosts", SOON, async || (bench.reachable().await == 3).then_some(())).await;
    assert_eq!(site.holders().await.len(), 1);

    crate::obstacles::are_faults(&bench).await;
    drop(cable);
    bench.pvc(&["network", "remove", NETWORK, "-y"]).await;
    eventually("the external IP is gone", SOON, async || site.holders().await.is_empty().then_some(())).await;
    bench.local(&["down"]).await;
}

async fn lay_out(bench: &Bench) -> (Site<'_>, Cable) {
    let status = bench.status().await;
    let router: IpAddr = status["router"]["address"].as_str().unwrap().parse().unwrap();
    let IpAddr::V4(v4) = router else { panic!("the router has an IPv4 address") };
    let [a, b, c, _] = v4.octets();
    let outside = [77, 78].map(|last| IpAddr::from([a, b, c, last]));
    let asn = status["router"]["asn"].to_string();
    bench.pvc(&["network", "peer", "add", "outside", &v4.to_string(), "--asn", &asn]).await;
    bench
        .pvc(&["network", "add", "1002", "-d", NETWORK, "-n", "hidden.test", "-i", SUBNET, "-g", GATEWAY])
        .await;
    let namespace = format!("pvc-{}-router", bench.name);
    router_knows_it(&namespace, true).await;
    bench.pvc(&["network", "modify", NETWORK, "--nat", "on"]).await;
    router_knows_it(&namespace, false).await;
    let [own, shared] = outside.map(|address| address.to_string());
    let (port, target) = (PORTS[1].to_string(), format!("{}:{}", GUESTS[1], PORTS[0]));
    bench.pvc(&["network", "address", "add", NETWORK, &own, "--to", GUESTS[0]]).await;
    let add =
        ["network", "forward", "add", NETWORK, "web", "--port", &port, "--address", &shared, "--to", &target];
    bench.pvc(&add).await;

    eventually("the network's bridge", SOON, async || {
        bench.try_local(&["exec", HOME, "ip", "link", "show", BRIDGE]).await.ok()
    })
    .await;
    let guest = format!("pvc-{}-guest", bench.name);
    let home = format!("pvc-{}-{HOME}", bench.name);
    let cable = Cable { home: home.clone(), guest: guest.clone() };
    for words in [
        format!("netns add {guest}"),
        format!("-n {home} link add {CABLE} mtu 1400 type veth peer name eth0 mtu 1400 netns {guest}"),
        format!("-n {home} link set {CABLE} master {BRIDGE} up"),
        format!("-n {guest} link set eth0 up"),
        format!("-n {guest} address add {}/24 dev eth0", GUESTS[0]),
        format!("-n {guest} address add {}/24 dev eth0", GUESTS[1]),
        format!("-n {guest} route add default via {GATEWAY}"),
    ] {
        Cmd::new("ip").args(words.split(' ')).run(SOON).await.unwrap_or_else(|error| panic!("{error}"));
    }
    let router = namespace;
    serve(&guest, PORTS[0]);
    serve(&router, PORTS[2]);
    let outside = [SocketAddr::new(outside[0], PORTS[0]), SocketAddr::new(outside[1], PORTS[1])];
    (Site { bench, router, guest, behind: "198.51.100.1:8081".parse().unwrap(), outside }, cable)
}

/// Whether the router learns the network from the cluster within some time, or forgets it.
async fn router_knows_it(router: &str, knows: bool) {
    eventually(&format!("{SUBNET} is known to the router: {knows}"), SOON, async || {
        let routes = Cmd::new("ip").args(["-n", router, "route", "show", SUBNET]).run(SOON).await.ok()?;
        (routes.stdout_text().trim().is_empty() != knows).then_some(())
    })
    .await;
}
