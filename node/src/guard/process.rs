//! `pvcd guard`, the guard's process. One thread only checks the time and strikes, and one rehearses the search for
//! guests. The main thread answers the daemon.
//!
//! The process uses no cluster configuration, no network and no database. It needs only the clock, libvirt's state
//! files and the watchdog, if there is one.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use parking_lot::Mutex;

use super::emulators::Dying;
use super::memory::Memory;
use super::watchdog::{Held, Watchdog, WatchdogDevice};
use super::{Answer, Armed, Ask, GuardAction, Terms, Watch, emulators, since_boot, socket};
use crate::realtime;

/// How often the thread checks whether it must strike.
const TICK: Duration = Duration::from_millis(100);
/// How long it waits for killed processes to end before it searches for guests again.
const GONE_WITHIN: Duration = Duration::from_millis(500);
/// How often it searches for the guests although it need not strike. This keeps the code and data for a strike in
/// memory, and shows problems in time.
const REHEARSE_EVERY: Duration = Duration::from_secs(2);
/// How often a guard that was told to end checks whether it is disarmed, or has struck.
const END_LOOK: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct Options {
    /// The directory of its socket and its memory file. It must be on a file system that is lost when the host is
    /// switched off.
    pub run_dir: PathBuf,
    /// Where libvirt stores the state of guests.
    pub libvirt_state: PathBuf,
    pub watchdog_device: WatchdogDevice,
}

/// What both threads use.
struct Post {
    watch: Watch,
    memory: Memory,
    watchdog_device: WatchdogDevice,
    watchdog: Option<Box<dyn Watchdog>>,
}

impl Post {
    /// Continues from the state that the previous guard process has left.
    fn take_over(memory: Memory, watchdog_device: WatchdogDevice) -> Self {
        let left = memory.read(since_boot());
        if left.is_some() {
            tracing::warn!("the previous guard process was armed; continuing for it");
        }
        let held = left.and_then(|_| watchdog_device.open());
        Post::new(memory, watchdog_device, left, held)
    }

    /// The daemon's grace period depends on the watchdog, because a guard with one strikes earlier.
    fn new(memory: Memory, watchdog_device: WatchdogDevice, left: Option<Armed>, held: Option<Held>) -> Self {
        let terms = held
            .as_ref()
            .map_or_else(Terms::process, |held| Terms { kind: held.kind, device: held.name.clone() });
        let watch = Watch::take_over(terms, left, since_boot());
        Post { watch, memory, watchdog_device, watchdog: held.map(|held| held.watchdog) }
    }

    fn take_dog(&mut self) {
        let Some(Held { watchdog, kind, name }) = self.watchdog_device.open() else { return };
        self.watchdog = Some(watchdog);
        self.watch = self.watch.with(Terms { kind, device: name });
    }

    fn take(&mut self, ask: Ask) -> Result<Answer, String> {
        let now = since_boot();
        let before = self.watch.armed();
        if before.is_none() && matches!(ask, Ask::Arm(_)) && self.watchdog.is_none() {
            self.take_dog();
        }
        self.watch.take(ask, now);
        let after = self.watch.armed();
        if after != before
            && let Err(error) = self.memory.write(after)
        {
            // If the state can't be stored, the next guard process would not know that it must be armed. So a guard
            // that was not armed is disarmed again. One that was armed before stays armed.
            if before.is_none() {
                self.watch.take(Ask::Disarm, now);
            }
            tracing::error!(%error, "could not store the guard's state");
            return Err(error.to_string());
        }
        match (before, after) {
            (None, Some(_)) => tracing::info!(kind = ?self.watch.answer(now).kind, "armed"),
            (Some(_), None) => tracing::info!("disarmed"),
            _ => {}
        }
        if after.is_none() {
            self.stop_watchdog();
        }
        Ok(self.watch.answer(now))
    }

    fn stop_watchdog(&mut self) {
        let Some(watchdog) = self.watchdog.take() else { return };
        if let Err(error) = watchdog.let_go() {
            tracing::error!(%error, "could not stop the watchdog: it will reset this host");
        }
        self.watch = self.watch.with(Terms::process());
    }

