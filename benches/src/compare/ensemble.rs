//! Three servers of one system: starting and killing them, and finding the leader. Each system uses its
//! default settings. Exceptions are explained where they are set.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use pvc_identity::{Ca, Credentials, LeafSpec};
use pvc_process::{Cmd, Daemon, DaemonLogs};
use raft_store_server::hosts;
use tokio::time::{Instant, sleep, timeout};

use super::target::Clients;
use super::zookeeper;
use crate::daemons::{Cluster, Host, issue};

const GRACE: Duration = Duration::from_secs(15);
const PATIENCE: Duration = Duration::from_secs(60);
const DEADLINE: Duration = Duration::from_secs(10);

pub const HOSTS: usize = 3;

pub(super) fn address(host: usize) -> std::net::Ipv4Addr {
    hosts::address(host as u8)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum System {
    Zookeeper,
    /// ZooKeeper with mutual TLS for clients and peers
    ZookeeperTls,
    Etcd,
    /// etcd with mutual TLS for clients and peers
    EtcdTls,
    /// The store alone, by `raft-store-server`
    #[value(name = "ours")]
    Bare,
    /// The whole path: `pvcd` with TLS, roles, the commit pipeline and gRPC
    Pvcd,
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            System::Zookeeper => "zookeeper",
            System::ZookeeperTls => "zookeeper-tls",
            System::Etcd => "etcd",
            System::EtcdTls => "etcd-tls",
            System::Bare => "ours",
            System::Pvcd => "pvcd",
        })
    }
}

impl System {
    pub fn port(self) -> u16 {
        match self {
            System::Zookeeper => 2181,
            System::ZookeeperTls => 2281,
            System::Etcd => 2379,
            System::EtcdTls => 2479,
            System::Bare => 7000,
            System::Pvcd => 7741,
        }
    }
}

pub struct Ensemble {
    pub system: System,
    dir: PathBuf,
    bare: PathBuf,
    servers: [Option<Daemon>; HOSTS],
    /// Used with `Pvcd`, instead of the servers.
    cluster: Option<Cluster>,
    /// Used with `EtcdTls` and `ZookeeperTls`, by servers and clients alike.
    credentials: Option<Credentials>,
}

impl Ensemble {
    /// An ensemble without data, below `dir`. `bare` is the program for our own servers.
    pub fn new(system: System, dir: &Path, bare: &Path) -> Result<Ensemble> {
        let dir = dir.join(system.to_string());
        for host in 1..=HOSTS {
            std::fs::create_dir_all(dir.join(host.to_string()))?;
        }
        let credentials = matches!(system, System::EtcdTls | System::ZookeeperTls)
            .then(|| credentials(&dir))
            .transpose()?;
        Ok(Ensemble {
            system,
            dir,
            bare: bare.to_owned(),
            servers: [None, None, None],
            cluster: None,
            credentials,
        })
    }

    /// How clients connect to the ensemble.
    pub fn clients(&self) -> Clients {
        let trust = self.cluster.as_ref().map(Cluster::admin_trust);
        Clients {
            system: self.system,
            endpoints: (1..=HOSTS).map(|host| self.endpoint(host)).collect(),
            trust,
            credentials: self.credentials.clone(),
        }
    }

    pub fn endpoint(&self, host: usize) -> String {
        format!("{}:{}", address(host), self.system.port())
    }

    pub fn pids(&self) -> Vec<u32> {
        let daemons = self.cluster.iter().flat_map(|cluster| cluster.hosts.iter().filter_map(Host::pid));
        self.servers.iter().flatten().map(Daemon::pid).chain(daemons).collect()
    }

    /// The data directory of a server.
    pub fn data(&self, host: usize) -> PathBuf {
        match &self.cluster {
            Some(cluster) => cluster.hosts[host - 1].config.data_dir.clone(),
            None => self.dir.join(host.to_string()).join("data"),
        }
    }

    fn runs(&self, host: usize) -> bool {
        let daemon = self.cluster.as_ref().and_then(|cluster| cluster.hosts[host - 1].pid());
        self.servers[host - 1].is_some() || daemon.is_some()
    }

    /// Starts the servers that are not running.
    pub fn start(&mut self) -> Result<()> {
        if let Some(cluster) = &mut self.cluster {
            cluster.hosts.iter_mut().filter(|host| host.pid().is_none()).for_each(Host::start);
            return Ok(());
        }
        for host in 1..=HOSTS {
            if self.servers[host - 1].is_none() {
                self.servers[host - 1] = Some(self.start_one(host)?);
            }
        }
        Ok(())
    }

