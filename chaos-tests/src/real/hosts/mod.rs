//! Runs scenarios on a real cluster in real time, with `pvc-local` and `pvc`. Its hosts have libvirt, qemu
//! and BMCs. A scenario with a step that cannot be done or checked on real hosts is rejected before it starts.
//!
//! A line must never be ignored, and an expectation must never count as true without being checked.

mod actuate;
mod observe;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pvc_model::Name;
use pvc_process::Cmd;
use tokio::time::Instant;

use self::observe::{Observer, Sight};
use crate::scenario::{AdminCommand, Check, Event, Expected, Guest, Scenario, Step, What};

/// Interval of the checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for a condition. The simulation has its own limit.
const COMES_WITHIN: Duration = Duration::from_secs(180);
const GUESTS_WITHIN: Duration = Duration::from_secs(180);
/// Time limit for the cluster's recovery at the end.
const HEALS_WITHIN: Duration = Duration::from_secs(300);
const COMMAND_WITHIN: Duration = Duration::from_secs(300);
const KERNEL: &str = "vmlinuz";
const INITRAMFS: &str = "initramfs.cpio";
/// The folder that all hosts share, as they see it.
const SHARED: &str = "/var/lib/pvc/volumes/shared";

/// The paths of the programs and the guest, the cluster's name, and the factor for time limits.
#[derive(Clone, Debug)]
pub struct Place {
    /// Folder with pvc, pvcd and pvc-local.
    pub programs: PathBuf,
    /// Folder with the test guest's kernel and initramfs.
    pub guest: PathBuf,
    /// Name of the local cluster.
    pub name: String,
    /// Factor for the time limits of `within`. A machine that emulates the processors of all hosts is slow.
    pub patience: u32,
}

impl Place {
    fn folder(&self) -> PathBuf {
        PathBuf::from("/var/lib/pvc-local").join(&self.name)
    }

    fn bmc_folder(&self, host: &str) -> PathBuf {
        self.folder().join("bmcs").join(host)
    }

    /// Guests boot from a copy: libvirt takes ownership of their files, and a host that dies does not give it back.
    fn share_guest(&self) -> Result<()> {
        for name in [KERNEL, INITRAMFS] {
            let built = self.guest.join(name);
            std::fs::copy(&built, self.folder().join("shared").join(name))
                .with_context(|| format!("could not copy {}", built.display()))?;
        }
        Ok(())
    }

    async fn call(&self, program: &str, args: &[String]) -> Result<pvc_process::Output> {
        let cmd = Cmd::new(self.programs.join(program)).args(args).accept_codes(0..=9);
        let cmd = cmd.env("HOME", std::env::var("HOME").unwrap_or_else(|_| "/root".to_owned()));
        let output = cmd.run(COMMAND_WITHIN).await.with_context(|| format!("{program} {args:?}"))?;
        if output.code != 0 {
            tracing::debug!(program, ?args, code = output.code, said = %output.stderr_text());
        }
        Ok(output)
    }

    async fn local(&self, words: &[String]) -> Result<()> {
        let name = ["--name", &self.name].map(str::to_owned);
        let output = self.call("pvc-local", &[&name[..], words].concat()).await?;
        if output.code != 0 {
            bail!("pvc-local {}: {}", words.join(" "), output.stderr_text());
        }
        Ok(())
    }

    async fn pvc(&self, words: &[String]) -> Result<pvc_process::Output> {
        let connection = ["--connection", &self.name].map(str::to_owned);
        self.call("pvc", &[&connection[..], words].concat()).await
    }
}

/// Why a scenario cannot run on a real cluster. `None` if it can.
pub fn refusal(scenario: &Scenario) -> Option<String> {
    fn of_steps(steps: &[Step]) -> Option<String> {
        let refused = |all: &[Expected]| all.iter().find_map(|expected| observe::refusal(&expected.check));
        steps.iter().find_map(|step| match &step.what {
            What::Guests(guests) => guests.iter().find_map(actuate::refusal_of_guest),
            What::Do(event) => actuate::refusal_of_event(event),
            What::When(expected, event) => {
                observe::refusal(&expected.check).or_else(|| actuate::refusal_of_event(event))
            }
            What::Wait(_) => None,
            What::Within(_, all) | What::For(_, all) | What::Now(all) | What::Always(all) => refused(all),
            What::Admin(order) | What::Refused(_, order) => actuate::words(order).err(),
            What::Admins(orders) => orders.iter().find_map(|order| actuate::words(order).err()),
            What::Repeat(_, inner) => of_steps(inner),
        })
    }
    let topology = &scenario.topology;
    if topology.spares > 0 || topology.clock_skew_max_ms > 0 {
        return Some("no hands for hosts that stand by, or whose clocks are wrong".to_owned());
    }
    if topology.coordinators + topology.hypervisors > 5 {
        return Some("this machine has room for five hosts".to_owned());
    }
    of_steps(&scenario.steps)
        .or_else(|| scenario.finally.iter().find_map(|expected| observe::refusal(&expected.check)))
}

