//! Configures the other services of a host with systemd: libvirtd must accept TLS connections from other hosts,
//! FRRouting needs the daemons for client networks, and the PowerDNS service of Debian's package must not run.
//!
//! Hosts of a local cluster have no systemd. Their first process starts all services.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use pvc_identity::Credentials;
use pvc_process::Cmd;
use tokio::time::{Instant, sleep};

use super::{HostSetup, answers_as};
use crate::durable_file;
use crate::libvirt_pki::Bundle;
use crate::step::{Finding, Step};
use crate::tool;

const SYSTEMD: &str = "/run/systemd/system";
const SYSTEMCTL_LIMIT: Duration = Duration::from_secs(90);
const START_LIMIT: Duration = Duration::from_secs(60);
const AGAIN_AFTER: Duration = Duration::from_millis(200);
const LIBVIRT_TLS_PORT: u16 = 16514;
const FRR_DAEMONS: &str = "/etc/frr/daemons";
/// The copy of that file as it was before PVC, in the same directory. `pvc-bootstrap leave` restores it.
pub(crate) const DAEMONS_BEFORE: &str = "daemons.before-pvc";
/// The beginning of the `frr.conf` that pvcd writes.
pub(crate) const FRR_MARK: &str = "! Written by pvcd;";
const FRR_RUN: &str = "/run/frr";
/// The FRRouting daemons that client networks need. FRRouting's package does not enable them.
const WANTED: [&str; 2] = ["bgpd", "bfdd"];

/// The sockets through which programs on this host reach libvirtd.
pub(crate) const LIBVIRT_SOCKETS: [&str; 3] =
    ["libvirtd.socket", "libvirtd-ro.socket", "libvirtd-admin.socket"];

/// Settings for other services, by their path below `/etc/systemd`. PVC's packages install the same files below
/// `/usr/lib/systemd`.
pub(crate) const DROP_INS: [(&str, &str); 3] = [
    ("system/libvirtd.service.d/pvc.conf", include_str!("../../../debian/libvirtd.service.d/pvc.conf")),
    ("system/pdns.service.d/pvc.conf", include_str!("../../../debian/pdns.service.d/pvc.conf")),
    ("networkd.conf.d/pvc.conf", include_str!("../../../debian/networkd.conf.d/pvc.conf")),
];

/// The steps for this host. Empty if it has no systemd.
pub fn service_steps() -> Vec<Box<dyn Step<HostSetup>>> {
    if !Path::new(SYSTEMD).exists() {
        return Vec::new();
    }
    let mut steps: Vec<Box<dyn Step<HostSetup>>> = vec![Box::new(DropIns), Box::new(Libvirtd)];
    if has_frr() {
        steps.push(Box::new(Frr));
    }
    steps
}

/// The message for the user if a service is not installed.
pub fn missing_service() -> Option<&'static str> {
    let missing = Path::new(SYSTEMD).exists() && !has_frr();
    missing.then_some(
        "FRRouting is not installed, so client networks do not work on this host: run `apt-get install frr`, \
         then this command again",
    )
}

fn has_frr() -> bool {
    Path::new(FRR_DAEMONS).exists()
}

/// Whether FRRouting's daemons for client networks are enabled. `None`: it is not installed.
pub fn frr_state() -> Option<bool> {
    let daemons = fs::read_to_string(FRR_DAEMONS).ok()?;
    Some(with_wanted(&daemons) == daemons)
}

async fn systemctl(args: &[&str]) -> anyhow::Result<String> {
    Ok(tool::run("systemctl", args, SYSTEMCTL_LIMIT).await?)
}

struct DropIns;

/// The first drop-in that is missing from all of the folders.
fn missing_drop_in(roots: &[&Path]) -> Option<&'static str> {
    let is_there = |name: &str, text: &str| {
        roots.iter().any(|root| fs::read_to_string(root.join(name)).is_ok_and(|found| found == text))
    };
    DROP_INS.into_iter().find(|(name, text)| !is_there(name, text)).map(|(name, _)| name)
}

