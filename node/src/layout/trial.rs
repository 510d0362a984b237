//! `pvcd try-layout`, in a systemd unit of its own. systemd calls [`undo`] after it, however it has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use pvc_host::{config_edit, durable_file};
use pvc_model::layout::{DeviceKind, TRIAL_SECONDS};
use pvc_process::Cmd;
use pvc_proto::internal::v1::TrialState;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::resolver::Resolver;
use super::survey::{Device, Route, Survey};
use super::takeover::Takeover;
use super::{
    COMMAND_TIMEOUT, Layouts, Order, ifupdown, is_active, networkd, proof, read, trial_config, write,
};

const INTERVAL: Duration = Duration::from_millis(500);
const NETWORKD: &str = "systemd-networkd.service";
/// Its socket would start it again.
const STOP_NETWORKD: [&str; 3] = ["stop", "systemd-networkd.socket", NETWORKD];
const UNDO_FILE: &str = "undo";

/// What [`undo`] needs. It is stored before the first change.
#[derive(Serialize, Deserialize)]
struct Before {
    /// The devices that the trial makes.
    made: Vec<String>,
    nics: Vec<Device>,
    /// Those of the NICs that no program will set up again, and their routes.
    unmanaged: BTreeSet<String>,
    routes: Vec<Route>,
    of_ifupdown: Vec<String>,
    had_networkd: bool,
    #[serde(default)]
    resolver: Option<Resolver>,
    /// The files of the earlier layout. None: an earlier release has begun the trial.
    #[serde(default)]
    kept: Option<BTreeMap<String, String>>,
}

fn open(config_path: &Path) -> anyhow::Result<Layouts> {
    Ok(Layouts::new(crate::daemon::config::read(config_path)?, config_path))
}

pub async fn run(config_path: &Path) -> anyhow::Result<()> {
    let host = open(config_path)?;
    try_and_keep(&host).await.inspect_err(|error| {
        if host.record().is_ok_and(|record| !record.is_over()) {
            drop(host.note(TrialState::Testing, format!("{error:#}")));
        }
    })
}

async fn try_and_keep(host: &Layouts) -> anyhow::Result<()> {
    let order: Order = read(&host.run_file("order"))?.context("there is no order to try a layout")?;
    // It would repair the devices that are being replaced, and it learns their names only at its start.
    command("systemctl", ["stop", "pvcd.service"]).await?;
    let survey = Survey::take().await?;
    let plan = Takeover::plan(&order, &host.config, &survey)?;
    let mut gateways = BTreeSet::from_iter(plan.layout.networks.iter().filter_map(|network| network.gateway));
    for route in &plan.routes {
        if !gateways.contains(&route.gateway) && proof::answers(route.gateway).await {
            gateways.insert(route.gateway);
        }
    }
    let names: BTreeSet<String> = plan.replaced.iter().flat_map(Device::names).cloned().collect();
    let before = Before::of(&plan, &survey, &names, is_active(NETWORKD).await?)?;
    write(&host.run_file(UNDO_FILE), &before)?;

    let files = networkd::render(&plan);
    let resolver = before.resolver.as_ref();
    for device in before.of_ifupdown.iter().rev() {
        attempt("ifdown", ["--force", device]).await;
    }
    attempt("systemctl", STOP_NETWORKD).await;
    reset(plan.replaced.iter().filter(|device| !device.is_nic()).map(|device| &device.ifname), &before.nics)
        .await;
    networkd::begin_trial(&files)?;
    config_edit::edit(&host.config_path, &trial_config(&host.config), &plan.settings)?;
    command("systemctl", ["start", NETWORKD]).await?;
    let deadline = Instant::now() + Duration::from_secs(TRIAL_SECONDS);

    let mut is_started = false;
    loop {
        resolver.map(Resolver::restore).transpose()?;
        let proven = proof::prove(&plan, &order, &gateways).await;
        if proven.is_ok() && !std::mem::replace(&mut is_started, true) {
            command("systemctl", ["start", "--no-block", "pvcd.service"]).await?;
        }
        match proven {
            Ok(()) if host.run_file("keep").exists() => break,
            Ok(()) if Instant::now() > deadline => {
                anyhow::bail!("the leader has not reached it within {TRIAL_SECONDS} s")
            }
            Ok(()) => host.note(TrialState::Proven, "")?,
            Err(problem) if Instant::now() > deadline => return Err(problem),
            Err(problem) => host.note(TrialState::Testing, format!("{problem:#}"))?,
        }
        sleep(INTERVAL).await;
    }

    command("systemctl", ["enable", "--quiet", NETWORKD]).await?;
    networkd::override_netplan(Path::new("/"))?;
    networkd::keep(networkd::KEPT_FOLDER, &files)?;
    // From here on there is no way back.
    durable_file::remove(&host.run_file(UNDO_FILE))?;
    let stored = config_edit::edit(&host.config_path, &host.config_path, &plan.settings);
    let disabled = ifupdown::disable(&names).and(resolver.map_or(Ok(()), Resolver::keep));
    networkd::end_trial()?;
    attempt("networkctl", ["reload"]).await;
    host.note(TrialState::Kept, "")?;
    tracing::info!("the layout is kept");
    disabled.and(Ok(stored?))
}