/// Runs a scenario on a new cluster and removes the cluster afterwards. An error names the line that failed.
pub async fn play(scenario: &Scenario, place: &Place) -> Result<()> {
    if let Some(why) = refusal(scenario) {
        bail!("{:?} is not for a real cluster: {why}", scenario.title);
    }
    let player = &mut Player {
        scenario,
        place,
        observer: Observer::new(place.clone(), &scenario.topology, scenario.steps.iter().any(moves)),
        always: Vec::new(),
        noted: BTreeMap::new(),
        them: Vec::new(),
    };
    let played = player.all().await;
    let removed = place.local(&["down".to_owned()]).await;
    played.and(removed)
}

/// Whether a step may move a running guest. During a migration, the guest has processes on two hosts, but only one of
/// them writes.
fn moves(step: &Step) -> bool {
    match &step.what {
        What::Admin(order) | What::Refused(_, order) => actuate::moves(order),
        What::Admins(orders) => orders.iter().any(actuate::moves),
        What::Repeat(_, inner) => inner.iter().any(moves),
        _ => false,
    }
}

struct Player<'s> {
    scenario: &'s Scenario,
    place: &'s Place,
    observer: Observer,
    always: Vec<(usize, Expected)>,
    /// The processes of each guest at the last `note`.
    noted: BTreeMap<Name, Vec<u32>>,
    them: Vec<String>,
}

