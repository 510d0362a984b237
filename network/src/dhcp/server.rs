//! One DHCP server: its files and its process.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_model::network::host::HostPlan;
use pvc_process::Cmd;
use pvc_process::supervised::{Seen, SupervisedProcess};
use tokio::time::sleep;

use super::config::{Place, Rendered, render};
use super::hook::{SERVER_VARIABLE, SOCKET_VARIABLE};
use super::hosts::Hosts;
use super::wire::Family;
use crate::Blocked;
use crate::files::{account, write_atomic, write_if_changed};

/// A changed configuration needs a restart of the server, which serves all networks. It is restarted at most this
/// often, however many networks change.
const RESTART_PAUSE: Duration = Duration::from_secs(2);
const TEST_WITHIN: Duration = Duration::from_secs(10);
const USER: &str = "dnsmasq";

pub(super) struct Server {
    family: Family,
    dir: PathBuf,
    hosts: Hosts,
    pub process: SupervisedProcess,
    /// The digest of the last configuration that dnsmasq has accepted.
    tested: Option<String>,
    /// The server must discard its leases, and start again with those that `init` returns.
    afresh: bool,
    /// The networks that can't be served, and why. No coordinator could serve them, so they must not block a hand-over.
    pub unserved: Vec<String>,
}

/// The wanted state after this pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The server does not run, but its files are ready, so that it can start at once.
    Prepared,
    Running,
    Stopped,
}

impl Server {
    pub fn new(family: Family, dir: &Path) -> Server {
        let marker = format!("--conf-file={}", dir.join(format!("{}.conf", family.name())).display());
        Server {
            family,
            dir: dir.to_owned(),
            hosts: Hosts::new(dir.join(format!("{}-hosts", family.name()))),
            process: SupervisedProcess::new(family.name(), dir, marker),
            tested: None,
            afresh: false,
            unserved: Vec::new(),
        }
    }

    pub fn serves(&self, address: IpAddr) -> bool {
        self.family.has(address)
    }

    /// Restarts the server at the next pass, because a lease was removed or restored.
    pub fn begin_afresh(&mut self) {
        self.afresh = true;
    }

    fn conf(&self) -> PathBuf {
        self.dir.join(format!("{}.conf", self.family.name()))
    }

    /// Returns what was done, as text.
    pub async fn reconcile(
        &mut self,
        plan: &HostPlan,
        wanted: Wanted,
        script: &Path,
        mtus: &HashMap<String, u32>,
    ) -> Result<Vec<String>, Blocked> {
        let name = self.family.name();
        if wanted == Wanted::Stopped {
            self.unserved.clear();
            let stopped = self.process.stop().await?;
            return Ok(stopped.then(|| format!("stopped {name}")).into_iter().collect());
        }
        let user = account(USER).map(|_| USER);
        let place = Place { hosts_dir: &self.hosts.dir, script, user, mtus };
        let rendered = render(self.family, plan, &place);
        self.unserved.clone_from(&rendered.complaints);
        if rendered.networks == 0 {
            let stopped = self.process.stop().await?;
            return Ok(stopped.then(|| format!("stopped {name}: no network needs it")).into_iter().collect());
        }
        self.keep(&rendered, wanted).await
    }

    async fn keep(&mut self, rendered: &Rendered, wanted: Wanted) -> Result<Vec<String>, Blocked> {
        let name = self.family.name();
        let failed = |error: std::io::Error| Blocked::new(format!("{}: {error}", self.dir.display()));
        let synced = self.hosts.sync(&rendered.hosts).map_err(failed)?;
        let digest = blake3::hash(rendered.conf.as_bytes()).to_hex().to_string();
        let mut done = Vec::new();
        if self.tested.as_ref() != Some(&digest) {
            self.test(&rendered.conf).await?;
            self.tested = Some(digest.clone());
        }
        let written = write_if_changed(&self.conf(), rendered.conf.as_bytes());
        let written = written.map_err(|error| Blocked::new(format!("{}: {error}", self.conf().display())))?;
        if wanted == Wanted::Prepared {
            let stopped = self.process.stop().await?;
            done.extend(stopped.then(|| format!("stopped {name}")));
            done.extend(written.then(|| format!("prepared {name} for {} networks", rendered.networks)));
            return Ok(done);
        }
        match self.process.look()? {
            Seen::Running { digest: running, adopted } if running == digest && !self.afresh => {
                // After the signal the server also reports its leases again, including those that it gave out while the
                // daemon was not running.
                if synced.changed > 0 || adopted {
                    self.process.hang_up().await?;
                    done.push(if adopted {
                        format!("took over {name}")
                    } else {
                        format!("changed {name}'s reservations")
                    });
                } else if synced.added > 0 {
                    done.push(format!("added to {name}'s reservations"));
                }
                return Ok(done);
            }
            Seen::Running { digest: running, .. } => {
                if let Some(pause) = self.process.age().and_then(|age| RESTART_PAUSE.checked_sub(age)) {
                    sleep(pause).await;
                }
                self.process.stop().await?;
                // A kept lease returns without a new plan. As work that was done, it would count as a repair of the host.
                if running == digest {
                    tracing::info!(server = name, "restarting with the cluster's leases");
                } else {
                    done.push(format!("restarted {name} for {} networks", rendered.networks));
                }
            }
            Seen::Absent => done.push(format!("started {name} for {} networks", rendered.networks)),
        }
        let socket = socket(&self.dir);
        let env = [(SOCKET_VARIABLE, socket.as_path()), (SERVER_VARIABLE, Path::new(name))];
        let args = ["--keep-in-foreground".to_owned(), format!("--conf-file={}", self.conf().display())];
        self.process.start("dnsmasq", &args, &env, &digest)?;
        self.afresh = false;
        Ok(done)
    }

    /// Lets dnsmasq check the configuration first. Meanwhile a running server continues with the old one.
    async fn test(&self, conf: &str) -> Result<(), Blocked> {
        let new = self.dir.join(format!("{}.conf.test", self.family.name()));
        let name = self.family.name();
        write_atomic(&new, conf.as_bytes())
            .map_err(|error| Blocked::new(format!("{}: {error}", new.display())))?;
        let cmd = Cmd::new("dnsmasq").arg("--test").arg(format!("--conf-file={}", new.display()));
        cmd.run(TEST_WITHIN).await.map(drop).map_err(|error| Blocked::new(format!("{name}: {error}")))
    }
}

pub(super) fn socket(dir: &Path) -> PathBuf {
    dir.join("events.sock")
}
