//! Runs one of Ceph's programs so that it survives this daemon. On hosts with systemd it is a service of its own, which systemd
//! restarts. Elsewhere, as in local clusters, this daemon starts it and finds it again.

use std::path::Path;
use std::time::Duration;

use pvc_process::Cmd;
use pvc_process::supervised::{Seen, SupervisedProcess};

/// Without this, Ceph knows a daemon by its address and PID. An OSD that has the same PID after a quick reboot then counts as
/// never restarted, and its peers wait for it for ever.
const RANDOM_NONCE: &str = "CEPH_USE_RANDOM_NONCE";
const ASK: Duration = Duration::from_secs(10);
/// An OSD may have much to write before it ends.
const STOP: Duration = Duration::from_secs(90);

pub(super) struct Service {
    /// Such as "osd.3".
    name: String,
    process: SupervisedProcess,
}

impl Service {
    /// `marker`: an argument that only this program has.
    pub fn new(name: &str, run_dir: &Path, marker: String) -> Self {
        Service { name: name.to_owned(), process: SupervisedProcess::new(name, run_dir, marker) }
    }

    fn unit(&self) -> String {
        format!("pvc-ceph-{}.service", self.name)
    }

    /// Starts the program unless it runs.
    pub async fn keep(&mut self, program: &str, args: &[String]) -> Result<(), String> {
        if !has_systemd() {
            return match self.process.look().map_err(|error| error.to_string())? {
                Seen::Running { .. } => Ok(()),
                Seen::Absent => self
                    .process
                    .start(program, args, &[(RANDOM_NONCE, "1".as_ref())], "")
                    .map_err(|error| error.to_string()),
            };
        }
        let unit = self.unit();
        let active =
            Cmd::new("systemctl").args(["is-active", "--quiet", &unit]).accept_codes(0..=8).run(ASK).await;
        if active.map_err(|error| error.to_string())?.code == 0 {
            return Ok(());
        }
        // When the host shuts down, it runs until pvcd has moved the VMs and libvirt has ended the rest.
        let settings = [
            "Before=pvcd.service libvirt-guests.service",
            "After=network.target",
            "Restart=always",
            "RestartSec=5",
            "LimitNOFILE=1048576",
            "OOMScoreAdjust=-500",
        ];
        let start = Cmd::new("systemd-run")
            .args(["--collect", "--quiet", "--unit", &unit])
            .args(settings.map(|setting| format!("--property={setting}")))
            .arg(format!("--setenv={RANDOM_NONCE}=1"))
            .args(["--", program])
            .args(args);
        start.run(ASK).await.map(drop).map_err(|error| error.to_string())
    }

    pub async fn stop(&mut self) -> Result<(), String> {
        if !has_systemd() {
            return self.process.stop().await.map(drop).map_err(|error| error.to_string());
        }
        let unit = self.unit();
        // 5: there is no such unit.
        let stopped = Cmd::new("systemctl").args(["stop", &unit]).accept_codes([0, 5]).run(STOP).await;
        stopped.map(drop).map_err(|error| error.to_string())
    }
}

fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}
