//! `pvc cluster create` and `pvc node add`: installers that run `apt-get`, `pvc-bootstrap` and `pvc` on the hosts, over ssh.
//!
//! ```text
//! packages ─▶ survey and checks ─▶ questions ─▶ plan and a yes ─▶ settings kept ─▶ steps ─▶ settings forgotten
//! ```
//! Each step first checks whether its work is done, so a second run continues the first.
//! What must never happen here: a disk is used that was not confirmed; a secret is in an argument; another cluster is changed.

mod add;
mod build;
mod host;
mod kept;
mod options;
mod packages;
mod plan;
mod questions;
mod remote_cli;
mod ssh;

pub use add::add_node;

use crate::args::install::Create;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use host::Host;
use kept::Kept;
use packages::Source;
use plan::{Plan, Storage};

const AGAIN: &str = "run the same command again when the cause is repaired: it continues here";

pub async fn create(cx: &mut Context<'_>, create: Create) -> Result<(), Failure> {
    let kept = Kept::of(&create.hosts)?;
    let earlier = kept.read()?;
    let from_file = create.file.as_deref().map(kept::read_file).transpose()?;
    let mut settings = kept::merged([Some(create.settings), from_file, earlier.clone()]);
    if earlier.is_some() {
        progress(cx, format!("continuing with the settings in {}", kept.path().display()));
    }
    options::check(&settings, create.hosts.len())?;
    let source = Source::of(settings.packages.as_deref(), settings.packages_key.as_deref())?;
    let virt_type = settings.virt_type.clone().unwrap_or_else(|| "kvm".to_owned());
    let hosts = Host::prepare_all(cx, &create.hosts, &source, &virt_type).await?;
    refuse_members(&hosts, earlier.is_some())?;

    questions::complete(cx, &mut settings, &hosts).await?;
    let plan = Plan::of(&settings, &hosts)?;
    if let Storage::Directory(directory) = &plan.storage {
        Host::require_shared(&hosts, directory).await?;
    }
    if earlier.as_ref() != Some(&settings) {
        questions::refuse_used_address(&plan, &hosts).await?;
        confirm(cx, "cluster", &plan.text(&hosts))?;
        kept.write(&settings)?;
    }
    let summary = until_interrupted(build::run(cx, &plan, &hosts, &source)).await?;
    cx.done(&serde_json::json!({"name": plan.name, "summary": summary}), &plan.name, summary)?;
    kept.forget()
}

/// Only a run that is being continued may find nodes, and only those of its own cluster.
fn refuse_members(hosts: &[Host], is_resumed: bool) -> Result<(), Failure> {
    let own = hosts[0].survey.member.as_ref().filter(|_| is_resumed).map(|member| &member.cluster_id);
    for host in hosts {
        if let Some(member) = host.survey.member.as_ref().filter(|member| Some(&member.cluster_id) != own) {
            return Err(host.already_member(member));
        }
    }
    Ok(())
}

/// With `--yes`, the plan is only shown.
fn confirm(cx: &mut Context<'_>, subject: &str, plan: &str) -> Result<(), Failure> {
    progress(cx, format!("\n{plan}"));
    cx.confirm(subject, "the hosts are set up by this plan")
}

/// After Ctrl-C, the connections are still closed in an orderly way.
async fn until_interrupted<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let outcome = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Failure::new(Exit::Interrupted, "cluster", "interrupted")),
        outcome = work => outcome,
    };
    outcome.map_err(|failure| if failure.help.is_empty() { failure.help(AGAIN) } else { failure })
}

fn progress(cx: &mut Context<'_>, line: impl AsRef<str>) {
    if !cx.global.quiet {
        cx.io.note(line);
    }
}
