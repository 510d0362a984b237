//! FRRouting in a network namespace, with all its files in one directory.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_process::{Cmd, Daemon, DaemonLogs};
use tokio::time::sleep;

use super::{Netns, SOON};

pub struct Frr {
    netns: String,
    dir: PathBuf,
    /// The root file system with its programs. None: that of the machine.
    root: Option<PathBuf>,
    daemons: Vec<Daemon>,
}

/// The root file system of the other Debian release. `scripts/in-release.sh` runs the tests with both releases.
pub fn other_release() -> Option<PathBuf> {
    let root = std::env::var_os("PVC_OTHER_RELEASE").map(PathBuf::from);
    if root.is_none() {
        pvc_process::skip_test("the other Debian release is not here: run `make test-release`");
    }
    root
}

/// Runs a program in a root file system ($1). The program shares /tmp with the machine, and writes nowhere else.
const IN_ROOT: &str = r#"
root=$1
shift
for at in /proc /sys /dev /tmp; do mount --rbind "$at" "$root$at"; done
for at in /run /var/tmp; do mount -t tmpfs tmpfs "$root$at"; done
exec chroot "$root" "$@"
"#;

impl Frr {
    /// Starts the daemons. They read `frr.conf` in the directory, like with FRRouting's start script.
    pub async fn start(netns: &Netns, dir: &Path) -> Frr {
        Frr::start_of(None, netns, dir).await
    }

    /// The same with the FRRouting of this root file system.
    pub async fn start_of(root: Option<PathBuf>, netns: &Netns, dir: &Path) -> Frr {
        let mut frr = Frr { netns: netns.name.clone(), dir: dir.to_owned(), root, daemons: Vec::new() };
        frr.own();
        if !dir.join("frr.conf").exists() {
            fs::write(dir.join("frr.conf"), "frr defaults traditional\n").expect("a file");
        }
        for daemon in ["zebra", "bgpd", "bfdd"] {
            frr.start_daemon(daemon).await;
        }
        frr.boot();
        frr
    }

    fn cmd(&self, program: &str) -> Cmd {
        match &self.root {
            None => Cmd::new(program),
            Some(root) => Cmd::new("unshare")
                .args(["--mount", "--propagation", "private", "sh", "-ec", IN_ROOT, "in-root"])
                .arg(root)
                .arg(program),
        }
    }

    /// In older releases, bfdd has an additional socket. Its path is the same for the whole machine unless another one
    /// is set.
    fn has_control_socket(&self) -> bool {
        let help = self.cmd("/usr/lib/frr/bfdd").arg("--help").run_blocking(SOON);
        help.is_ok_and(|help| help.stdout_text().contains("--bfdctl"))
    }

    pub async fn start_daemon(&mut self, daemon: &str) {
        let path = |name: &str| self.dir.join(name).display().to_string();
        let socket = self.dir.join(format!("{daemon}.vty"));
        let _ = fs::remove_file(&socket);
        let program = format!("/usr/lib/frr/{daemon}");
        let mut cmd = self.cmd(&program).in_netns(&self.netns).args(["-u", "frr", "-g", "frr", "-P", "0"]);
        cmd = cmd.args([
            "--vty_socket",
            &self.dir.display().to_string(),
            "-i",
            &path(&format!("{daemon}.pid")),
        ]);
        cmd = cmd.args(["-z", &path("zserv.api"), "-f", &path("none.conf")]);
        cmd = match daemon {
            "zebra" => cmd.args(["-s", "90000000"]),
            "bfdd" if self.has_control_socket() => cmd.args(["--bfdctl", &path("bfdd.ctl")]),
            _ => cmd,
        };
        let logs = DaemonLogs::joined(self.dir.join(format!("{daemon}.log")));
        self.daemons.push(cmd.spawn_daemon(&logs).expect("it starts"));
        while UnixStream::connect(&socket).is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Makes the daemons read their configuration.
    pub fn boot(&self) {
        let dir = self.dir.display().to_string();
        fs::write(self.dir.join("vtysh.conf"), "").expect("a file");
        let args = ["--vty_socket", &dir, "--config_dir", &dir, "-b"];
        self.cmd("vtysh").args(args).run_blocking(SOON).expect("vtysh reads the configuration");
    }

    /// Kills a daemon, and starts it without a configuration.
    pub async fn restart_daemon(&mut self, daemon: &str) {
        let number = ["zebra", "bgpd", "bfdd"].iter().position(|one| *one == daemon).expect("one of them");
        let old = self.daemons.remove(number);
        old.id().stop(Duration::ZERO).await.expect("it ends");
        self.start_daemon(daemon).await;
        let new = self.daemons.pop().expect("it was started");
        self.daemons.insert(number, new);
    }

    pub async fn stop(&mut self) {
        for daemon in self.daemons.drain(..).rev() {
            daemon.id().stop(Duration::from_secs(5)).await.expect("it ends");
        }
    }

    fn own(&self) {
        let root = self.root.clone().unwrap_or_else(|| "/".into());
        let owner = |file: &str| {
            let text = fs::read_to_string(root.join(file)).expect("there is one");
            let line =
                text.lines().find(|line| line.starts_with("frr:")).expect("FRRouting's user").to_owned();
            line.split(':').nth(2).and_then(|number| number.parse().ok()).expect("a number")
        };
        fs::create_dir_all(&self.dir).expect("a directory");
        fs::set_permissions(&self.dir, fs::Permissions::from_mode(0o755)).expect("ours");
        chown(&self.dir, Some(owner("etc/passwd")), Some(owner("etc/group"))).expect("root may");
    }
}

impl Drop for Frr {
    fn drop(&mut self) {
        for daemon in &self.daemons {
            let _ = daemon.id().signal(9);
        }
    }
}

/// The socket of a daemon.
pub struct Vty(UnixStream);

impl Vty {
    pub fn open(dir: &Path, daemon: &str) -> Vty {
        let stream = UnixStream::connect(dir.join(format!("{daemon}.vty"))).expect("the daemon runs");
        stream.set_read_timeout(Some(SOON)).expect("a time");
        let mut vty = Vty(stream);
        vty.say("enable");
        vty
    }

    pub fn say(&mut self, command: &str) -> String {
        self.0.write_all(format!("{command}\0").as_bytes()).expect("it listens");
        let mut answer = Vec::new();
        let mut buffer = [0; 65536];
        while answer.len() < 4 || !answer[..answer.len() - 1].ends_with(&[0; 3]) {
            let length = match self.0.read(&mut buffer) {
                // A read with a timeout is not restarted after a signal.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                read => read.expect("it answers"),
            };
            assert!(length > 0, "the daemon is gone");
            answer.extend_from_slice(&buffer[..length]);
        }
        String::from_utf8_lossy(&answer[..answer.len() - 4]).into_owned()
    }

    pub fn json(&mut self, command: &str) -> serde_json::Value {
        serde_json::from_str(&self.say(command)).unwrap_or_default()
    }
}