    /// Stops the watchdog at the guard's exit, if all killed VMs have ended. It would reset a host that is powering off.
    fn end(&mut self, mut dying: Dying) {
        if dying.left(Vec::new(), GONE_WITHIN) == 0 {
            self.stop_watchdog();
        }
    }

    fn pet(&mut self) {
        if let Some(watchdog) = &mut self.watchdog
            && let Err(error) = watchdog.pet()
        {
            tracing::error!(%error, "could not restart the watchdog's timer: it will reset this host");
        }
    }
}

/// Runs until it is told to end and nobody relies on it any more.
pub fn run(options: Options) -> anyhow::Result<()> {
    fs::create_dir_all(&options.run_dir)
        .with_context(|| format!("could not create {}", options.run_dir.display()))?;
    // Gives the process a name of its own, because the daemon runs the same program.
    if let Err(error) = fs::write("/proc/self/comm", "pvc-guard") {
        tracing::debug!(%error, "could not set this process's name");
    }
    let _only = only_one(&options.run_dir)?;
    if let Err(error) = realtime::lock_memory() {
        tracing::warn!(%error, "the guard may stop the VMs late if the host has no free memory");
    }
    let memory = Memory::at(&options.run_dir).context("could not read the ID of this boot")?;
    let post = Arc::new(Mutex::new(Post::take_over(memory, options.watchdog_device.clone())));
    let over = Arc::new(AtomicBool::new(false));
    let striker = {
        let (post, over, state) = (post.clone(), over.clone(), options.libvirt_state.clone());
        std::thread::Builder::new()
            .name("guard".into())
            .spawn(move || strike_in_time(&post, &state, &over))?
    };
    let state = options.libvirt_state.clone();
    std::thread::Builder::new().name("rehearsal".into()).spawn(move || rehearse(&state))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let served = runtime.block_on(serve(&options.run_dir, &post, &options.libvirt_state));
    over.store(true, Ordering::Relaxed);
    let Ok(dying) = striker.join() else { bail!("the thread that stops the VMs has failed") };
    served?;
    post.lock().end(dying);
    Ok(())
}

