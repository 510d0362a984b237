//! The installer for new hosts. It runs on a blank server that has booted from the cluster's network, and makes it a
//! host with `pvcd` on its disk. That host then joins by itself.
//!
//! ```text
//!  WAITING ──order──▶ WRITING ──image written──▶ WRITTEN ──token──▶ seed, first MiB, reboot
//!     ▲                  │                          │
//!     └── no order ──────┴── can't be done: FAILED ─┘   a better order continues
//! ```
//! The server creates its key here, and keeps it as a node. Its screen shows a code that is made from this key and the
//! cluster's CA: who compares it accepts this server, and no other one.
//!
//! What must never happen here: the key leaves the server; anything is sent to a server of another CA; a disk with data
//! is written without an order that names it and says so.

mod boot;
mod boot_entry;
mod clock;
mod cluster;
mod disk;
mod fit;
mod host_seed;
mod machine;
mod nic;
mod order;
mod screen;
mod write;

use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use pvc_identity::{ConnectError, KeyError, KeyPair, Secret, new_host_code};
use pvc_proto::internal::v1::{AskForOrderRequest, AskForOrderResponse, InstallStage};
use pvc_proto::v1::InstallOrder;
use tokio::time::{Instant, sleep};

pub use boot::{Boot, BootError};
pub use clock::set_clock;
use cluster::{Cluster, ClusterError};
use disk::{Disk, DiskError, Target};
use host_seed::Joining;
pub use machine::Machine;
pub use nic::bring_up;
use order::Wanted;
pub use screen::Screen;
use write::WriteError;

/// How often the server asks for its order.
pub const ASK_EVERY: Duration = Duration::from_secs(2);
/// When to try an order again that could not be carried out. A disk may have been added or emptied.
const TRY_AGAIN: Duration = Duration::from_secs(30);

/// Why the installation can't even begin.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Tls(#[from] ConnectError),
}

/// Why an order was not carried out.
enum Trouble {
    /// The administrator must change something.
    Order(String),
    /// It may work when it is tried again.
    Passing(String),
}

impl From<ClusterError> for Trouble {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::Refused { .. } | ClusterError::NoFacts { .. } => Trouble::Order(error.to_string()),
            ClusterError::Silent { .. } | ClusterError::Broken(_) => Trouble::Passing(error.to_string()),
        }
    }
}

impl From<DiskError> for Trouble {
    fn from(error: DiskError) -> Self {
        Trouble::Order(format!("{:#}", anyhow::Error::from(error)))
    }
}

impl From<WriteError> for Trouble {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Cluster(error) => error.into(),
            WriteError::Disk(error) => error.into(),
        }
    }
}

/// A server during its installation.
struct Installer<'a> {
    boot: &'a Boot,
    machine: &'a Machine,
    screen: &'a Screen,
    ask_every: Duration,
    cluster: Cluster,
    key: KeyPair,
    code: String,
}

/// Installs this server, whose network is up. Waits for an order, however long that takes. Afterwards the disk boots.
pub async fn install(
    boot: &Boot,
    machine: &Machine,
    screen: &Screen,
    ask_every: Duration,
) -> Result<(), InstallError> {
    let key = KeyPair::generate()?;
    let code = new_host_code(&key.hash(), &boot.pin);
    let cluster = Cluster::new(boot)?;
    let installer = Installer { boot, machine, screen, ask_every, cluster, key, code };
    installer.introduce();
    installer.run().await;
    Ok(())
}

