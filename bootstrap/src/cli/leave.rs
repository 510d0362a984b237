//! `pvc-bootstrap leave`: takes this host out of its cluster, and cleans it.

use anyhow::bail;
use clap::Args;

use crate::found::Places;
use crate::guests;
use crate::leave::{self, Leaver, cluster};
use crate::step;
use crate::tool;
use crate::wizard::console::Console;
use crate::wizard::tell;

#[derive(Debug, Args)]
#[command(after_help = "Empty the host first: pvc node flush NODE --wait\n\
    Disks of VMs, storage directories and other programs' files are never touched.")]
pub struct LeaveArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Clean this host without telling the cluster, because that does not exist any more, or shall end
    #[arg(long)]
    without_cluster: bool,
}

impl LeaveArgs {
    /// Runs the command.
    pub async fn run(self) -> anyhow::Result<()> {
        if !tool::is_root() {
            bail!("this changes the host's identity, which needs root: run it with sudo");
        }
        let mut leaver = Leaver::find(Places::default())?;
        leaver.ends_cluster = self.without_cluster;
        let going_on = leaver.removed;
        let mut member = None;
        if !going_on {
            refuse_in_use(&leaver).await?;
            if !self.without_cluster {
                member = cluster::find(&leaver).await?;
                if member.is_none() {
                    tell("the cluster has removed this node already; what is left is to clean the host");
                }
            } else if cluster::would_be_fenced(&leaver).await {
                bail!(
                    "its cluster still runs, and could power this host off. Leave without that option; or end the whole cluster \
                     with `pvc cluster destroy`, or host by host after `pvc cluster disarm`"
                );
            }
        }
        tell(&leaver.plan());
        let mut keys = Vec::new();
        if self.without_cluster && !going_on && leaver.config.ca_dir.is_some() {
            match cluster::UnsavedKey::all(&leaver).await {
                Ok(unsaved) => keys = unsaved,
                Err(error) => tell(&format!(
                    "warning: the cluster's backups can be read only with the keys that you have saved, because it can't be \
                     asked for them: {error:#}"
                )),
            }
        }
        if let Some(member) = member.as_ref().filter(|member| !member.note.is_empty()) {
            tell(&member.note);
        }
        if !self.yes && !going_on {
            let Some(mut console) = Console::of_terminal() else {
                bail!("there is no terminal to ask for a confirmation on, so nothing was changed: use --yes");
            };
            if !console.confirm("Leave the cluster?", false)? {
                bail!("nothing was changed");
            }
            // The cluster may have started a VM here while the question was open.
            refuse_in_use(&leaver).await?;
        }
        if let Some(member) = &member {
            cluster::remove(&leaver, member).await?;
            tell(&format!("node {} is removed from the cluster", leaver.config.node));
        }
        for key in &keys {
            let path = key.save(&leaver)?;
            tell(&format!(
                "Only the cluster had the key of the backups in {}. It is now in {}: move it to a safe place.",
                key.repository,
                path.display()
            ));
        }
        leaver.note_removed()?;
        let had_ca = leaver.config.ca_dir.is_some();
        step::run(&leave::steps(), &mut leaver, &mut tell).await?;
        tell(
            "This host has left its cluster. It can join again, or join another one: pvc-bootstrap join\n\
             Kernel settings for client networks stay until the next boot.",
        );
        let admin = leaver.admin_aside();
        if admin.exists() && !self.without_cluster {
            let admin = admin.display();
            tell(&format!(
                "The certificate of the cluster's first administrator is now in {admin}. Move that directory to the computer \
                 from which you manage the cluster: `pvc connection add --help`."
            ));
        }
        if had_ca && !self.without_cluster {
            tell(
                "It had the key of the cluster's CA. If others could have copied that, replace the CA: pvc cluster ca \
                 rotate",
            );
        }
        Ok(())
    }
}

async fn refuse_in_use(leaver: &Leaver) -> anyhow::Result<()> {
    let running = guests::running(&leaver.config).await?;
    if !running.is_empty() {
        bail!(
            "VMs run on this host ({}): move them away first with `pvc node flush {} --wait`",
            running.join(", "),
            leaver.config.node
        );
    }
    leaver.refuse_osds().await
}
