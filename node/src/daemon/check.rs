//! `pvcd check`: finds errors in a configuration before a daemon is restarted with it. The daemon reads its
//! configuration by the same rules. Only this command also checks the configuration against the host's present state.

use std::fmt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;

use pvc_host::daemon_config::{DaemonConfig, Role, VirtType};
use pvc_identity::Ca;
use pvc_model::Name;
use toml::de::{DeTable, DeValue};

use super::config;

/// A directory that does not answer within this time hangs.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
const NET_CLASS: &str = "/sys/class/net";

/// A problem and its line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Problem {
    line: Option<usize>,
    says: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(out, "{line}: {}", self.says),
            None => write!(out, " {}", self.says),
        }
    }
}

/// Checks the file and this host, and prints what it finds: `FILE:LINE: what is wrong`.
pub fn run(path: &Path) -> ExitCode {
    let problems = match std::fs::read_to_string(path) {
        Ok(text) => match parse(&text) {
            Ok(config) => of_host(&text, &config),
            Err(problems) => problems,
        },
        Err(error) => {
            let says = format!("could not be read: {error}; `pvc-bootstrap` creates it");
            vec![Problem { line: None, says }]
        }
    };
    for problem in &problems {
        println!("{}:{problem}", path.display());
    }
    if problems.is_empty() {
        println!("{} is in order", path.display());
        return ExitCode::SUCCESS;
    }
    ExitCode::FAILURE
}

/// Returns the configuration, or everything that is wrong with its text.
pub(super) fn parse(text: &str) -> Result<DaemonConfig, Vec<Problem>> {
    let mut problems = Vec::new();
    let mut rest = text.to_owned();
    let config = loop {
        let error = match toml::from_str::<DaemonConfig>(&rest) {
            Ok(config) => break config,
            Err(error) => error,
        };
        let at = error.span().map(|span| span.start);
        let line = at.map(|at| line_at(text, at));
        problems.push(Problem { line, says: error.message().replace('\n', "; ") });
        // Remove the unknown key and parse again, to find further errors.
        let more =
            at.filter(|_| error.message().starts_with("unknown field")).and_then(|at| without(&rest, at));
        match more {
            Some(more) => rest = more,
            None => return Err(in_order(problems)),
        }
    };
    if problems.is_empty() {
        let places = Places::of(text);
        problems.extend(faults(&config).into_iter().map(|(key, says)| places.problem(&key, says)));
    }
    if problems.is_empty() { Ok(config) } else { Err(in_order(problems)) }
}

fn in_order(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.sort_by_key(|problem| problem.line);
    problems
}

/// Replaces the line of a key with blanks, if the text is still valid TOML afterwards.
fn without(text: &str, at: usize) -> Option<String> {
    let begin = text[..at].rfind('\n').map_or(0, |end| end + 1);
    let end = text[at..].find('\n').map_or(text.len(), |length| at + length);
    if text[begin..end].trim_start().starts_with('[') {
        return None;
    }
    let rest = format!("{}{}{}", &text[..begin], " ".repeat(end - begin), &text[end..]);
    DeTable::parse(&rest).is_ok().then_some(rest)
}

fn line_at(text: &str, at: usize) -> usize {
    1 + text[..at.min(text.len())].matches('\n').count()
}

type Key = Vec<String>;

fn key(parts: &[&str]) -> Key {
    parts.iter().map(|part| (*part).to_owned()).collect()
}

/// Values that are invalid on any host.
fn faults(config: &DaemonConfig) -> Vec<(Key, String)> {
    let mut found = Vec::new();
    let mut say = |parts: &[&str], says: String| found.push((key(parts), says));
    if let Err(error) = config.node.parse::<Name>() {
        say(&["node"], format!("node = {:?}: {error}", config.node));
    }
    match (config.role, config.member_id, &config.ca_dir) {
        (Role::Coordinator, 0, _) => {
            say(&["member_id"], "a coordinator needs a member_id of its own".to_owned())
        }
        (Role::Coordinator, _, None) => {
            say(&["role"], "a coordinator needs ca_dir, such as ca_dir = \"/etc/pvc/ca\"".to_owned());
        }
        (Role::Hypervisor, 1.., _) => {
            say(&["member_id"], "a hypervisor has no member_id: set it to 0".to_owned())
        }
        _ => {}
    }
    if let Err(error) = config.store.validate() {
        say(&["store", error.knob()], format!("store: {error}"));
    }
    if let Err(error) = config.network.validate() {
        say(&["network", error.setting()], format!("network: {error}"));
    }
    for name in config.networks.keys() {
        if let Err(error) = name.parse::<Name>() {
            say(&["networks", name], format!("networks: {name:?}: {error}"));
        }
    }
    for (place, storage) in config.storage.iter().enumerate() {
        let at = place.to_string();
        if let Err(error) = storage.pool.parse::<Name>() {
            say(&["storage", &at, "pool"], format!("storage pool {:?}: {error}", storage.pool));
        }
        if config.storage[..place].iter().any(|other| other.pool == storage.pool) {
            say(&["storage", &at, "pool"], format!("storage pool {:?} is configured twice", storage.pool));
        }
    }
    found
}

