//! Runs a local cluster for a test. It runs commands as a user would, and removes the cluster in any case.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use pvc_local::Guest;
use pvc_process::{Cmd, CmdError};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::writer::HOSTS;

/// Of each daemon, after a failure.
const LOG_LINES: usize = 40;
const PROGRAM: &str = env!("CARGO_BIN_EXE_pvc-local");
const COMMAND_LIMIT: Duration = Duration::from_secs(240);

/// A local cluster with its own name. It is removed when this value is dropped.
pub struct Bench {
    pub name: String,
    /// How long a `pvc` command may take.
    pub limit: Duration,
    state: TempDir,
    /// Home folder of the user who runs the commands.
    home: TempDir,
    /// Removes the hosts when its stdin is closed, so also if the test is killed.
    janitor: Child,
}

impl Bench {
    /// Its name is unique among the tests of this process and of others.
    pub fn new() -> Self {
        static COUNT: AtomicU8 = AtomicU8::new(0);
        Self::named(format!("i{:02x}{:x}", COUNT.fetch_add(1, Ordering::Relaxed), std::process::id()))
    }

    /// A running cluster with the product's defaults. `options`: those of `pvc-local up`.
    pub async fn up(options: &[&str]) -> Self {
        let bench = Self::new();
        bench.require_pvcd();
        bench.local(&[&["up"], options].concat()).await;
        eventually("the newest feature level", COMMAND_LIMIT, async || {
            let status = bench.json("cluster status").await;
            (status["level"] == status["levelBest"]).then_some(())
        })
        .await;
        bench
    }

    /// Removes the cluster, and checks that nothing is left.
    pub async fn down(&self) {
        self.local(&["down"]).await;
        nothing_is_left(self);
    }

    /// Tells the cluster the BMC of each host, so that a fence cuts its power.
    pub async fn set_bmcs(&self) {
        for host in self.status().await["hosts"].as_array().unwrap() {
            let name = host["host"].as_str().unwrap();
            let address = host["bmc_address"].as_str().unwrap();
            let password = self.state().join(format!("{}/bmcs/{name}/password", self.name));
            let login = format!("--user ADMIN --password-file {}", password.display());
            self.typed(&format!("node bmc set {name} --address {address} {login}")).await;
        }
    }

    /// The host dies. It stays away even when its fence powers it on again.
    pub async fn lose(&self, host: &str) {
        self.local(&["cut", host]).await;
        self.local(&["power", host, "off"]).await;
    }

    /// Copies the test guest into the directory `guest` of the shared pool.
    pub async fn share_guest(&self) {
        let shared = self.state().join(&self.name).join("shared/guest");
        if !shared.exists() {
            let guest = guest().await;
            fs::create_dir_all(&shared).unwrap();
            for file in [guest.kernel, guest.initramfs] {
                fs::copy(&file, shared.join(file.file_name().unwrap())).unwrap();
            }
        }
    }

    /// Uses the given name for the cluster.
    pub fn named(name: String) -> Self {
        let state = tempfile::tempdir().unwrap();
        let home = tempfile::tempdir().unwrap();
        let janitor = start_janitor(&name, state.path(), home.path());
        Self { name, limit: COMMAND_LIMIT, state, home, janitor }
    }

    /// Checks that the daemon exists next to this program. It does if the whole workspace was built.
    pub fn require_pvcd(&self) {
        let pvcd = Path::new(PROGRAM).with_file_name("pvcd");
        assert!(pvcd.exists(), "there is no {}: run `make build`", pvcd.display());
    }

    fn command(&self, args: &[&str]) -> Cmd {
        let state = self.state.path().to_str().unwrap();
        Cmd::new(PROGRAM)
            .args(["--name", &self.name, "--state", state])
            .args(args)
            .env("HOME", self.home.path())
    }

