//! Stops PVC's daemons, and gives FRRouting and libvirt back the settings that they had before PVC.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use async_trait::async_trait;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Leaver;
use crate::durable_file;
use crate::found::services as setup;
use crate::step::{Finding, Step};
use crate::tool;

pub(super) const SYSTEMD: &str = "/run/systemd/system";
/// pvcd may take long to stop if the store has to be written to disk.
const SYSTEMCTL_LIMIT: Duration = Duration::from_secs(120);
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
const DAEMONS: [&str; 2] = ["pvcd.service", "pvc-guard.service"];
const TLS_SOCKET: &str = "libvirtd-tls.socket";

pub(super) async fn systemctl(args: &[&str]) -> anyhow::Result<String> {
    Ok(tool::run("systemctl", args, SYSTEMCTL_LIMIT).await?)
}

pub(super) struct Daemons;

impl Daemons {
    async fn running(leaver: &Leaver) -> anyhow::Result<Option<String>> {
        if Path::new(SYSTEMD).exists() {
            for unit in DAEMONS {
                let state = systemctl(&["show", "--property=ActiveState", "--value", unit]).await?;
                if !matches!(state.trim(), "inactive" | "failed" | "") {
                    return Ok(Some(unit.to_owned()));
                }
            }
            return Ok(None);
        }
        let listen = leaver.config.listen;
        let answers =
            timeout(ANSWERS_WITHIN, TcpStream::connect(listen)).await.is_ok_and(|found| found.is_ok());
        Ok(answers.then(|| format!("pvcd at {listen}")))
    }
}

#[async_trait]
impl Step<Leaver> for Daemons {
    fn name(&self) -> &'static str {
        "daemons"
    }

    async fn check(&self, leaver: &mut Leaver) -> anyhow::Result<Finding> {
        Ok(match Daemons::running(leaver).await? {
            Some(running) => Finding::Missing(format!("stopping {running}")),
            None => Finding::InPlace,
        })
    }

    async fn act(&self, _: &mut Leaver) -> anyhow::Result<()> {
        if !Path::new(SYSTEMD).exists() {
            bail!("this host has no systemd: stop pvcd and its guard yourself");
        }
        // They stay enabled, as their package has installed them. Without a configuration, they do not start.
        systemctl(&[&["stop"][..], &DAEMONS].concat()).await?;
        systemctl(&[&["reset-failed"][..], &DAEMONS].concat()).await.ok();
        Ok(())
    }
}

pub(super) struct Frr;

impl Frr {
    /// The files that PVC has changed, with their earlier content. `None`: there was no such file.
    fn changed(folder: &Path) -> anyhow::Result<Vec<(PathBuf, Option<String>)>> {
        let read = |name: &str| durable_file::read_text_if_there(&folder.join(name));
        let mut found = Vec::new();
        if read("frr.conf")?.is_some_and(|text| text.starts_with(setup::FRR_MARK)) {
            found.push((folder.join("frr.conf"), read("frr.conf.before-pvc")?));
        }
        if let (Some(now), Some(before)) = (read("daemons")?, read(setup::DAEMONS_BEFORE)?) {
            // Somebody may have changed it since.
            let before = if now == setup::with_wanted(&before) { before } else { now };
            found.push((folder.join("daemons"), Some(before)));
        }
        Ok(found)
    }