impl Player<'_> {
    async fn all(&mut self) -> Result<()> {
        let topology = &self.scenario.topology;
        let hosts = (topology.coordinators + topology.hypervisors).to_string();
        let voters = topology.coordinators.to_string();
        let up = ["up", "--hosts", &hosts, "--voters", &voters].map(str::to_owned);
        self.place.local(&up).await?;
        self.place.share_guest()?;
        self.observer.wait_for_nodes().await?;
        if let Some(seconds) = topology.fence_delay_seconds {
            actuate::set_fence_delay(self.place, seconds).await?;
        }
        if topology.bmcs {
            actuate::set_bmcs(self.place, &self.observer.look().await?).await?;
        }
        if topology.guards {
            actuate::isolate(self.place, &self.observer.look().await?).await?;
            let check = Check::parse("all are guarded").map_err(anyhow::Error::msg)?;
            let armed = Expected { text: "all are guarded".into(), not: false, check };
            self.within(0, HEALS_WITHIN, &[armed]).await?;
        }
        self.steps(&self.scenario.steps).await?;
        self.always.clear();
        actuate::heal(self.place, &self.observer.hosts).await?;
        let well = Expected { text: "well".into(), not: false, check: Check::Well };
        self.within(0, HEALS_WITHIN, &[well]).await?;
        self.expect(0, &self.scenario.finally).await
    }

    async fn steps(&mut self, steps: &[Step]) -> Result<()> {
        for step in steps {
            println!("  -- {}", self.line(step.line));
            Box::pin(self.step(step)).await?;
        }
        Ok(())
    }

    fn line(&self, number: usize) -> &str {
        let own =
            |line: &&str| line.trim_start().split_once(' ').is_some_and(|(n, _)| n.parse() == Ok(number));
        self.scenario.text.lines().find(own).map(str::trim).unwrap_or_default()
    }

    async fn step(&mut self, step: &Step) -> Result<()> {
        let line = step.line;
        match &step.what {
            What::Guests(guests) => self.start_guests(line, guests).await,
            What::Do(event) => self.befall(event).await,
            What::When(expected, event) => {
                self.within(line, COMES_WITHIN, std::slice::from_ref(expected)).await?;
                self.befall(event).await
            }
            What::Wait(time) => self.pass(*time).await,
            What::Within(time, all) => self.within(line, *time * self.place.patience, all).await,
            What::For(time, all) => {
                let until = Instant::now() + *time;
                while Instant::now() < until {
                    self.expect(line, all).await?;
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Ok(())
            }
            What::Now(all) => self.expect(line, all).await,
            What::Always(all) => {
                self.always.extend(all.iter().map(|expected| (line, expected.clone())));
                Ok(())
            }
            What::Admin(order) => {
                let output = self.ask(order).await?;
                (output.code == 0).then_some(()).with_context(|| self.wrong(line, &output.stderr_text()))
            }
            What::Refused(text, order) => {
                let output = self.ask(order).await?;
                let said = output.stderr_text();
                let so = output.code != 0 && said.contains(text.as_str());
                so.then_some(()).with_context(|| self.wrong(line, &said))
            }
            What::Admins(orders) => {
                let asked = orders.iter().map(|order| self.ask(order));
                futures::future::try_join_all(asked).await.map(drop)
            }
            What::Repeat(times, inner) => {
                for _ in 0..*times {
                    self.steps(inner).await?;
                }
                Ok(())
            }
        }
    }

    fn wrong(&self, line: usize, what: &str) -> String {
        format!("{}:{line}: {:?}: {what}", self.scenario.file, self.line(line))
    }

    async fn ask(&self, order: &AdminCommand) -> Result<pvc_process::Output> {
        self.place.pvc(&actuate::words(order).map_err(anyhow::Error::msg)?).await
    }

    async fn befall(&mut self, event: &Event) -> Result<()> {
        // A look takes four commands, which would prolong the cut.
        if let Event::Heal = event {
            return self.place.local(&["heal".to_owned()]).await;
        }
        let sight = self.observer.look().await?;
        if let Event::Note = event {
            self.noted = sight.processes();
            return Ok(());
        }
        let (them, commands) = actuate::carry_out(event, &sight, &self.them)?;
        for words in commands {
            self.place.local(&words).await?;
        }
        if let Some(them) = them {
            self.them = them;
        }
        Ok(())
    }

    /// Observes the cluster and checks the expectations that must always be true.
    async fn sight(&mut self) -> Result<Sight> {
        let sight = self.observer.look().await?;
        for (line, expected) in &self.always {
            if let Err(wrong) = self.judge(&sight, expected) {
                bail!(self.wrong(*line, &wrong));
            }
        }
        Ok(sight)
    }

    fn judge(&self, sight: &Sight, expected: &Expected) -> Result<(), String> {
        match (sight.look(&expected.check, &self.noted, &self.them), expected.not) {
            (Ok(()), true) => Err("it is so".to_owned()),
            (Err(_), true) | (Ok(()), false) => Ok(()),
            (wrong, false) => wrong,
        }
    }

    async fn expect(&mut self, line: usize, all: &[Expected]) -> Result<()> {
        let sight = self.sight().await?;
        let wrong = all.iter().find_map(|expected| {
            self.judge(&sight, expected).err().map(|wrong| format!("{:?} is not so: {wrong}", expected.text))
        });
        wrong.map_or(Ok(()), |wrong| bail!(self.wrong(line, &wrong)))
    }

    async fn within(&mut self, line: usize, time: Duration, all: &[Expected]) -> Result<()> {
        let until = Instant::now() + time;
        for expected in all {
            loop {
                let sight = self.sight().await?;
                let Err(wrong) = self.judge(&sight, expected) else { break };
                if Instant::now() >= until {
                    bail!(self.wrong(line, &format!("not within {time:?} {:?}: {wrong}", expected.text)));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Ends on time, also during a look: a cut that lasts longer than its line says is another scenario.
    async fn pass(&mut self, time: Duration) -> Result<()> {
        let until = Instant::now() + time;
        while let Ok(sight) = tokio::time::timeout_at(until, self.sight()).await {
            sight?;
            tokio::time::sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
        }
        Ok(())
    }

    async fn start_guests(&mut self, line: usize, guests: &[Guest]) -> Result<()> {
        for guest in guests {
            for words in actuate::guest_words(guest).map_err(anyhow::Error::msg)? {
                let output = self.place.pvc(&words).await?;
                if output.code != 0 {
                    bail!(self.wrong(line, &output.stderr_text()));
                }
            }
        }
        let started = guests.iter().filter(|guest| guest.start.is_some());
        let started = started.map(|guest| guest.name.clone()).collect();
        let run = Check::Runs(started);
        self.within(line, GUESTS_WITHIN, &[Expected { text: "they run".into(), not: false, check: run }])
            .await?;
        self.noted = self.observer.look().await?.processes();
        Ok(())
    }
}
