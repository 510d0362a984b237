//! The hosts' BMCs. Each host has its own ipmi_sim (from openipmi), which switches the host on and off like a real BMC.
//! The BMCs run in the hub's namespace with their own addresses in the cluster network, so they work even if the host
//! is off.
//!
//! ipmi_sim runs `pvc-local __bmc` for each request, and answers no one else during that time. Therefore a power command
//! is passed to a separate process, and until that has finished, the BMC reports the real power state.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use pvc_bootstrap::tool::{self, ToolError};
use pvc_host::durable_file::{self, FileError};
use pvc_process::{Cmd, CmdError, DaemonLogs};

use crate::bmc_faults::BmcFaults;
use crate::lock::Lock;
use crate::names::{HostName, Net};
use crate::plan::AddressPlan;
use crate::power::{self, PowerError};
use crate::processes::{self, Process};
use crate::state::{ClusterDir, ClusterState, StateError};

/// User name on the BMCs.
pub const USER: &str = "ADMIN";
/// Port of IPMI over LAN.
pub const PORT: u16 = 623;
/// Name of the simulator's process.
const PROGRAM: &str = "ipmi_sim";
const DIE_LIMIT: Duration = Duration::from_secs(5);

/// Why a BMC could not be started, or a command could not be accepted.
#[derive(Debug, thiserror::Error)]
pub enum BmcError {
    #[error("the BMC of host {host} does not start")]
    Start {
        host: HostName,
        #[source]
        source: CmdError,
    },
    #[error("the BMC of host {host} survived SIGKILL for {} s", DIE_LIMIT.as_secs())]
    Undead { host: HostName },
    #[error("the directory {0} has a quotation mark in its name, which ipmi_sim can't be told")]
    Quote(PathBuf),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Power(#[from] PowerError),
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// The folder of a host's BMC.
fn folder(dir: &ClusterDir, host: HostName) -> PathBuf {
    dir.path().join("bmcs").join(host.to_string())
}

/// The file that contains only the BMC's password.
pub fn password_file(dir: &ClusterDir, host: HostName) -> PathBuf {
    folder(dir, host).join("password")
}

/// The process of a host's BMC.
pub fn running(dir: &ClusterDir, host: HostName) -> Option<Process> {
    let config = folder(dir, host).join("lan.conf");
    processes::with_argument(PROGRAM, &config.to_string_lossy())
}

/// Starts a host's BMC unless it runs. Returns whether it was started.
pub async fn start(dir: &ClusterDir, state: &ClusterState, host: HostName) -> Result<bool, BmcError> {
    let ipmi = start_ipmi(dir, state, host).await?;
    let redfish =
        crate::redfish::resume(dir, state, host).map_err(|source| BmcError::Start { host, source })?;
    Ok(ipmi || redfish)
}

async fn start_ipmi(dir: &ClusterDir, state: &ClusterState, host: HostName) -> Result<bool, BmcError> {
    if running(dir, host).is_some() {
        return Ok(false);
    }
    let address = state.addresses().bmc(host);
    let folder = folder(dir, host);
    if folder.to_string_lossy().contains(['"', '\'']) {
        return Err(BmcError::Quote(folder));
    }
    durable_file::make_directory(&folder.join("state"), 0o700)?;
    let password = password(dir, host)?;
    let uuid = &state.host(wired_to(dir, host))?.uuid;
    let board = board(dir, state, host);
    let config = lan_conf(address, uuid, &password, &board);
    durable_file::write(&folder.join("lan.conf"), config.as_bytes(), 0o600)?;
    durable_file::write(&folder.join("sim.emu"), SIM_EMU.as_bytes(), 0o600)?;
    let hub = state.name.hub_netns();
    let with_prefix = format!("{address}/{}", AddressPlan::PREFIX_LEN);
    tool::ip(&["-n", &hub, "addr", "replace", &with_prefix, "dev", Net::Cluster.switch()]).await?;
    let at = |name: &str| folder.join(name).to_string_lossy().into_owned();
    let (lan, emu, kept) = (at("lan.conf"), at("sim.emu"), at("state"));
    let cmd = Cmd::new(PROGRAM).args(["-n", "-c", &lan, "-f", &emu, "-s", &kept]).in_netns(hub);
    let logs = DaemonLogs::joined(folder.join("log"));
    cmd.spawn_daemon(&logs).map_err(|source| BmcError::Start { host, source })?;
    Ok(true)
}

/// The host whose identity and power the BMC of `host` has.
pub(crate) fn wired_to(dir: &ClusterDir, host: HostName) -> HostName {
    BmcFaults::of(dir, host).wired_to.unwrap_or(host)
}

/// ipmi_sim reads its identity only at its start. A dead BMC stays dead.
pub(crate) async fn restart_ipmi(
    dir: &ClusterDir,
    state: &ClusterState,
    host: HostName,
) -> Result<(), BmcError> {
    let Some(server) = running(dir, host) else { return Ok(()) };
    server.signal(libc::SIGKILL);
    if !processes::wait_gone(vec![server], DIE_LIMIT).await.is_empty() {
        return Err(BmcError::Undead { host });
    }
    start_ipmi(dir, state, host).await.map(drop)
}

/// Kills a host's BMC to simulate a defect. Returns false if it was not running.
pub async fn kill(dir: &ClusterDir, host: HostName) -> Result<bool, BmcError> {
    let servers: Vec<Process> =
        running(dir, host).into_iter().chain(crate::redfish::running(dir, host)).collect();
    if servers.is_empty() {
        return Ok(false);
    }
    for server in &servers {
        server.signal(libc::SIGKILL);
    }
    let left = processes::wait_gone(servers, DIE_LIMIT).await;
    if left.is_empty() { Ok(true) } else { Err(BmcError::Undead { host }) }
}

fn password(dir: &ClusterDir, host: HostName) -> Result<String, FileError> {
    let file = password_file(dir, host);
    if let Some(text) = durable_file::read_text_if_there(&file)? {
        return Ok(text.trim().to_owned());
    }
    // ipmi_sim and IPMI 1.5 accept at most 16 bytes.
    let text = uuid::Uuid::new_v4().simple().to_string()[..16].to_owned();
    durable_file::write(&file, format!("{text}\n").as_bytes(), 0o600)?;
    Ok(text)
}

/// The command with which ipmi_sim accesses the host's board. ipmi_sim appends words such as `get power`, and runs the
/// result in a shell.
fn board(dir: &ClusterDir, state: &ClusterState, host: HostName) -> String {
    let (program, root) = (state.program.to_string_lossy(), dir.root().to_string_lossy());
    format!("'{program}' --name {} --state '{root}' __bmc --host {host}", state.name)
}

/// Allows all privilege levels and all authentication types. Cipher suite 3 of RMCP+ needs no line.
fn lan_conf(address: Ipv4Addr, uuid: &str, password: &str, board: &str) -> String {
    let guid = uuid.replace('-', "");
    let ways: String = ["callback", "user", "operator", "admin"]
        .map(|level| format!("    allowed_auths_{level} none md2 md5 straight\n"))
        .concat();
    format!(
        r#"name "bmc"
set_working_mc 0x20
  startlan 1
    addr {address} {PORT}
    priv_limit admin
{ways}    guid {guid}
  endlan
  chassis_control "{board}"
  user 1 false "" "" user 10 none md2 md5 straight
  user 2 true "{USER}" "{password}" admin 10 md5
"#
    )
}

/// One management controller with an event log and no sensors.
const SIM_EMU: &str = "mc_setbmc 0x20\n\
    mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02 persist_sdr\n\
    sel_enable 0x20 1000 0x0a\n\
    mc_enable 0x20\n";

/// Answers a request of ipmi_sim: `get WHAT…` returns one line for each value, `set WHAT VALUE…` changes values.
pub fn board_asked(
    dir: &ClusterDir,
    state: &ClusterState,
    host: HostName,
    words: &[String],
) -> Result<String, BmcError> {
    let host = wired_to(dir, host);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match &words[..] {
        ["get", what @ ..] => {
            let on = processes::init(&state.name, host).is_some();
            let line = |what: &&str| match *what {
                "power" => format!("power:{}\n", u8::from(on)),
                other => format!("{other}:0\n"),
            };
            Ok(what.iter().map(line).collect())
        }
        ["set", pairs @ ..] => {
            for pair in pairs.chunks(2) {
                let order = match pair {
                    ["power", "0"] | ["shutdown", _] => Order::Off,
                    ["power", _] => Order::On,
                    ["reset", _] => Order::Reset,
                    // A namespace has no other boot device and no identification light.
                    _ => continue,
                };
                hand_on(dir, state, host, order)?;
            }
            Ok(String::new())
        }
        // `check`, and requests of later versions.
        _ => Ok(String::new()),
    }
}

/// A power command for a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Order {
    On,
    Off,
    Reset,
}

impl Order {
    fn word(self) -> &'static str {
        match self {
            Order::On => "on",
            Order::Off => "off",
            Order::Reset => "reset",
        }
    }
}