    /// Runs `pvc-local …` and returns its stdout. The command is killed after `limit`.
    pub async fn local_within(&self, args: &[&str], limit: Duration) -> Result<String, CmdError> {
        let out = self.command(args).run(limit).await?;
        Ok(out.stdout_text().into_owned())
    }

    /// Like `local_within`, with the normal time limit.
    pub async fn try_local(&self, args: &[&str]) -> Result<String, CmdError> {
        self.local_within(args, COMMAND_LIMIT).await
    }

    /// Like `try_local`, but the command must succeed.
    pub async fn local(&self, args: &[&str]) -> String {
        self.try_local(args).await.unwrap_or_else(|error| panic!("{error}"))
    }

    /// The parsed output of `pvc-local status -o json`.
    pub async fn status(&self) -> serde_json::Value {
        serde_json::from_str(&self.local(&["status", "-o", "json"]).await).unwrap()
    }

    /// A field of a host's status. The index of the first host is 0.
    pub async fn host(&self, index: usize, field: &str) -> serde_json::Value {
        self.status().await["hosts"][index][field].clone()
    }

    /// Number of hosts that the cluster can reach.
    pub async fn reachable(&self) -> usize {
        let status = self.status().await;
        let hosts = status["hosts"].as_array().unwrap();
        hosts.iter().filter(|host| host["reachability"] == "reachable").count()
    }

    /// The user's connections file.
    pub fn connections(&self) -> PathBuf {
        self.home.path().join(".config/pvc/connections.toml")
    }

    pub fn state(&self) -> &Path {
        self.state.path()
    }

    /// Home folder of the user who runs the commands.
    pub fn home(&self) -> PathBuf {
        self.home.path().to_owned()
    }

    /// Runs `pvc …` as that user and returns its stdout.
    pub async fn pvc(&self, args: &[&str]) -> String {
        self.try_pvc(args).await.unwrap_or_else(|error| panic!("pvc {args:?}: {error}"))
    }

    pub async fn try_pvc(&self, args: &[&str]) -> Result<String, CmdError> {
        let pvc = Path::new(PROGRAM).with_file_name("pvc");
        assert!(pvc.exists(), "there is no {}: run `make build`", pvc.display());
        let cmd = Cmd::new(pvc).args(args).env("HOME", self.home());
        let cmd = cmd.env("XDG_CONFIG_HOME", self.home().join(".config"));
        let out = cmd.run(self.limit).await?;
        Ok(out.stdout_text().into_owned())
    }

    /// Runs `pvc` as soon as this rule no longer refuses it. Any other error ends the test.
    pub async fn once_allowed(&self, line: &str, rule: &str, within: Duration) {
        let words = Vec::from_iter(line.split(' '));
        eventually(line, within, async || match self.try_pvc(&words).await {
            Ok(_) => Some(()),
            Err(error) if error.tail().contains(rule) => None,
            Err(error) => panic!("{error}"),
        })
        .await;
    }

    /// Runs `pvc -y` with the words of a line.
    pub async fn typed(&self, line: &str) -> String {
        self.pvc(&["-y"].into_iter().chain(line.split(' ')).collect::<Vec<_>>()).await
    }

    /// The same for a command that must fail with these words.
    pub async fn refused(&self, line: &str, words: &str) {
        let said = self.try_pvc(&["-y"].into_iter().chain(line.split(' ')).collect::<Vec<_>>()).await;
        assert!(said.as_ref().is_err_and(|error| error.tail().contains(words)), "{line}: {said:?}");
    }