/// What the configuration names and this host does not have.
fn of_host(text: &str, config: &DaemonConfig) -> Vec<Problem> {
    let places = Places::of(text);
    let mut found = Vec::new();
    let mut say = |parts: &[&str], says: String| found.push(places.problem(&key(parts), says));
    let address = config.listen.ip();
    if let Ok(false) = has_address(address) {
        say(
            &["listen"],
            format!("listen: no device of this host has the address {address}; `ip address` shows them"),
        );
    }
    let devices = devices();
    for (setting, device) in [
        ("cluster_device", &config.network.cluster_device),
        ("upstream_device", &config.network.upstream_device),
        ("storage_device", &config.network.storage_device),
        ("bridge_device", &config.network.bridge_device),
    ] {
        if let Some(device) = device.as_ref().filter(|device| !devices.contains(device)) {
            let has = devices.join(", ");
            say(
                &["network", setting],
                format!("{setting} = {device:?}: this host has no such device; it has {has}"),
            );
        }
    }
    for (place, storage) in config.storage.iter().enumerate() {
        if let Err(why) = answers(&storage.directory) {
            let at = format!("{:?}", storage.directory.display().to_string());
            let says = format!("pool {:?}, directory = {at}: {why}", storage.pool);
            say(&["storage", &place.to_string(), "directory"], says);
        }
    }
    // With the CA, loading would replace a certificate that is not valid by this host's clock.
    if let Err(error) = config::identity(&DaemonConfig { ca_dir: None, ..config.clone() }) {
        say(&["identity_dir"], format!("identity_dir: {error:#}"));
    }
    if let Some(dir) = &config.ca_dir
        && let Err(error) = Ca::load(&dir.join("root.pem"), &dir.join("root.key"))
    {
        say(&["ca_dir"], format!("ca_dir: the cluster's CA in {} can't be used: {error}", dir.display()));
    }
    if config.hypervisor.virt_type == VirtType::Kvm && !Path::new("/dev/kvm").exists() {
        let cure = "enable virtualization in the BIOS or UEFI settings, or set virt_type = \"qemu\" (slow)";
        say(&["hypervisor", "virt_type"], format!("virt_type = \"kvm\": this host has no /dev/kvm; {cure}"));
    }
    found
}

fn has_address(address: std::net::IpAddr) -> anyhow::Result<bool> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(pvc_network::device_of(address))?.is_some())
}

fn devices() -> Vec<String> {
    let entries = std::fs::read_dir(NET_CLASS).into_iter().flatten().flatten();
    let mut names: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Whether the directory exists and its file system answers.
fn answers(directory: &Path) -> Result<(), String> {
    let (tell, told) = mpsc::channel();
    let looked_at = directory.to_owned();
    // This call may never return.
    std::thread::spawn(move || tell.send(std::fs::metadata(looked_at)));
    match told.recv_timeout(ANSWERS_WITHIN) {
        Ok(Ok(found)) if found.is_dir() => Ok(()),
        Ok(Ok(_)) => Err("this is not a directory".to_owned()),
        Ok(Err(error)) => {
            Err(format!("{error}; create the directory, or mount the shared file system there"))
        }
        Err(_) => {
            Err(format!("no answer within {} s: the file server can't be reached", ANSWERS_WITHIN.as_secs()))
        }
    }
}

/// Finds the lines of keys.
struct Places<'t> {
    text: &'t str,
    root: Option<DeValue<'t>>,
}

impl<'t> Places<'t> {
    fn of(text: &'t str) -> Self {
        Places { text, root: DeTable::parse(text).ok().map(|table| DeValue::Table(table.into_inner())) }
    }

