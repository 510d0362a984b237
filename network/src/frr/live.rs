//! Changes the configuration of the running daemons line by line, so that no session is dropped without need.
//!
//! Missing lines are added first, then surplus ones are removed. So a value that replaces another one leaves no gap.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs;
use std::path::Path;

use super::change::{follows, holder, is_ours, is_prefix_entry, missing, regrouped, taken_back};
use super::text::{Line, parse};
use super::vty::{Vty, VtyError};

/// The daemons that are always needed.
const NEEDED: [&str; 2] = ["bgpd", "bfdd"];
const ZEBRA: &str = "zebra";

/// The wanted configuration of the daemons.
pub(super) struct Wanted {
    pub(super) asn: u32,
    pub(super) own: Vec<Line>,
    /// The users' own lines. Any daemon may accept them.
    pub(super) theirs: Vec<Line>,
    /// The last wanted configuration. Lines of it that are no longer wanted are removed.
    pub(super) before: Vec<Line>,
    /// Lines that other code of PVC adds and removes. They are ignored here.
    pub(super) passing: BTreeSet<Line>,
}

/// The running daemons with their present configurations.
pub(super) struct Live {
    daemons: BTreeMap<String, Vty>,
    running: BTreeMap<String, HashSet<Line>>,
    ordered: BTreeMap<String, Vec<Line>>,
    pub(super) done: Vec<String>,
    pub(super) problems: Vec<String>,
}

/// Lines that a daemon has accepted but does not show, and lines that it does not remove. They are not sent again.
#[derive(Default)]
pub(super) struct Peculiar {
    unseen: HashSet<(String, Line)>,
    stuck: HashSet<(String, Line)>,
}

impl Live {
    pub(super) async fn open(run_dir: &Path) -> Result<Live, VtyError> {
        let mut daemons = BTreeMap::new();
        for daemon in NEEDED {
            daemons.insert(daemon.to_owned(), Vty::open(run_dir, daemon).await?);
        }
        // Without it, the kernel learns no new place of a guest. The others still get their configuration.
        let mut problems = Vec::new();
        match Vty::open(run_dir, ZEBRA).await {
            Ok(vty) => drop(daemons.insert(ZEBRA.to_owned(), vty)),
            Err(error) => problems.push(super::help(&error)),
        }
        for name in sockets(run_dir).into_iter().filter(|name| name != ZEBRA) {
            // The socket may be left over from a daemon that no longer runs.
            if !daemons.contains_key(&name)
                && let Ok(vty) = Vty::open(run_dir, &name).await
            {
                daemons.insert(name, vty);
            }
        }
        let mut live =
            Live { daemons, running: BTreeMap::new(), ordered: BTreeMap::new(), done: vec![], problems };
        live.look().await?;
        Ok(live)
    }

    async fn look(&mut self) -> Result<(), VtyError> {
        for (name, vty) in &mut self.daemons {
            let lines = parse(&vty.command("show running-config").await?);
            self.running.insert(name.clone(), lines.iter().cloned().collect());
            self.ordered.insert(name.clone(), lines);
        }
        Ok(())
    }

    pub(super) async fn bring(&mut self, wanted: &Wanted, peculiar: &mut Peculiar) -> Result<(), VtyError> {
        if !self.running["bgpd"].contains(&router(wanted.asn)) {
            // The daemon has just been started, so it may show and remove other lines than before.
            *peculiar = Peculiar::default();
            self.free_the_place(wanted).await?;
        }
        self.add(wanted, peculiar).await?;
        self.take_back(wanted, peculiar).await
    }

    /// Removes another `router bgp` block, because a daemon supports only one autonomous system.
    async fn free_the_place(&mut self, wanted: &Wanted) -> Result<(), VtyError> {
        let other = self.ordered["bgpd"].iter().find(|line| {
            let number = line.text.strip_prefix("router bgp ").map(str::parse::<u32>);
            line.blocks.is_empty() && matches!(number, Some(Ok(_)))
        });
        let Some(other) = other.cloned() else { return Ok(()) };
        if wanted.before.contains(&other) {
            let undo = Line { blocks: vec![], text: other.undone() };
            self.say("bgpd", &[undo]).await?;
            self.look().await?;
        } else {
            self.problems.push(format!(
                "FRRouting has `{}` on this host, which is not the cluster's AS number: remove it (vtysh -c \
                 'configure' -c 'no {}'), or give the cluster this number",
                other.text, other.text
            ));
        }
        Ok(())
    }