    /// The first start: founds the cluster if necessary, and waits until it is ready.
    pub async fn found(&mut self) -> Result<()> {
        if self.system == System::Pvcd {
            // The daemons' directories go here. This can be set only once. The second time it has the same
            // value already.
            let _ = tempfile::env::override_temp_dir(&self.dir);
            self.cluster = Some(Cluster::of_three_with(onto_its_host).await);
            return self.ready().await;
        }
        self.start()?;
        if self.system == System::Bare {
            let members: Vec<String> =
                (1..=HOSTS).map(|host| format!("{host}={}", self.endpoint(host))).collect();
            Cmd::new(&self.bare).arg("found").args(members).run(PATIENCE).await?;
        }
        self.ready().await
    }

    fn start_one(&self, host: usize) -> Result<Daemon> {
        let dir = self.dir.join(host.to_string());
        let data = self.data(host);
        std::fs::create_dir_all(&data)?;
        let cmd = match self.system {
            System::Zookeeper | System::ZookeeperTls => {
                std::fs::write(data.join("myid"), host.to_string())?;
                let config = dir.join("zoo.cfg");
                std::fs::write(&config, zookeeper::config(&data, address(host), self.credentials.as_ref())?)?;
                // The same heap limit as in ZooKeeper's own start script. Debian's jar does not name what TLS needs of Netty.
                let jars = ["zookeeper", "netty-codec", "netty-resolver"]
                    .map(|jar| format!("/usr/share/java/{jar}.jar"));
                Cmd::new("java")
                    .args([
                        "-Xmx1000m",
                        "-cp",
                        &jars.join(":"),
                        "org.apache.zookeeper.server.quorum.QuorumPeerMain",
                    ])
                    .arg(config)
            }
            System::Etcd | System::EtcdTls => {
                let scheme = if self.credentials.is_some() { "https" } else { "http" };
                let url = |host: usize, port: u16| format!("{scheme}://{}:{port}", address(host));
                let port = self.system.port();
                let (client, peer) = (url(host, port), url(host, port + 1));
                let cluster: Vec<String> =
                    (1..=HOSTS).map(|h| format!("n{h}={}", url(h, port + 1))).collect();
                let tls = |side: &str| {
                    let file = |option: &str, name: &str| {
                        format!("--{side}{option}={}", self.dir.join(name).display())
                    };
                    let files = [
                        file("cert-file", "node.pem"),
                        file("key-file", "node.key"),
                        file("trusted-ca-file", "ca.pem"),
                    ];
                    files.into_iter().chain([format!("--{side}client-cert-auth")])
                };
                Cmd::new("etcd")
                    .args(["--name", &format!("n{host}"), "--log-level", "error", "--logger", "zap"])
                    .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                    .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                    .args(["--initial-cluster", &cluster.join(","), "--initial-cluster-state", "new"])
                    .args(tls("").chain(tls("peer-")).filter(|_| self.credentials.is_some()))
                    .arg("--data-dir")
                    .arg(&data)
            }
            System::Bare => Cmd::new(&self.bare)
                .args(["serve", "--id", &host.to_string(), "--listen", &self.endpoint(host), "--dir"])
                .arg(&data),
            System::Pvcd => anyhow::bail!("daemons are started by their cluster"),
        };
        let logs = DaemonLogs::joined(dir.join("out"));
        Ok(cmd.in_netns(hosts::name(host as u8)).spawn_daemon(&logs)?)
    }