/// The lock is held as long as this guard lives.
fn only_one(run_dir: &Path) -> anyhow::Result<File> {
    let path = run_dir.join("guard.lock");
    let file = File::create(&path).with_context(|| format!("could not create {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(_) => bail!("another guard is running: it holds {}", path.display()),
    }
}

/// Checks the time again and again, and ends this host's guests when they must stop.
fn strike_in_time(post: &Mutex<Post>, state: &Path, over: &AtomicBool) -> Dying {
    let mut dying = Dying::default();
    while !over.load(Ordering::Relaxed) {
        let action = post.lock().watch.action(since_boot());
        match action {
            GuardAction::Rest => {}
            GuardAction::Watch => post.lock().pet(),
            GuardAction::Strike => strike(post, state, &mut dying),
        }
        std::thread::sleep(TICK);
    }
    dying
}

/// Not on the thread that pets the watchdog: reading a command line waits for the lock of that process's memory map, which a large
/// guest can hold for seconds.
fn rehearse(state: &Path) {
    loop {
        std::thread::sleep(REHEARSE_EVERY);
        if let Err(error) = emulators::emulators(state) {
            tracing::error!(%error, "could not find the VMs of this host");
        }
    }
}

/// Kills all guests. The watchdog is not petted until it is certain that none is left.
fn strike(post: &Mutex<Post>, state: &Path, dying: &mut Dying) {
    let found = match emulators::emulators(state) {
        Ok(found) => found,
        Err(error) => return tracing::error!(%error, "could not find the VMs of this host"),
    };
    {
        // The host may have got a new lease in the meantime.
        let post = post.lock();
        if post.watch.action(since_boot()) != GuardAction::Strike {
            return;
        }
        emulators::kill(&found);
    }
    match dying.left(found, GONE_WITHIN) {
        0 => post.lock().pet(),
        left => tracing::error!(left, "some killed VMs have not ended yet"),
    }
}

/// Answers the daemon until the guard must end.
async fn serve(run_dir: &Path, post: &Arc<Mutex<Post>>, state: &Path) -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let listener = socket::listen(run_dir).context("could not create the guard's socket")?;
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut looking = tokio::time::interval(END_LOOK);
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    tracing::info!(version = env!("CARGO_PKG_VERSION"), "guarding");
    let mut stopping = false;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let (stream, _) = accepted?;
                let post = post.clone();
                tokio::spawn(async move {
                    if let Err(error) = socket::serve(stream, |ask| post.lock().take(ask)).await {
                        tracing::warn!(%error, "could not answer a request");
                    }
                });
            }
            _ = term.recv() => stopping = true,
            _ = int.recv() => stopping = true,
            _ = looking.tick(), if stopping => {
                let mut post = post.lock();
                post.watch.stop();
                let action = post.watch.action(since_boot());
                let done = match action {
                    GuardAction::Rest => true,
                    GuardAction::Watch => false,
                    GuardAction::Strike => emulators::emulators(state).is_ok_and(|left| left.is_empty()),
                };
                if done {
                    tracing::info!(deed = ?action, "ended");
                    return Ok(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::mpsc::{Receiver, Sender, channel};

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::super::Kind;
    use super::*;

    /// Sends what a real watchdog would have written to its device.
    struct FakeWatchdog(Sender<u8>);

    impl Watchdog for FakeWatchdog {
        fn pet(&mut self) -> io::Result<()> {
            self.0.send(0).map_err(io::Error::other)
        }

        fn let_go(self: Box<Self>) -> io::Result<()> {
            self.0.send(b'V').map_err(io::Error::other)
        }
    }

    fn armed(run_dir: &Path) -> (Post, Receiver<u8>) {
        let (device, written) = channel();
        let mut post = Post::take_over(Memory::at(run_dir).expect("a boot"), WatchdogDevice::at(None));
        post.watchdog = Some(Box::new(FakeWatchdog(device)));
        let until = since_boot() + Duration::from_secs(600);
        let answer = post.take(Ask::Arm(Armed { until, strike_after: Duration::from_secs(600) }));
        assert!(answer.expect("stored").armed);
        (post, written)
    }

    #[test]
    fn a_late_successor_with_a_watchdog_waits_for_the_daemon() {
        let dir = tempfile::tempdir().expect("a directory");
        let memory = Memory::at(dir.path()).expect("a boot");
        let held =
            Held { watchdog: Box::new(FakeWatchdog(channel().0)), kind: Kind::Device, name: String::new() };
        let left = Armed { until: Duration::ZERO, strike_after: Duration::from_secs(10) };
        let began = since_boot();
        let post = Post::new(memory, WatchdogDevice::at(None), Some(left), Some(held));
        assert_eq!(post.watch.action(began + Duration::from_secs(2)), GuardAction::Watch);
        assert_eq!(post.watch.action(since_boot() + Duration::from_secs(3)), GuardAction::Strike);
    }

    #[test]
    fn a_search_that_would_hang_does_not_starve_the_watchdog() {
        let dir = tempfile::tempdir().expect("a directory");
        mkfifoat(CWD, dir.path().join("hung.xml"), Mode::RUSR).expect("a pipe without a writer");
        let (post, written) = armed(dir.path());
        let over = Arc::new(AtomicBool::new(false));
        let its_over = over.clone();
        let striker = std::thread::spawn(move || strike_in_time(&Mutex::new(post), dir.path(), &its_over));
        for _ in 0..REHEARSE_EVERY.as_millis() / TICK.as_millis() + 5 {
            assert_eq!(written.recv_timeout(Duration::from_secs(20)), Ok(0));
        }
        over.store(true, Ordering::Relaxed);
        striker.join().expect("it ends");
    }

    #[test]
    fn an_armed_guard_that_ends_without_guests_stops_the_watchdog() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut post, written) = armed(dir.path());
        post.end(Dying::default());
        assert_eq!(written.try_recv(), Ok(b'V'));
        assert!(post.memory.read(since_boot()).is_some(), "its successor is armed");
    }
}