    async fn add(&mut self, wanted: &Wanted, peculiar: &mut Peculiar) -> Result<(), VtyError> {
        let mut said = Vec::new();
        for daemon in NEEDED {
            let here: Vec<Line> = wanted.own.iter().filter(|line| holder(line) == daemon).cloned().collect();
            let lines: Vec<Line> = missing(&here, &self.running[daemon]).into_iter().cloned().collect();
            let lines: Vec<Line> = lines
                .into_iter()
                .filter(|line| !peculiar.unseen.contains(&(daemon.to_owned(), line.clone())))
                .collect();
            self.say(daemon, &regrouped(&lines, &self.running[daemon])).await?;
            let refused = self.say(daemon, &lines).await?;
            self.problems.extend(refused.iter().map(|(_, reason)| reason.clone()));
            said.extend(lines.into_iter().map(|line| (daemon.to_owned(), line)));
        }
        let everywhere: HashSet<Line> = self.running.values().flatten().cloned().collect();
        let theirs: Vec<Line> = missing(&wanted.theirs, &everywhere)
            .into_iter()
            .filter(|line| !peculiar.unseen.contains(&(String::new(), (*line).clone())))
            .cloned()
            .collect();
        if !theirs.is_empty() {
            let mut refused_by_all: BTreeMap<Line, String> = BTreeMap::new();
            let mut taken: HashSet<Line> = HashSet::new();
            for daemon in self.daemons.keys().cloned().collect::<Vec<_>>() {
                let refused: BTreeMap<Line, String> = self.say(&daemon, &theirs).await?.into_iter().collect();
                taken.extend(theirs.iter().filter(|line| !refused.contains_key(line)).cloned());
                refused_by_all.extend(refused);
            }
            let refused = refused_by_all.into_iter().filter(|(line, _)| !taken.contains(line));
            self.problems
                .extend(refused.map(|(line, reason)| format!("your own setting `{}`: {reason}", line.text)));
            said.extend(taken.into_iter().map(|line| (String::new(), line)));
        }
        if said.is_empty() {
            return Ok(());
        }
        self.look().await?;
        let everywhere: HashSet<Line> = self.running.values().flatten().cloned().collect();
        for (daemon, line) in said {
            let seen = self.running.get(&daemon).unwrap_or(&everywhere).contains(&line);
            if seen {
                self.done.push(line.text);
            } else if self.problems.is_empty() && !is_prefix_entry(&line) {
                tracing::debug!(
                    daemon,
                    line = line.text,
                    "FRRouting accepted this line, but does not show it"
                );
                peculiar.unseen.insert((daemon, line));
            }
        }
        Ok(())
    }

    async fn take_back(&mut self, wanted: &Wanted, peculiar: &mut Peculiar) -> Result<(), VtyError> {
        let all: Vec<Line> = wanted.own.iter().chain(&wanted.theirs).cloned().collect();
        let kept: HashSet<&Line> = all.iter().collect();
        let before: HashSet<&Line> = wanted.before.iter().collect();
        let mut said = Vec::new();
        for daemon in self.daemons.keys().cloned().collect::<Vec<_>>() {
            let needed = NEEDED.contains(&daemon.as_str());
            let surplus: Vec<Line> = self.ordered[&daemon]
                .iter()
                .filter(|line| !kept.contains(line) && !wanted.passing.contains(line))
                .filter(|line| before.contains(line) || (needed && is_ours(line, wanted.asn)))
                .filter(|line| !peculiar.stuck.contains(&(daemon.clone(), (*line).clone())))
                .cloned()
                .collect();
            // If a line can't be removed, it is still in the configuration afterwards.
            self.say(&daemon, &taken_back(&surplus, &all)).await?;
            said.extend(surplus.into_iter().map(|line| (daemon.clone(), line)));
        }
        if said.is_empty() {
            return Ok(());
        }
        self.look().await?;
        for (daemon, line) in said {
            if self.running[&daemon].contains(&line) {
                tracing::warn!(daemon, line = line.text, "FRRouting did not remove this line");
                peculiar.stuck.insert((daemon, line));
            } else {
                self.done.push(line.undone());
            }
        }
        Ok(())
    }

    /// Sends lines to a daemon, each in its blocks. Returns the refused lines, and why.
    async fn say(&mut self, daemon: &str, lines: &[Line]) -> Result<Vec<(Line, String)>, VtyError> {
        let Some(vty) = self.daemons.get_mut(daemon) else { return Ok(Vec::new()) };
        let mut refused = Vec::new();
        let mut last: Option<&Line> = None;
        for line in lines {
            let entered = match last {
                Some(last) if follows(last, line) => Ok(()),
                _ => enter(vty, &line.blocks).await,
            };
            let outcome = match entered {
                Ok(()) => vty.command(&line.text).await.map(drop),
                Err(error) => Err(error),
            };
            match outcome {
                Ok(()) => last = Some(line),
                Err(error @ VtyError::Refused { .. }) => {
                    refused.push((line.clone(), error.to_string()));
                    last = None;
                }
                Err(error) => return Err(error),
            }
        }
        if !lines.is_empty() {
            vty.command("end").await?;
        }
        Ok(refused)
    }
}

async fn enter(vty: &mut Vty, blocks: &[String]) -> Result<(), VtyError> {
    vty.command("end").await?;
    vty.command("configure terminal").await?;
    for block in blocks {
        vty.command(block).await?;
    }
    Ok(())
}

fn router(asn: u32) -> Line {
    Line { blocks: vec![], text: format!("router bgp {asn}") }
}

/// The daemons that have a socket.
fn sockets(run_dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(run_dir).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut daemons: Vec<String> =
        names.filter_map(|name| Some(name.strip_suffix(".vty")?.to_owned())).collect();
    daemons.sort();
    daemons
}