    /// Waits until every running server answers a read and accepts a write.
    pub async fn ready(&self) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        for host in 1..=HOSTS {
            if !self.runs(host) {
                continue;
            }
            let clients = self.clients();
            loop {
                let tried = timeout(Duration::from_secs(2), async {
                    let mut client = clients.connect(host - 1).await?;
                    client.create("ready", b"1").await?;
                    client.get_lin("ready").await
                });
                match tried.await {
                    Ok(Ok(_)) => break,
                    Ok(Err(error)) if Instant::now() > until => {
                        return Err(error).context(format!(
                            "{} does not get ready:\n{}",
                            self.system,
                            self.said()
                        ));
                    }
                    Err(_) if Instant::now() > until => {
                        anyhow::bail!("{} does not get ready:\n{}", self.system, self.said())
                    }
                    _ => sleep(Duration::from_millis(20)).await,
                }
            }
        }
        Ok(())
    }

    /// The host of the leader.
    pub async fn leader(&self) -> Result<usize> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            for host in 1..=HOSTS {
                if self.runs(host) && self.leads(host).await.unwrap_or(false) {
                    return Ok(host);
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
        anyhow::bail!("{} has no leader", self.system)
    }

    async fn leads(&self, host: usize) -> Result<bool> {
        match self.system {
            System::Zookeeper | System::ZookeeperTls => {
                use tokio::io::{AsyncReadExt, AsyncWriteExt};
                let asked = timeout(DEADLINE, async {
                    let mut stream =
                        tokio::net::TcpStream::connect((address(host), zookeeper::plain_port(self.system)))
                            .await?;
                    stream.write_all(b"srvr").await?;
                    let mut text = String::new();
                    stream.read_to_string(&mut text).await?;
                    anyhow::Ok(text)
                });
                Ok(asked.await??.contains("Mode: leader"))
            }
            System::Etcd | System::EtcdTls => {
                let mut client = self.clients().etcd(&self.endpoint(host)).await?;
                let status = timeout(DEADLINE, client.status()).await??;
                Ok(status.header().is_some_and(|header| header.member_id() == status.leader()))
            }
            System::Bare => {
                let mut client =
                    raft_store_server::client::Client::connect(&self.endpoint(host), DEADLINE).await?;
                Ok(timeout(DEADLINE, client.status()).await??.leads)
            }
            System::Pvcd => {
                let cluster = self.cluster.as_ref().context("no cluster")?;
                Ok(cluster.leader().await == cluster.hosts[host - 1].config.node)
            }
        }
    }

    /// The current term of our store.
    pub async fn term(&self) -> Result<u64> {
        let leader = self.leader().await?;
        let mut client = raft_store_server::client::Client::connect(&self.endpoint(leader), DEADLINE).await?;
        Ok(timeout(DEADLINE, client.status()).await??.term)
    }

    /// Kills a server with SIGKILL, and waits until it has ended.
    pub async fn kill(&mut self, host: usize) -> Result<()> {
        if let Some(cluster) = &mut self.cluster {
            cluster.hosts[host - 1].kill();
        }
        if let Some(server) = self.servers[host - 1].take() {
            server.id().signal(libc::SIGKILL)?;
            server.id().stop(Duration::ZERO).await?;
        }
        Ok(())
    }

    /// Kills a server without waiting, because the exact moment matters.
    pub fn kill_now(&mut self, host: usize) -> Result<()> {
        if let Some(cluster) = &mut self.cluster {
            cluster.hosts[host - 1].kill();
        }
        if let Some(server) = &self.servers[host - 1] {
            server.id().signal(libc::SIGKILL)?;
        }
        Ok(())
    }

    /// Stops all servers in an orderly way.
    pub async fn stop(&mut self) -> Result<()> {
        for host in self.cluster.iter_mut().flat_map(|cluster| &mut cluster.hosts) {
            host.stop(GRACE).await?;
        }
        for server in &mut self.servers {
            if let Some(server) = server.take() {
                server.id().stop(GRACE).await?;
            }
        }
        Ok(())
    }

    /// The servers' output, for error messages.
    pub fn said(&self) -> String {
        let logs = (1..=HOSTS).map(|host| self.dir.join(host.to_string()).join("out"));
        let logs = logs.filter_map(|path| std::fs::read_to_string(path).ok());
        logs.chain(self.cluster.as_ref().map(Cluster::logs)).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Ensemble {
    fn drop(&mut self) {
        for server in self.servers.iter().flatten() {
            // The server may have ended already.
            let _ = server.id().signal(libc::SIGKILL);
        }
    }
}

fn onto_its_host(host: &mut Host) {
    let number = host.config.node.trim_start_matches("hv").parse().expect("hv and a number");
    host.config.listen = (hosts::address(number), System::Pvcd.port()).into();
    host.netns = Some(hosts::name(number));
}

/// A certificate of the same kind as those of `pvcd`, for all hosts. It is saved in `dir`.
fn credentials(dir: &Path) -> Result<Credentials> {
    let ca = Ca::create(&uuid::Uuid::new_v4().to_string(), jiff::Timestamp::now())?;
    let credentials = issue(&ca, LeafSpec::node("etcd", (1..=HOSTS).map(|host| address(host).into()))?);
    credentials.save(dir)?;
    Ok(credentials)
}