    fn restore(folder: &Path) -> anyhow::Result<()> {
        for (path, before) in Frr::changed(folder)? {
            let done = match before {
                // In place, so that the file keeps its owner and permissions.
                Some(text) => fs::write(&path, text),
                None => fs::remove_file(&path),
            };
            done.with_context(|| format!("{} could not be restored", path.display()))?;
        }
        // The copies go last, because they say what is left to be done.
        for name in ["frr.conf.before-pvc", setup::DAEMONS_BEFORE] {
            match fs::remove_file(folder.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(error).with_context(|| folder.join(name).display().to_string());
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Step<Leaver> for Frr {
    fn name(&self) -> &'static str {
        "FRRouting"
    }

    async fn check(&self, leaver: &mut Leaver) -> anyhow::Result<Finding> {
        Ok(match Frr::changed(&leaver.config.network.frr_dir)?.first() {
            Some((path, _)) => Finding::Missing(format!("restoring {}", path.display())),
            None => Finding::InPlace,
        })
    }

    async fn act(&self, leaver: &mut Leaver) -> anyhow::Result<()> {
        Frr::restore(&leaver.config.network.frr_dir)?;
        // Otherwise systemd refuses to restart frr several times in quick succession.
        systemctl(&["reset-failed", "frr.service"]).await.ok();
        systemctl(&["try-restart", "frr.service"]).await?;
        Ok(())
    }
}

pub(super) struct Libvirt;

#[async_trait]
impl Step<Leaver> for Libvirt {
    fn name(&self) -> &'static str {
        "libvirt's socket for other hosts"
    }

    async fn check(&self, _: &mut Leaver) -> anyhow::Result<Finding> {
        // Without certificates, libvirtd does not start with this socket.
        let state =
            systemctl(&["show", "--property=ActiveState,UnitFileState", "--value", TLS_SOCKET]).await?;
        let on = state.split_whitespace().any(|word| matches!(word, "active" | "enabled"));
        Ok(if on { Finding::Missing(format!("switching {TLS_SOCKET} off")) } else { Finding::InPlace })
    }

    async fn act(&self, _: &mut Leaver) -> anyhow::Result<()> {
        // libvirtd has the socket open until it ends. VMs of others continue to run.
        systemctl(&[&["stop"][..], &setup::LIBVIRT_SOCKETS].concat()).await?;
        systemctl(&["stop", "libvirtd.service"]).await?;
        systemctl(&["disable", "--now", TLS_SOCKET]).await?;
        systemctl(&[&["start"][..], &setup::LIBVIRT_SOCKETS].concat()).await?;
        systemctl(&["start", "libvirtd.service"]).await?;
        Ok(())
    }
}

pub(super) struct DropIns;

impl DropIns {
    /// PVC's files below `/etc/systemd`. Its package has the same ones elsewhere, and removes them itself.
    fn there() -> impl Iterator<Item = PathBuf> {
        let ours = |(name, text): (&str, &str)| {
            let path = Path::new("/etc/systemd").join(name);
            fs::read_to_string(&path).is_ok_and(|found| found == text).then_some(path)
        };
        setup::DROP_INS.into_iter().filter_map(ours)
    }
}

#[async_trait]
impl Step<Leaver> for DropIns {
    fn name(&self) -> &'static str {
        "settings of other services"
    }

    async fn check(&self, _: &mut Leaver) -> anyhow::Result<Finding> {
        Ok(match DropIns::there().next() {
            Some(path) => Finding::Missing(format!("removing {}", path.display())),
            None => Finding::InPlace,
        })
    }

    async fn act(&self, _: &mut Leaver) -> anyhow::Result<()> {
        for path in DropIns::there() {
            durable_file::remove(&path)?;
        }
        systemctl(&["daemon-reload"]).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frrouting_gets_its_own_settings_back_and_keeps_later_changes() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path();
        let put = |name: &str, text: &str| fs::write(folder.join(name), text).unwrap();
        let has = |name: &str| fs::read_to_string(folder.join(name)).ok();
        put("frr.conf", "! Written by pvcd; it is written anew\nrouter bgp 65500\n");
        put("frr.conf.before-pvc", "log syslog\n");
        put("daemons", "bgpd=yes\nbfdd=yes\n");
        put(setup::DAEMONS_BEFORE, "bgpd=no\nbfdd=no\n");
        Frr::restore(folder).unwrap();
        assert_eq!(has("frr.conf").as_deref(), Some("log syslog\n"));
        assert_eq!(has("daemons").as_deref(), Some("bgpd=no\nbfdd=no\n"));
        assert_eq!(fs::read_dir(folder).unwrap().count(), 2);
        assert!(Frr::changed(folder).unwrap().is_empty());

        put("daemons", "bgpd=yes\nbfdd=yes\nospfd=yes\n");
        put(setup::DAEMONS_BEFORE, "bgpd=no\nbfdd=no\n");
        Frr::restore(folder).unwrap();
        assert_eq!(has("daemons").as_deref(), Some("bgpd=yes\nbfdd=yes\nospfd=yes\n"));
        assert_eq!(has("frr.conf").as_deref(), Some("log syslog\n"), "it is not PVC's any more");

        put("frr.conf", "! Written by pvcd; it is written anew\n");
        Frr::restore(folder).unwrap();
        assert_eq!(has("frr.conf"), None, "there was none before");
    }
}
