//! This host's part of a test of the cluster. It measures; the rules are in `pvc_model::cluster_test::rules`.

mod disks;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pvc_model::cluster_test::rules::{self, KERNEL_LIMITS, Streams};
use pvc_model::network::Vni;
use pvc_network::measure::{self, bonds, frames, streams};
use pvc_proto::internal::v1::host_measure_order::Order;
use pvc_proto::internal::v1::{FramesOrder, HostMeasurement, HostPath, HostStreams, HostSurvey};

use crate::ceph::Osds;
use crate::network::NetworkInspector;
use crate::storage::pools::PoolSet;

pub struct Measurer {
    pub store_dir: PathBuf,
    pub fsync_limit: Duration,
    pub pools: PoolSet,
    pub osds: Arc<Osds>,
    pub networks: NetworkInspector,
}

impl Measurer {
    /// The error is a text for the step's result.
    pub async fn carry_out(&self, order: Order) -> anyhow::Result<HostMeasurement> {
        let mut answer = HostMeasurement::default();
        let by_number =
            |sizes: frames::Sizes| sizes.into_iter().map(|(vni, bytes)| (vni.get(), bytes)).collect();
        match order {
            Order::Survey(_) => answer.survey = Some(self.survey().await),
            Order::ProbePath(peer) => {
                let rules::Path { mtu, loses_full_size, link_mbit } = measure::path(peer.parse()?).await?;
                answer.path = Some(HostPath { mtu, loses_full_size, link_mbit });
            }
            Order::OpenSink(sink) => {
                let senders = sink.senders.iter().map(|sender| sender.parse()).collect::<Result<_, _>>()?;
                answer.sink_port = streams::open_sink(sink.address.parse()?, senders).await?.into();
            }
            Order::SendStreams(sink) => {
                let sent = streams::send(sink.parse()?).await.with_context(|| format!("TCP to {sink}"))?;
                let Streams { round_trip_us, one_mbit, eight_mbit } = sent;
                answer.streams = Some(HostStreams { round_trip_us, one_mbit, eight_mbit });
            }
            Order::SendFrames(order) => {
                answer.frame_bytes = by_number(frames::send(&networks(&order)?, order.token).await?);
            }
            Order::ReceiveFrames(order) => {
                answer.frame_bytes = by_number(frames::receive(&networks(&order)?, order.token).await?);
            }
            Order::OwnDisks(order) => {
                answer.disks = Some((&disks::own(self, &order).await).into());
            }
            Order::ScratchVolume(order) => {
                answer.disks = Some((&disks::volume(&self.pools, &order).await?).into())
            }
            // The port comes up again, also if the caller disconnects.
            Order::FlapPort(port) => tokio::spawn(async move { bonds::flap(&port).await }).await??,
        }
        Ok(answer)
    }

    async fn survey(&self) -> HostSurvey {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
        let limit = |name: &str| read(&format!("/proc/sys/{}", name.replace('.', "/"))).parse().ok();
        let plan = self.networks.plan.borrow().clone().unwrap_or_default();
        HostSurvey {
            microcode: read("/sys/devices/system/cpu/cpu0/microcode/version"),
            governor: read("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor"),
            has_watchdog: Path::new("/dev/watchdog").exists(),
            kernel_limits: KERNEL_LIMITS
                .iter()
                .filter_map(|(name, _)| Some(((*name).to_owned(), limit(name)?)))
                .collect(),
            bond_ports: bonds::ports(&self.networks.site, &plan).await,
            cluster_ports: bonds::cluster_ports(&self.networks.site),
        }
    }
}

fn networks(order: &FramesOrder) -> anyhow::Result<Vec<Vni>> {
    Ok(order.networks.iter().map(|number| Vni::new(*number)).collect::<Result<_, _>>()?)
}
