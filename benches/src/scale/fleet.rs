//! A cluster of three real coordinators and many simulated hypervisors, as its administrator sees it.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use pvc_client::{Client, Trust, request_id};
use pvc_identity::{Credentials, ExpectedPeer, TlsStore};
use pvc_proto::call::Call;
use pvc_proto::internal::v1::agent_service_client::AgentServiceClient;
use pvc_proto::internal::v1::{LeaseReport, ReportLeasesRequest};
use pvc_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request};
use tower::ServiceExt as _;

use super::Release;
use super::host::Host;
use crate::daemons::Cluster;

const NETWORKS: usize = 10;
const FIRST_VNI: usize = 1000;
/// How many users create and start VMs at the same time.
const USERS: usize = 64;
const LEASES_PER_REPORT: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(600);

pub struct Fleet {
    pub cluster: Cluster,
    pub hosts: Vec<Host>,
    admin: Client,
}

/// The names are spread over the alphabet.
pub fn vm_name(number: usize) -> String {
    format!("vm{:07}", (number + 1) * 7919 % 1_000_003)
}

/// The address with this number in the network of a VM.
fn address(vm: usize, number: usize) -> String {
    Ipv4Addr::from_bits(Ipv4Addr::new(172, 16 + (vm % NETWORKS) as u8, 0, 0).to_bits() + number as u32)
        .to_string()
}

fn mac(vm: usize) -> String {
    format!("52:54:01:{:02x}:{:02x}:{:02x}", vm >> 16, vm >> 8 & 0xff, vm & 0xff)
}

pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !holds().await? {
        ensure!(began.elapsed() < TIMEOUT, "{what}: not within {TIMEOUT:?}");
        sleep((began.elapsed() / 10).clamp(Duration::from_millis(10), Duration::from_millis(500))).await;
    }
    Ok(())
}

impl Fleet {
    /// The coordinators take no VMs.
    pub async fn of(hosts: usize, release: Release) -> Result<Fleet> {
        let cluster = Cluster::of_three().await;
        let mut fleet = Fleet { admin: cluster.admin(), cluster, hosts: Vec::new() };
        for host in &fleet.cluster.hosts {
            fleet.set_schedulable(&host.config.node, false).await?;
        }
        for network in 0..NETWORKS {
            let dhcp = v1::DhcpRange {
                first: address(network, 256),
                last: address(network, 4000),
                lease_seconds: 0,
            };
            let ipv4 = v1::Subnet {
                subnet: format!("{}/20", address(network, 0)),
                gateway: address(network, 1),
                dhcp: Some(dhcp),
            };
            let managed = v1::ManagedNetwork {
                domain: format!("net{network}.test"),
                ipv4: Some(ipv4),
                ..Default::default()
            };
            let spec = v1::NetworkSpec {
                description: format!("net{network}"),
                managed: Some(managed),
                ..Default::default()
            };
            let vni = (FIRST_VNI + network) as u32;
            fleet.call(v1::CreateNetworkRequest { vni, spec: Some(spec), request_id: request_id() }).await?;
        }
        let facts = fleet.facts().await?;
        for number in 0..hosts {
            fleet.hosts.push(Host::join(&fleet.cluster, number, facts.clone(), release).await?);
        }
        until("all hosts are reachable", async || {
            Ok(fleet.status().await?.nodes_reachable as usize == hosts + 3)
        })
        .await?;
        Ok(fleet)
    }

    /// What a real host reports, but larger, and with the 60 machine types of a QEMU. The first volume marks the pool.
    async fn facts(&self) -> Result<v1::NodeStatus> {
        let spec = Some(v1::VolumeSpec { size_bytes: 1 << 20, ..Default::default() });
        self.call(v1::CreateVolumeRequest { name: "first".into(), spec, ..Default::default() }).await?;
        let is_marked = |facts: &v1::NodeStatus| {
            facts.storage.iter().flat_map(|it| it.pools.values()).any(|pool| !pool.identity.is_empty())
        };
        until("the pool is marked", async || Ok(is_marked(&self.node("hv1").await?))).await?;
        let machines =
            (0..30).flat_map(|minor| [format!("pc-i440fx-7.{minor}"), format!("pc-q35-7.{minor}")]).collect();
        Ok(v1::NodeStatus {
            cpus: 128,
            memory_mib: 512 << 10,
            system_uuid: String::new(),
            machines,
            ..self.node("hv1").await?
        })
    }

    /// Repeats the call while the cluster is busy or has no leader.
    pub async fn call<Q: Call + Clone>(&self, request: Q) -> Result<Q::Answer> {
        let began = Instant::now();
        loop {
            match self.admin.call(Request::new(request.clone())).await {
                Err(status)
                    if began.elapsed() < TIMEOUT
                        && (status.code() == Code::Unavailable
                            || status.message().contains("too many commands")) =>
                {
                    sleep(Duration::from_millis(200)).await;
                }
                answer => return Ok(answer?),
            }
        }
    }

    pub async fn status(&self) -> Result<v1::ClusterStatus> {
        self.call(v1::GetClusterStatusRequest::default()).await
    }