    pub async fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.typed(&format!("-o json {line}")).await).unwrap()
    }

    /// The value at `pointer` in the command's JSON. Empty: there is no text there.
    pub async fn field(&self, line: &str, pointer: &str) -> String {
        let answer = self.json(line).await;
        answer.pointer(pointer).and_then(|value| value.as_str()).unwrap_or_default().to_owned()
    }

    /// Repeats a command until its output has these words.
    pub async fn shows(&self, line: &str, words: &str) {
        let deadline = Instant::now() + COMMAND_LIMIT;
        loop {
            let said = self.try_pvc(&line.split(' ').collect::<Vec<_>>()).await;
            if said.as_ref().is_ok_and(|said| said.contains(words)) {
                return;
            }
            assert!(Instant::now() < deadline, "{line} does not show {words:?}: {said:?}");
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// The path of a file on a host's disk, as seen from this machine.
    pub fn disk(&self, host: &str, path: &str) -> PathBuf {
        self.state.path().join(&self.name).join("hosts").join(host).join(path)
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        for host in HOSTS.into_iter().filter(|_| std::thread::panicking()) {
            let log = fs::read_to_string(self.disk(host, "var-log-pvc/pvcd.log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            println!("--- {host}\n{}", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
        }
        // This closes its stdin. A successful test has already removed its hosts.
        let _ = self.janitor.wait();
    }
}

#[expect(clippy::disallowed_methods, reason = "it must outlive the test")]
fn start_janitor(name: &str, state: &Path, home: &Path) -> Child {
    let script = r#"read -r _; timeout "$1" "$2" --name "$3" --state "$4" down && rm -rf --one-file-system "$4" "$HOME""#;
    Command::new("sh")
        .args(["-c", script, "janitor", &COMMAND_LIMIT.as_secs().to_string(), PROGRAM, name])
        .arg(state)
        .env("HOME", home)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// The test guest. It is built only once for all test runs.
pub async fn guest() -> Guest {
    let _building = lock("guest");
    pvc_local::build_guest(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("guest")).await.unwrap()
}

/// Waits until no other test on this machine holds the lock of this name. Closing the file releases it.
pub fn lock(name: &str) -> fs::File {
    let file = fs::File::create(format!("/run/pvc-test-{name}.lock")).unwrap();
    file.lock().unwrap();
    file
}

/// Calls `probe` until it returns a value. Fails with the message `what` after the limit.
pub async fn eventually<T>(what: &str, limit: Duration, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = probe().await {
            return found;
        }
        assert!(Instant::now() < deadline, "{what}: not within {limit:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Sends one ping from this machine.
pub async fn answers_ping(address: &str) -> bool {
    let ping = Cmd::new("ping").args(["-c1", "-W1", "-q", address]);
    ping.run(Duration::from_secs(5)).await.is_ok()
}

/// Checks that nothing of the cluster is left on this machine.
pub fn nothing_is_left(bench: &Bench) {
    let prefix = format!("pvc-{}-", bench.name);
    for folder in ["/run/netns", "/sys/class/net"] {
        let left: Vec<_> = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| name.starts_with(&prefix))
            .collect();
        assert!(left.is_empty(), "{folder} still has {left:?}");
    }
    assert!(!Path::new(&format!("/run/{prefix}router")).exists(), "the router's folder is left");
    let state = bench.state().to_str().unwrap();
    let bmcs = fs::read_dir("/proc").unwrap().filter(|entry| {
        let words = fs::read(entry.as_ref().unwrap().path().join("cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&words).starts_with("ipmi_sim")
            && String::from_utf8_lossy(&words).contains(state)
    });
    assert_eq!(bmcs.count(), 0, "BMCs are left");
    assert!(!fs::read_to_string("/proc/mounts").unwrap().contains(state));
    assert_eq!(fs::read_dir(bench.state()).unwrap().count(), 0, "the state's folder is empty");
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let cmdline = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let cmdline = String::from_utf8_lossy(&cmdline).replace('\0', " ");
        let ours = cmdline.contains(&format!("__init --name {} ", bench.name));
        assert!(!ours, "{:?} still runs: {cmdline}", entry.file_name());
    }
}

/// The directory with the Python client. A test must not generate it: it runs as root, and beside others that use it.
pub fn python_client() -> PathBuf {
    let python = Path::new(env!("CARGO_MANIFEST_DIR")).join("../python");
    assert!(python.join("pvc/v1").exists(), "the stubs are not there: run `make python` first");
    python
}