impl Installer<'_> {
    /// Shows what this is and what to do.
    fn introduce(&self) {
        let code = &self.code;
        self.screen.say(&format!(
            "\nThis server has started from the network, to become a host of a PVC cluster.\n\
             Its code:\n\n{}\n\
             To accept it, type this where you manage the cluster:\n\n    \
             pvc node accept {code} --name NAME\n\n\
             Until then, nothing is written to its disks.\n",
            screen::large(code)
        ));
    }

    /// Asks for orders until one is carried out.
    async fn run(&self) {
        let mut disks = self.machine.disks();
        let (mut stage, mut problem) = (InstallStage::Waiting, String::new());
        let mut refused: Option<(InstallOrder, Instant)> = None;
        loop {
            let answer = self.ask(&disks, stage, &problem).await;
            let too_early = |order: &InstallOrder| {
                refused.as_ref().is_some_and(|(old, at)| old == order && at.elapsed() < TRY_AGAIN)
            };
            match answer.order {
                None => {
                    (stage, problem, refused) = (InstallStage::Waiting, String::new(), None);
                    self.screen.status("Waiting to be accepted");
                }
                Some(order) if too_early(&order) => {}
                Some(order) => match self.carry_out(&order, &mut disks).await {
                    Ok(()) => return,
                    Err(Trouble::Passing(why)) => {
                        self.screen.say(&format!("The installation begins again: {why}"));
                        (stage, problem) = (InstallStage::Writing, String::new());
                    }
                    Err(Trouble::Order(why)) => {
                        self.screen.say(&format!("The installation is not possible: {why}"));
                        (stage, problem) = (InstallStage::Failed, why);
                        refused = Some((order, Instant::now()));
                        // Tell the administrator at once.
                        continue;
                    }
                },
            }
            sleep(self.ask_every).await;
        }
    }

    fn report(&self, disks: &[Disk], stage: InstallStage, problem: &str) -> AskForOrderRequest {
        AskForOrderRequest {
            key_hash: self.key.hash(),
            hardware: Some(self.machine.hardware(self.boot, disks)),
            stage: stage.into(),
            problem: problem.to_owned(),
        }
    }

    /// Reports this server, and gets its order. Waits while no coordinator answers, or while none takes new hosts.
    async fn ask(&self, disks: &[Disk], stage: InstallStage, problem: &str) -> AskForOrderResponse {
        let request = self.report(disks, stage, problem);
        let mut silent = false;
        loop {
            match self.cluster.ask(&request).await {
                Ok(answer) => {
                    if silent {
                        self.screen.say("The cluster answers");
                    }
                    return answer;
                }
                Err(error) => self.screen.say(&format!("Waiting for the cluster: {error}")),
            }
            silent = true;
            sleep(self.ask_every).await;
        }
    }

    /// Tells the cluster again and again that the disk is being written. It does not matter if nobody hears it.
    async fn keep_reporting(&self, disks: &[Disk]) -> Infallible {
        let request = self.report(disks, InstallStage::Writing, "");
        loop {
            let _ = self.cluster.ask(&request).await;
            sleep(self.ask_every).await;
        }
    }

    async fn carry_out(&self, order: &InstallOrder, disks: &mut Vec<Disk>) -> Result<(), Trouble> {
        order::future(order, self.boot.address).map_err(Trouble::Order)?;
        let image = self.cluster.image().await?;
        let facts = image.facts;
        *disks = self.machine.disks();
        let has_uefi = self.machine.has_uefi();
        let wanted = Wanted { order, image: facts.disk_bytes, has_uefi, code: &self.code };
        let chosen = wanted.choose(disks).map_err(Trouble::Order)?;
        // A disk that was empty must still be.
        let targets = chosen.iter().map(|disk| Target::open(disk, disk.used, facts.disk_bytes));
        let targets = targets.collect::<Result<Vec<_>, _>>()?;
        let names = Vec::from_iter(chosen.iter().map(|disk| disk.name.as_str())).join(" and ");
        self.screen.say(&format!("Accepted as {}. Its disk is {names}", order.node));
        let writing = async {
            let mut targets = write::write(image, targets, &names, self.screen).await?;
            if fit::is_needed(&chosen) {
                fit::fit(&chosen, &mut targets).await?;
            }
            Ok::<_, Trouble>(targets)
        };
        let targets = tokio::select! {
            targets = writing => targets?,
            never = self.keep_reporting(disks) => match never {},
        };
        let seed = facts.seed_offset..facts.seed_offset + facts.seed_bytes;
        self.complete(order, disks, targets, &seed, chosen[0].sector.into()).await?;
        if has_uefi && let Err(error) = boot_entry::create(&chosen).await {
            self.screen.say(&format!("The firmware got no boot entry: {error}"));
        }
        self.screen.say(&format!(
            "The operating system is on {names}, and this server starts from it now.\n\
             If it starts from the network again, put the disk first in its boot order."
        ));
        Ok(())
    }

    /// Waits for the token, writes the seed, and makes the disk one that boots.
    async fn complete(
        &self,
        order: &InstallOrder,
        disks: &[Disk],
        mut targets: Vec<Target>,
        seed_partition: &Range<u64>,
        sector: u64,
    ) -> Result<(), Trouble> {
        let (answer, newest) = loop {
            let mut answer = self.ask(disks, InstallStage::Written, "").await;
            // The name and the address may still have changed, but not the disk.
            let newest = answer.order.take().filter(|newest| newest.disk == order.disk);
            let Some(newest) = newest else {
                return Err(Trouble::Passing("its order has changed".to_owned()));
            };
            if !answer.token.is_empty() {
                break (answer, newest);
            }
            self.screen.status("Waiting for the token to join");
            sleep(self.ask_every).await;
        };
        let future = order::future(&newest, self.boot.address).map_err(Trouble::Order)?;
        let device = nic::find(&self.machine.sys, self.boot.mac).unwrap_or_else(|| "eth0".to_owned());
        let joining = Joining {
            key: &self.key,
            token: Secret::new(answer.token),
            coordinators: answer.coordinators,
            device,
        };
        let seed = host_seed::image(self.boot, &future, &joining, seed_partition, sector);
        let seed = seed.map_err(|error| Trouble::Order(error.to_string()))?;
        // Each disk gets it: cloud-init reads it at every boot, and would take a host without it for a new one.
        targets.iter_mut().try_for_each(|target| target.write(seed_partition.start, &seed))?;
        Ok(targets.into_iter().try_for_each(Target::finish)?)
    }
}
