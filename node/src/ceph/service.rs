//! Runs one of Ceph's programs so that it survives this daemon. On hosts with systemd it is a service of its own. Elsewhere, as in
//! local clusters, this daemon starts it and finds it again. Only this daemon restarts an OSD, because it counts the crashes.

use std::path::PathBuf;
use std::time::Duration;

use pvc_process::Cmd;
use pvc_process::supervised::{Seen, SupervisedProcess};

use super::Places;

/// Without this, Ceph knows a daemon by its address and PID. An OSD that has the same PID after a quick reboot then counts as
/// never restarted, and its peers wait for it for ever.
const RANDOM_NONCE: &str = "CEPH_USE_RANDOM_NONCE";
const ASK: Duration = Duration::from_secs(10);
/// An OSD may have much to write before it ends.
const STOP: Duration = Duration::from_secs(90);

pub(super) struct Service {
    /// Such as "osd.3".
    name: String,
    program: String,
    args: Vec<String>,
    environment: Vec<(&'static str, PathBuf)>,
    process: SupervisedProcess,
}

impl Service {
    pub fn new(name: &str, places: &Places) -> Self {
        let ((kind, id), data) = (name.split_once('.').unwrap_or((name, "")), places.data(name));
        let marker = format!("--{kind}-data={}", data.display());
        let config = places.config().display().to_string();
        let keyring = format!("--keyring={}", data.join("keyring").display());
        Service {
            name: name.to_owned(),
            program: format!("ceph-{kind}"),
            args: ["-f", "--conf", &config, "-i", id, &marker, &keyring].map(str::to_owned).to_vec(),
            environment: vec![(RANDOM_NONCE, "1".into())],
            process: SupervisedProcess::new(name, &places.run, marker),
        }
    }

    /// From the next start on.
    pub fn set_variable(&mut self, name: &'static str, value: PathBuf) {
        self.environment.retain(|(other, _)| *other != name);
        self.environment.push((name, value));
    }

    fn unit(&self) -> String {
        format!("pvc-ceph-{}.service", self.name)
    }

    pub async fn is_running(&mut self) -> Result<bool, String> {
        if !crate::systemd::runs() {
            return Ok(matches!(self.process.look(), Ok(Seen::Running { .. })));
        }
        Ok(!matches!(self.unit_state().await?.as_str(), "inactive" | "failed" | "activating"))
    }

    async fn unit_state(&self) -> Result<String, String> {
        let state =
            Cmd::new("systemctl").args(["is-active", &self.unit()]).accept_codes([0, 3, 4]).run(ASK).await;
        Ok(state.map_err(|error| error.to_string())?.stdout_text().trim().to_owned())
    }

    /// Starts the program unless it runs.
    pub async fn keep(&mut self, more_args: &[String]) -> Result<(), String> {
        let (program, args) = (&self.program.clone(), &[&self.args[..], more_args].concat());
        let environment =
            Vec::from_iter(self.environment.iter().map(|(name, value)| (*name, value.as_path())));
        if !crate::systemd::runs() {
            return match self.process.look().map_err(|error| error.to_string())? {
                Seen::Running { .. } => Ok(()),
                Seen::Absent => {
                    self.process.start(program, args, &environment, "").map_err(|error| error.to_string())
                }
            };
        }
        let variables = Vec::from_iter(
            environment.iter().map(|(name, value)| format!("--setenv={name}={}", value.display())),
        );
        let (unit, is_osd) = (self.unit(), program == "ceph-osd");
        match self.unit_state().await?.as_str() {
            "inactive" | "failed" => {}
            // The unit of an earlier release, which systemd is about to restart.
            "activating" if is_osd => self.stop().await?,
            _ => return Ok(()),
        }
        // When the host shuts down, it runs until pvcd has moved the VMs and libvirt has ended the rest.
        let settings = [
            "Before=pvcd.service libvirt-guests.service",
            "After=network.target",
            if is_osd { "Restart=no" } else { "Restart=always" },
            "RestartSec=5",
            "LimitNOFILE=1048576",
            "OOMScoreAdjust=-500",
        ];
        let start = Cmd::new("systemd-run")
            .args(["--collect", "--quiet", "--unit", &unit])
            .args(settings.map(|setting| format!("--property={setting}")))
            .args(variables)
            .args(["--", program])
            .args(args);
        start.run(ASK).await.map(drop).map_err(|error| error.to_string())
    }

    pub async fn stop(&mut self) -> Result<(), String> {
        if !crate::systemd::runs() {
            return self.process.stop().await.map(drop).map_err(|error| error.to_string());
        }
        let unit = self.unit();
        // 5: there is no such unit.
        let stopped = Cmd::new("systemctl").args(["stop", &unit]).accept_codes([0, 5]).run(STOP).await;
        stopped.map(drop).map_err(|error| error.to_string())
    }
}