/// Also true if the service only tries to start: its port is taken, so systemd restarts it repeatedly.
async fn pdns_runs() -> anyhow::Result<bool> {
    let state = systemctl(&["show", "--property=ActiveState", "--value", "pdns.service"]).await?;
    Ok(!matches!(state.trim(), "inactive" | "failed"))
}

#[async_trait]
impl Step<HostSetup> for DropIns {
    fn name(&self) -> &'static str {
        "settings of other services"
    }

    async fn check(&self, _: &mut HostSetup) -> anyhow::Result<Finding> {
        let roots = ["/etc/systemd", "/usr/lib/systemd"].map(Path::new);
        Ok(match missing_drop_in(&roots) {
            Some(name) => Finding::Missing(format!("/etc/systemd/{name} and the like")),
            None if pdns_runs().await? => {
                Finding::Missing("pdns.service has port 53, which pvcd needs".to_owned())
            }
            None => Finding::InPlace,
        })
    }

    async fn act(&self, _: &mut HostSetup) -> anyhow::Result<()> {
        for (name, text) in DROP_INS {
            let path = PathBuf::from("/etc/systemd").join(name);
            durable_file::make_directory(path.parent().context("a path with directories")?, 0o755)?;
            durable_file::write(&path, text.as_bytes(), 0o644)?;
        }
        systemctl(&["daemon-reload"]).await?;
        if pdns_runs().await? {
            systemctl(&["stop", "pdns.service"]).await?;
        }
        Ok(())
    }
}

/// libvirtd accepts connections from other hosts only through a socket of systemd. This socket cannot be started while
/// libvirtd runs. With the socket enabled, libvirtd does not start before it has certificates.
struct Libvirtd;

async fn libvirtd_answers(setup: &HostSetup) -> anyhow::Result<bool> {
    let credentials = Credentials::load(&setup.places.etc)?;
    let address = (setup.address, LIBVIRT_TLS_PORT).into();
    if answers_as(address, &setup.node, &credentials).await? {
        return Ok(true);
    }
    // Once pvcd runs, libvirtd has a certificate of the migration CA. virsh connects with the same files as a migration.
    let virsh = Cmd::new("virsh").args(["-c", &format!("qemu+tls://{address}/system"), "uri"]);
    Ok(Bundle::load(&setup.places.pki, &credentials)?.is_some() && virsh.run(START_LIMIT).await.is_ok())
}

#[async_trait]
impl Step<HostSetup> for Libvirtd {
    fn name(&self) -> &'static str {
        "libvirtd for other hosts"
    }

    async fn check(&self, setup: &mut HostSetup) -> anyhow::Result<Finding> {
        Ok(if libvirtd_answers(setup).await? {
            Finding::InPlace
        } else {
            let (node, address) = (&setup.node, setup.address);
            Finding::Missing(format!(
                "a running libvirtd for node {node} at {address}, port {LIBVIRT_TLS_PORT}"
            ))
        })
    }

    async fn act(&self, setup: &mut HostSetup) -> anyhow::Result<()> {
        pvc_host::libvirt_uuid::ensure(&setup.places.pki)?;
        // Stop the sockets first, otherwise the next client starts libvirtd again. VMs continue to run.
        systemctl(&[&["stop"][..], &LIBVIRT_SOCKETS].concat()).await?;
        systemctl(&["stop", "libvirtd.service"]).await?;
        systemctl(&["enable", "libvirtd-tls.socket"]).await?;
        // The socket fails with libvirtd, whose next start would pull in only the local ones. `disable` undoes this too.
        systemctl(&["add-wants", "libvirtd.service", "libvirtd-tls.socket"]).await?;
        systemctl(&[&["start", "libvirtd-tls.socket"][..], &LIBVIRT_SOCKETS].concat()).await?;
        systemctl(&["start", "libvirtd.service"]).await?;
        // If libvirtd does not start, the check after this step reports what is missing.
        let deadline = Instant::now() + START_LIMIT;
        while Instant::now() < deadline && !libvirtd_answers(setup).await? {
            sleep(AGAIN_AFTER).await;
        }
        Ok(())
    }
}