    pub async fn node(&self, name: &str) -> Result<v1::NodeStatus> {
        Ok(self
            .call(v1::GetNodeRequest { name: name.to_owned(), ..Default::default() })
            .await?
            .status
            .unwrap_or_default())
    }

    pub async fn set_schedulable(&self, node: &str, schedulable: bool) -> Result<()> {
        let request = v1::UpdateNodeRequest {
            name: node.to_owned(),
            schedulable: Some(schedulable),
            ..Default::default()
        };
        self.call(request).await.map(drop)
    }

    /// A client of one coordinator alone.
    pub fn client_of(&self, host: usize) -> Client {
        let addresses = [self.cluster.hosts[host].address()];
        Client::over(pvc_client::Coordinators::new(
            &addresses,
            self.cluster.admin_trust(),
            Default::default(),
        ))
    }

    pub async fn leader(&self) -> Result<usize> {
        let leader = self.status().await?.leader;
        self.cluster.hosts.iter().position(|host| host.config.node == leader).context("there is no leader")
    }

    /// None: this version lacks it.
    pub async fn metric(&self, host: usize, name: &str) -> Result<Option<f64>> {
        let channel = pvc_client::channel(&self.cluster.hosts[host].address(), &self.cluster.admin_trust())?;
        let response =
            channel.oneshot(axum::http::Request::get("/metrics").body(tonic::body::Body::empty())?).await?;
        let text = response.into_body().collect().await?.to_bytes();
        Ok(str::from_utf8(&text)?.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()))
    }

    pub fn running(&self) -> usize {
        self.hosts.iter().map(Host::running).sum()
    }

    pub async fn until_running(&self, count: usize) -> Result<()> {
        until("all VMs run", async || Ok(self.running() >= count)).await
    }

    pub async fn finish(&self, task: v1::Task) -> Result<()> {
        let request = v1::GetTaskRequest { name: task.meta.unwrap_or_default().name, ..Default::default() };
        until(&task.kind, async || Ok(self.call(request.clone()).await?.state() != v1::TaskState::Running))
            .await?;
        let ended = self.call(request).await?;
        ensure!(ended.state() == v1::TaskState::Succeeded, "{}: {}", task.kind, ended.message);
        Ok(())
    }

    /// A VM with a disk, a NIC in a managed network, a tag and user-data.
    pub async fn create(&self, number: usize) -> Result<()> {
        let name = vm_name(number);
        let spec = v1::VmSpec {
            vcpus: 2,
            memory_mib: 2048,
            tags: vec![format!("team{}", number % 10)],
            disks: vec![v1::Disk {
                volume: format!("{name}-root"),
                create_bytes: 1 << 20,
                ..Default::default()
            }],
            nics: vec![v1::Nic {
                network: (FIRST_VNI + number % NETWORKS).to_string(),
                mac: mac(number),
                ..Default::default()
            }],
            cloud_init: Some(v1::CloudInit {
                user_data: format!("{:x<300}", "#cloud-config\n#"),
                ..Default::default()
            }),
            ..Default::default()
        };
        self.call(v1::CreateVmRequest {
            name,
            spec: Some(spec),
            request_id: request_id(),
            ..Default::default()
        })
        .await
        .map(drop)
    }

    pub async fn start(&self, number: usize) -> Result<()> {
        self.call(v1::StartVmRequest {
            name: vm_name(number),
            request_id: request_id(),
            ..Default::default()
        })
        .await
        .map(drop)
    }

    /// Creates and starts the VMs, and gives each a DHCP lease.
    pub async fn fill(&self, count: usize) -> Result<()> {
        let one = async |number| {
            self.create(number).await?;
            self.start(number).await
        };
        futures::stream::iter(0..count).map(one).buffer_unordered(USERS).try_collect::<()>().await?;
        self.until_running(count).await?;

        let primary = self.status().await?.primary.context("there is no primary")?;
        let host = self
            .cluster
            .hosts
            .iter()
            .find(|host| host.config.node == primary.node)
            .context("no such host")?;
        let tls = TlsStore::new(Credentials::load(&host.config.identity_dir)?, Timestamp::now())?;
        let channel = pvc_client::channel(&host.address(), &Trust::Mutual(tls, ExpectedPeer::AnyNode))?;
        let (session, expires) =
            (self.node(&primary.node).await?.session, Timestamp::now().as_second() + 86_400);
        for first in (0..count).step_by(LEASES_PER_REPORT) {
            let lease = |vm: usize| {
                let (vni, address) = ((FIRST_VNI + vm % NETWORKS) as u32, address(vm, 256 + vm / NETWORKS));
                let mut lease =
                    LeaseReport { vni, address, mac: mac(vm), hostname: vm_name(vm), ..Default::default() };
                lease.expire_time.get_or_insert_default().seconds = expires;
                lease
            };
            let put = (first..count.min(first + LEASES_PER_REPORT)).map(lease).collect();
            let request = ReportLeasesRequest {
                node: primary.node.clone(),
                session,
                epoch: primary.epoch,
                put,
                gone: Vec::new(),
            };
            AgentServiceClient::new(channel.clone()).report_leases(request).await?;
        }
        Ok(())
    }
}