/// Starts a separate process that carries out the command.
pub(crate) fn hand_on(
    dir: &ClusterDir,
    state: &ClusterState,
    host: HostName,
    order: Order,
) -> Result<(), BmcError> {
    // We inherit ipmi_sim's open sockets. If a new host inherited them too, it would block the port of the next BMC.
    // SAFETY: marks descriptors that nothing here knows of; none is closed before a program is started
    unsafe { libc::close_range(3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC as libc::c_int) };
    let (root, name) = (dir.root().to_string_lossy(), host.to_string());
    let cmd = Cmd::new(state.program.as_os_str()).args(["--name", state.name.as_str(), "--state"]);
    let cmd = cmd.args([&*root, "__board", "--host", &name, "--order", order.word()]);
    let logs = DaemonLogs::joined(folder(dir, host).join("board.log"));
    cmd.spawn_daemon(&logs).map_err(|source| BmcError::Start { host, source })?;
    Ok(())
}

/// Carries out a power command. Commands for the same host run one after the other.
pub async fn carry_out(dir: &ClusterDir, host: HostName, order: Order) -> Result<(), BmcError> {
    let state = dir.load()?;
    let _order = Lock::folder(&folder(dir, host), &format!("the board of host {host}")).await?;
    if order != Order::On {
        // Do not take the cluster's lock: cutting the power must not wait.
        let was_on = power::off(&state, host).await?;
        eprintln!("host {host}: off{}", if was_on { "" } else { " already" });
    }
    if order != Order::Off {
        let _lock = dir.lock().await?;
        let was_off = power::on(dir, &dir.load()?, host).await?;
        eprintln!("host {host}: on{}", if was_off { "" } else { " already" });
    }
    Ok(())
}