    /// A problem with the line of the key. If the key is missing, it is the line of the table to which it belongs.
    fn problem(&self, key: &Key, says: String) -> Problem {
        let mut at = self.root.as_ref();
        let mut line = None;
        for part in key {
            let next = at.and_then(|value| match part.parse::<usize>() {
                Ok(place) if value.is_array() => value.get(place),
                _ => value.get(part.as_str()),
            });
            let Some(next) = next else { break };
            line = Some(line_at(self.text, next.span().start));
            at = Some(next.get_ref());
        }
        Problem { line, says }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"node = "hv1"
cluster_id = "c"
role = "coordinator"
member_id = 1
data_dir = "/var/lib/pvc"
identity_dir = "/etc/pvc"
ca_dir = "/etc/pvc/ca"
listen = "127.0.0.1:7741"

[hypervisor]
uri = "qemu:///system"
virt_type = "qemu"

[network]
cluster_device = "lo"

[[storage]]
pool = "shared"
directory = "/"
"#;

    fn said(text: &str) -> Vec<String> {
        match parse(text) {
            Ok(_) => Vec::new(),
            Err(problems) => problems.iter().map(ToString::to_string).collect(),
        }
    }

    #[test]
    fn every_unknown_key_is_named_with_its_line() {
        assert_eq!(said(GOOD), [""; 0]);
        let bad = GOOD.replace("[hypervisor]", "nodes = 3\n[hypervisor]").replace("cluster_device", "device");
        let said = said(&bad);
        assert_eq!(said.len(), 2, "{said:?}");
        assert!(said[0].starts_with("10: unknown field `nodes`, expected one of `node`"), "{said:?}");
        assert!(said[1].starts_with("16: unknown field `device`, expected one of `enabled`"), "{said:?}");
    }

    #[test]
    fn values_that_can_not_be_are_named_with_their_lines() {
        let bad = GOOD.replace("\"hv1\"", "\"hv 1\"").replace("member_id = 1", "member_id = 0");
        let bad = bad.replace("\"lo\"", "\"vxlan7\"") + "[[storage]]\npool = \"shared\"\ndirectory = \"/\"\n";
        let said = said(&bad);
        let lines: Vec<&str> = said.iter().filter_map(|line| line.split(':').next()).collect();
        assert_eq!(lines, ["1", "4", "15", "21"], "{said:?}");
        assert!(said[3].ends_with("storage pool \"shared\" is configured twice"), "{said:?}");
        let half = self::said(&GOOD.replace("member_id = 1", "member_id ="));
        assert!(half.len() == 1 && half[0].starts_with("4: "), "{half:?}");
        let short = self::said("node = \"hv1\"\n");
        assert!(short.len() == 1 && short[0].contains("missing field"), "{short:?}");
    }

    #[test]
    fn an_expired_certificate_is_left_to_the_daemon() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = folder.path();
        let mut config = parse(GOOD).expect("nothing is wrong with the text");
        config.identity_dir = dir.to_owned();
        config.ca_dir = Some(dir.to_owned());
        let long_ago = jiff::Timestamp::now() - jiff::SignedDuration::from_hours(24 * 30);
        let ca = Ca::create("c", long_ago).expect("a CA");
        ca.save(&dir.join("root.pem"), &dir.join("root.key")).expect("saved");
        let leaf = pvc_identity::LeafSpec::node("hv1", [config.listen.ip()]).expect("a node");
        let expired = ca.issue(&leaf, long_ago).expect("signed");
        expired.save(dir).expect("saved");

        let found = of_host(GOOD, &config);
        assert!(!found.iter().any(|problem| problem.says.starts_with("identity_dir")), "{found:?}");
        let stored = std::fs::read_to_string(dir.join("node.pem")).expect("a certificate");
        assert_eq!(stored, expired.cert_chain_pem());
    }

    #[test]
    fn what_the_host_lacks_is_named_with_its_line_and_a_cure() {
        let folder = tempfile::tempdir().expect("a folder");
        let missing = folder.path().join("not-mounted").display().to_string();
        let text = GOOD
            .replace("\"lo\"", "\"eth77\"")
            .replace("directory = \"/\"", &format!("directory = {missing:?}"));
        let text = text.replace("127.0.0.1", "192.0.2.77");
        let config = parse(&text).expect("nothing is wrong with the text");
        let found: Vec<String> = of_host(&text, &config).iter().map(ToString::to_string).collect();
        for (line, words) in [
            ("8: ", "no device of this host has the address 192.0.2.77"),
            ("15: ", "cluster_device = \"eth77\": this host has no such device; it has"),
            ("19: ", "mount the shared file system there"),
        ] {
            assert!(
                found.iter().any(|said| said.starts_with(line) && said.contains(words)),
                "{words}: {found:?}"
            );
        }
    }
}
