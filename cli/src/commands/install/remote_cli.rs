//! The steps that both installers take with `pvc`. A new cluster is reached through its first host, because this machine may have no
//! route to the cluster network.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::disks::Wiped;
use super::host::Host;
use super::plan::Disks;
use super::progress;
use super::ssh::{self, Input, Ssh};
use crate::context::Context;
use crate::failure::{Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(180);
/// The rule by which `pvc storage osd add` refuses a disk that holds no OSD of the cluster, and is not empty.
const HOLDS_OTHER_DATA: &str = "[device-empty]";

pub struct Pvc<'a> {
    /// `None`: this program, on this machine.
    pub on: Option<&'a Ssh>,
    pub connection: &'a str,
}

impl Pvc<'_> {
    pub async fn with_input(&self, words: &[&str], input: Input) -> Result<String, Failure> {
        let words = [&["pvc", "--connection", self.connection, "--yes"], words].concat();
        if let Some(ssh) = self.on {
            // The host only runs the command. Its message names the object, which may be another host.
            return ssh.run(&words, input).await.map_err(|mut failure| {
                if failure.exit != Exit::Unreachable {
                    "cluster".clone_into(&mut failure.subject);
                }
                failure
            });
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "it needs the user's environment, and has its own timeouts"
        )]
        let mut own = tokio::process::Command::new(std::env::current_exe()?);
        own.args(&words[1..]);
        ssh::output(own, "", input, "cluster").await
    }

    pub async fn run(&self, words: &[&str]) -> Result<String, Failure> {
        self.with_input(words, Input::None).await
    }

    pub async fn json(&self, words: &[&str]) -> Result<Value, Failure> {
        let text = self.run(&[&["--output", "json"], words].concat()).await?;
        serde_json::from_str(&text).map_err(|error| {
            Failure::new(Exit::Other, "cluster", format!("pvc {}: {error}", words.join(" ")))
        })
    }

    /// Whether `pvc KIND list` has this name.
    pub async fn has(&self, kind: &[&str], name: &str) -> Result<bool, Failure> {
        Ok(self
            .run(&[&["--output", "name"], kind, &["list"]].concat())
            .await?
            .lines()
            .any(|line| line == name))
    }

    pub async fn until(
        &self,
        what: &str,
        words: &[&str],
        holds: impl Fn(&Value) -> bool,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        while !holds(&self.json(words).await?) {
            if began.elapsed() > WAIT_MAX {
                let detail = format!(
                    "{what}: not within {} s; `pvc {}` shows the state",
                    WAIT_MAX.as_secs(),
                    words.join(" ")
                );
                return Err(Failure::new(Exit::Other, "cluster", detail));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// `replace`: the host takes the place of the dead node with its name.
    pub async fn join(&self, host: &Host, mut answers: toml::Table, replace: bool) -> Result<(), Failure> {
        let has_token = host.survey.member.is_some() || host.survey.is_joining;
        // Only the token of the interrupted run gets its lost answer. If it has expired, another one is needed.
        if has_token {
            let joined = host.bootstrap("join", &answers).await;
            if joined.is_ok() || host.survey.member.is_some() {
                return joined;
            }
        }
        let words = ["token", "join", "--node", host.name(), "--replace"];
        let token = self.json(&words[..if replace { 5 } else { 4 }]).await?;
        answers.insert("token".to_owned(), token["secret"].as_str().unwrap_or_default().into());
        host.bootstrap("join", &answers).await
    }

    /// A BMC that does not work stops nothing. Returns a line for the user then.
    pub async fn set_bmc(&self, node: &str, address: &str, user: &str, password: &str) -> Option<String> {
        let (address, user) = (format!("--address={address}"), format!("--user={user}"));
        let words = ["node", "bmc", "set", node, &address, &user, "--password-stdin"];
        let why = match password {
            "" => "its password is missing".to_owned(),
            _ => self.with_input(&words, Input::Text(format!("{password}\n"))).await.err()?.detail,
        };
        Some(format!("The BMC of {node} is not set: {why}\n    pvc {}", words[..6].join(" ")))
    }

    /// A disk that is an OSD already stays one.
    pub async fn add_osds(
        &self,
        cx: &mut Context<'_>,
        hosts: &[Host],
        disks: &Disks,
        wiped: &Wiped,
    ) -> Result<(), Failure> {
        let mut ids = Vec::new();
        for key @ (node, disk) in disks {
            progress(cx, format!("giving {disk} of {node} to Ceph"));
            let add = ["--output", "name", "storage", "osd", "add", node.as_str(), disk.as_str()];
            let wipe = wiped.get(key);
            if wipe.is_none_or(|wipe| wipe.spares_own_osd) {
                match self.run(&add).await {
                    Ok(id) => {
                        ids.push(id);
                        continue;
                    }
                    Err(failure) if wipe.is_some() && failure.detail.contains(HOLDS_OTHER_DATA) => {}
                    Err(failure) => return Err(failure),
                }
            }
            if let Some(host) = hosts.iter().find(|host| host.name() == node) {
                host.require_same_boot(disk).await?;
            }
            ids.push(self.run(&[&add[..], &["--overwrite"]].concat()).await?);
        }
        if ids.is_empty() {
            return Ok(());
        }
        let are_up = |status: &Value| ids.iter().all(|id| is_up(status, id));
        self.until("the OSDs", &["storage", "status"], are_up).await
    }

    /// The connection to a host pauses during its turn, or breaks. So a second run waits for the task of the first.
    /// Its result does not matter: the layout is applied again.
    pub async fn await_layouts(&self) -> Result<(), Failure> {
        let tasks = self.json(&["task", "list", "--state", "running"]).await?;
        if let Some(task) = list(&tasks["tasks"]).iter().find(|task| task["kind"] == "cluster.network") {
            drop(self.run(&["task", "watch", task["meta"]["name"].as_str().unwrap_or_default()]).await);
        }
        Ok(())
    }
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// `id`: as `pvc --output name` prints it.
fn is_up(status: &Value, id: &str) -> bool {
    // JSON leaves a 0 out.
    let has_id = |osd: &&Value| id.trim().parse() == Ok(osd["id"].as_u64().unwrap_or(0));
    list(&status["osds"]).iter().filter(has_id).any(|osd| osd["up"] == true)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn another_osd_of_the_node_does_not_count_for_a_new_one() {
        let status = json!({"osds": [{"node": "hv1", "up": true}, {"id": 1, "node": "hv1"}]});
        assert_eq!(["0\n", "1\n", "2\n", ""].map(|id| is_up(&status, id)), [true, false, false, false]);
    }
}