struct Frr;

/// Enables the daemons for client networks in FRRouting's list of daemons.
pub(crate) fn with_wanted(daemons: &str) -> String {
    let mut lines: Vec<String> = daemons.lines().map(str::to_owned).collect();
    for daemon in WANTED {
        let is_of =
            |line: &String| line.trim_start().strip_prefix(daemon).is_some_and(|rest| rest.starts_with('='));
        match lines.iter_mut().find(|line| is_of(line)) {
            Some(line) => *line = format!("{daemon}=yes"),
            None => lines.push(format!("{daemon}=yes")),
        }
    }
    lines.join("\n") + "\n"
}

/// The first daemon that does not accept connections.
fn silent_daemon() -> Option<&'static str> {
    WANTED.into_iter().find(|daemon| UnixStream::connect(format!("{FRR_RUN}/{daemon}.vty")).is_err())
}

#[async_trait]
impl Step<HostSetup> for Frr {
    fn name(&self) -> &'static str {
        "FRRouting"
    }

    async fn check(&self, _: &mut HostSetup) -> anyhow::Result<Finding> {
        let daemons = fs::read_to_string(FRR_DAEMONS).context(FRR_DAEMONS)?;
        Ok(match silent_daemon() {
            _ if with_wanted(&daemons) != daemons => {
                Finding::Missing(format!("BGP and BFD in {FRR_DAEMONS}"))
            }
            Some(daemon) => Finding::Missing(format!("{daemon} does not run")),
            None => Finding::InPlace,
        })
    }

    async fn act(&self, _: &mut HostSetup) -> anyhow::Result<()> {
        let daemons = fs::read_to_string(FRR_DAEMONS).context(FRR_DAEMONS)?;
        let before = Path::new(FRR_DAEMONS).with_file_name(DAEMONS_BEFORE);
        if !before.exists() && with_wanted(&daemons) != daemons {
            durable_file::write(&before, daemons.as_bytes(), 0o640)?;
        }
        // Write in place, so that the file keeps its owner and permissions.
        fs::write(FRR_DAEMONS, with_wanted(&daemons)).context(FRR_DAEMONS)?;
        systemctl(&["enable", "frr.service"]).await?;
        // Otherwise systemd refuses to restart frr several times in quick succession.
        systemctl(&["reset-failed", "frr.service"]).await.ok();
        systemctl(&["restart", "frr.service"]).await?;
        let deadline = Instant::now() + START_LIMIT;
        while Instant::now() < deadline && silent_daemon().is_some() {
            sleep(AGAIN_AFTER).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frr_gets_the_daemons_that_are_needed_and_keeps_the_rest() {
        let debian = "# comment\nzebra_options=\"-A 127.0.0.1\"\nbgpd=no\nbgpd_options=\"\"\nospfd=no\n";
        let wanted =
            "# comment\nzebra_options=\"-A 127.0.0.1\"\nbgpd=yes\nbgpd_options=\"\"\nospfd=no\nbfdd=yes\n";
        assert_eq!(with_wanted(debian), wanted);
        assert_eq!(with_wanted(wanted), wanted);
    }

    #[test]
    fn drop_ins_count_wherever_they_are_and_only_as_they_shall_be() {
        let dir = tempfile::tempdir().unwrap();
        let (etc, lib) = (dir.path().join("etc"), dir.path().join("lib"));
        let roots = [etc.as_path(), lib.as_path()];
        let put = |root: &Path, name: &str, text: &str| {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        };
        let [(first, first_text), (second, second_text), (third, third_text)] = DROP_INS;
        put(&lib, third, third_text);
        assert_eq!(missing_drop_in(&roots), Some(first));
        put(&lib, first, first_text);
        put(&etc, second, "of an older release");
        assert_eq!(missing_drop_in(&roots), Some(second));
        put(&etc, second, second_text);
        assert_eq!(missing_drop_in(&roots), None);
    }
}