impl Before {
    fn of(
        plan: &Takeover,
        survey: &Survey,
        names: &BTreeSet<String>,
        had_networkd: bool,
    ) -> anyhow::Result<Before> {
        let nics: Vec<Device> = plan.replaced.iter().filter(|device| device.is_nic()).cloned().collect();
        let is_managed = |name: &String| {
            survey.of_ifupdown.contains(name) || had_networkd && survey.of_networkd.contains(name)
        };
        let unmanaged: BTreeSet<String> =
            nics.iter().filter(|nic| !nic.names().any(is_managed)).map(|nic| nic.ifname.clone()).collect();
        Ok(Before {
            made: plan
                .devices
                .iter()
                .filter(|device| device.kind != DeviceKind::Nic)
                .map(|device| device.name.clone())
                .collect(),
            routes: survey.routes.iter().filter(|route| unmanaged.contains(&route.dev)).cloned().collect(),
            of_ifupdown: survey
                .of_ifupdown
                .iter()
                .filter(|name| ifupdown::is_among(name, names))
                .cloned()
                .collect(),
            nics,
            unmanaged,
            had_networkd,
            resolver: Resolver::of_host(),
            kept: Some(networkd::kept(networkd::KEPT_FOLDER)?),
        })
    }

    /// Goes on after each failure, because any part that returns may let people reach the host.
    async fn restore(&self) {
        attempt("systemctl", STOP_NETWORKD).await;
        if let Err(error) = networkd::end_trial() {
            tracing::error!(%error, "the trial's files could not be removed");
        }
        if let Some(Err(error)) = self.kept.as_ref().map(|files| networkd::keep(networkd::KEPT_FOLDER, files))
        {
            tracing::error!(%error, "the files of the earlier layout could not be restored");
        }
        reset(self.made.iter().rev(), &self.nics).await;
        for nic in &self.nics {
            let name = nic.ifname.as_str();
            attempt("ip", ["link", "set", "dev", name, "mtu", &nic.mtu.to_string()]).await;
            // networkd has switched these off.
            let ipv6 = nic.addr_info.iter().any(|address| address.local.is_ipv6());
            for (setting, value) in [("disable_ipv6", "0"), ("addr_gen_mode", "0"), ("accept_ra", "1")]
                .into_iter()
                .filter(|_| ipv6)
            {
                drop(std::fs::write(format!("/proc/sys/net/ipv6/conf/{name}/{setting}"), value));
            }
            if self.unmanaged.contains(name) && nic.flags.iter().any(|flag| flag == "UP") {
                attempt("ip", ["link", "set", "dev", name, "up"]).await;
            }
            for address in nic.addresses().filter(|_| self.unmanaged.contains(name)) {
                attempt(
                    "ip",
                    ["address", "replace", &format!("{}/{}", address.local, address.prefixlen), "dev", name],
                )
                .await;
            }
        }
        for route in &self.routes {
            let mut words = format!("route replace {} metric {}", route.subnet(), route.metric.unwrap_or(0));
            if route.weight.is_none() {
                words += &format!(" via {} dev {}", route.gateway, route.dev);
            }
            for path in self.routes.iter().filter(|path| path.is_beside(route)) {
                let weight = path.weight.unwrap_or(1);
                words += &format!(" nexthop via {} dev {} weight {weight}", path.gateway, path.dev);
            }
            let restore = Cmd::new("ip").args(words.split(' '));
            if let Err(error) = restore.run(COMMAND_TIMEOUT).await {
                tracing::warn!(%error, "a route could not be restored");
            }
        }
        if self.had_networkd {
            attempt("systemctl", ["start", NETWORKD]).await;
        }
        for device in &self.of_ifupdown {
            // A DHCP client outlives ifup. It would keep the trial's unit from ending.
            attempt("systemd-run", ["--scope", "--quiet", "--collect", "ifup", "--force", device]).await;
        }
        if let Some(Err(error)) = self.resolver.as_ref().map(Resolver::restore) {
            tracing::error!(%error, "the name servers could not be restored");
        }
    }
}

/// Brings the earlier network back, unless the layout was kept.
pub async fn undo(config_path: &Path) -> anyhow::Result<()> {
    let host = open(config_path)?;
    if let Some(before) = read::<Before>(&host.run_file(UNDO_FILE))? {
        tracing::warn!("the layout is rolled back");
        attempt("systemctl", ["stop", "pvcd.service"]).await;
        before.restore().await;
    }
    drop(std::fs::remove_dir_all(host.run_file("")));
    let noted = host.record().and_then(|record| match record.detail.as_str() {
        _ if record.is_over() => Ok(()),
        "" => host.note(TrialState::Undone, "the trial was interrupted"),
        why => host.note(TrialState::Undone, why),
    });
    noted.and(command("systemctl", ["start", "--no-block", "pvcd.service"]).await)
}

async fn reset(deleted: impl Iterator<Item = &String>, nics: &[Device]) {
    for name in deleted {
        // It may have gone with the device below it.
        drop(command("ip", ["link", "delete", "dev", name]).await);
    }
    for nic in nics {
        attempt("ip", ["link", "set", "dev", &nic.ifname, "nomaster", "down"]).await;
        attempt("ip", ["address", "flush", "dev", &nic.ifname]).await;
    }
}

async fn command<const N: usize>(program: &str, words: [&str; N]) -> anyhow::Result<()> {
    Cmd::new(program).args(words).run(COMMAND_TIMEOUT).await?;
    Ok(())
}

async fn attempt<const N: usize>(program: &str, words: [&str; N]) {
    if let Err(error) = command(program, words).await {
        tracing::warn!(%error, "a step has failed; going on");
    }
}