/// Stops the BMCs of all hosts, including hosts that are no longer in the state file.
pub async fn kill_all(dir: &ClusterDir) -> Result<(), BmcError> {
    let Ok(entries) = fs::read_dir(dir.path().join("bmcs")) else { return Ok(()) };
    let hosts = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    for host in hosts.collect::<Vec<HostName>>() {
        kill(dir, host).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_simulator_is_told_address_identity_and_board() {
        let root = tempfile::tempdir().unwrap();
        let dir = ClusterDir::new(root.path(), "local".parse().unwrap()).unwrap();
        let state = ClusterState::new("local".parse().unwrap(), 1, 2, 1, "/opt/pvc bin/pvc-local".into());
        let host = state.hosts[1].name;
        let board = board(&dir, &state, host);
        let text = lan_conf(state.addresses().bmc(host), &state.hosts[1].uuid, "secret", &board);
        assert!(text.contains("addr 10.102.0.102 623\n"), "{text}");
        assert!(text.contains(&format!("guid {}\n", state.hosts[1].uuid.replace('-', ""))), "{text}");
        let expected = format!(
            "chassis_control \"'/opt/pvc bin/pvc-local' --name local --state '{}' __bmc --host hv2\"",
            root.path().display()
        );
        assert!(text.contains(&expected), "{text}");
    }

    #[test]
    fn a_password_is_made_once() {
        let root = tempfile::tempdir().unwrap();
        let dir = ClusterDir::new(root.path(), "local".parse().unwrap()).unwrap();
        let (one, two) = ("hv1".parse().unwrap(), "hv2".parse().unwrap());
        for host in [one, two] {
            fs::create_dir_all(folder(&dir, host)).unwrap();
        }
        let first = password(&dir, one).unwrap();
        assert_eq!((first.len(), password(&dir, one).unwrap()), (16, first.clone()));
        assert_ne!(first, password(&dir, two).unwrap());
    }

    #[test]
    fn a_host_that_is_off_reads_so() {
        let root = tempfile::tempdir().unwrap();
        let dir = ClusterDir::new(root.path(), "nobody".parse().unwrap()).unwrap();
        let state = ClusterState::new("nobody".parse().unwrap(), 1, 1, 1, "/x".into());
        let ask = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(ToString::to_string).collect();
            board_asked(&dir, &state, state.hosts[0].name, &words).unwrap()
        };
        assert_eq!(ask(&["get", "power", "boot"]), "power:0\nboot:0\n");
        assert_eq!(ask(&["check"]), "");
        assert_eq!(ask(&["set", "identify", "1", "boot", "pxe"]), "", "nothing is switched");
    }
}
