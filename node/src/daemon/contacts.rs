//! Keeps this host able to reach the cluster when the founding host is gone. It stores the addresses of all coordinators for
//! the next start. On a coordinator it also gives root a certificate and a connection for `pvc`; root has the CA's key anyway.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use pvc_client::{Connection, Connections};
use pvc_host::daemon_config::{Coordinator, DaemonConfig, ISSUED_MARK};
use pvc_host::durable_file;
use pvc_identity::{Credentials, Identity, LeafSpec, Vault};
use pvc_model::node::NodeRole;
use serde::{Deserialize, Serialize};

use super::host_auth::KnownCoordinators;
use crate::agent::SharedView;

const FILE: &str = "coordinators";
const CHECK_EVERY: Duration = Duration::from_secs(10);
const ADMIN_LIFETIME: Duration = Duration::from_secs(365 * 86_400);

#[derive(Serialize, Deserialize)]
struct Stored {
    cluster_id: String,
    recoveries: u64,
    #[serde(default)]
    former_keys: Vec<String>,
    coordinators: Vec<Coordinator>,
}

/// Adds the coordinators that the last run knew. Returns who may call this host until its first assignments.
pub fn recall(config: &mut DaemonConfig) -> KnownCoordinators {
    let text = std::fs::read_to_string(config.data_dir.join(FILE)).unwrap_or_default();
    let is_current =
        |stored: &Stored| stored.cluster_id == config.cluster_id && stored.recoveries == config.recoveries;
    let Some(mut stored) = toml::from_str::<Stored>(&text).ok().filter(is_current) else {
        return KnownCoordinators::new(
            config.coordinators.iter().map(|known| known.node.as_str()),
            Vec::new(),
        );
    };
    // The configuration has the coordinators of the day when this host joined, also those that were removed since.
    let callers = KnownCoordinators::new(
        stored.coordinators.iter().map(|known| known.node.as_str()),
        stored.former_keys,
    );
    stored.coordinators.retain(|known| known.node != config.node && !config.coordinators.contains(known));
    config.coordinators.extend(stored.coordinators);
    callers
}

/// Runs until the daemon ends.
pub async fn keep(config: DaemonConfig, mut view: SharedView, callers: KnownCoordinators) {
    let mut problem = String::new();
    loop {
        let seen = view.borrow_and_update().clone();
        let parse = |(node, address): &(pvc_model::Name, String)| {
            Some(Coordinator { node: node.to_string(), address: address.parse().ok()? })
        };
        let coordinators: Vec<Coordinator> = seen.coordinators.iter().filter_map(parse).collect();
        let is_demoted = seen.node.as_ref().is_some_and(|node| node.spec.role != NodeRole::Coordinator);
        let config = config.clone();
        let former_keys = callers.former_keys();
        let write = move || {
            store(&config, &coordinators, former_keys).and(admit_root(&config, &coordinators, is_demoted))
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await
            && problem != error.to_string()
        {
            problem = error.to_string();
            tracing::warn!(problem, "the coordinators' addresses or root's connection could not be stored");
        }
        tokio::select! {
            () = tokio::time::sleep(CHECK_EVERY) => {}
            true = async { view.wait_for(|view| view.coordinators != seen.coordinators).await.is_ok() } => {}
        }
    }
}

fn store(
    config: &DaemonConfig,
    coordinators: &[Coordinator],
    former_keys: Vec<String>,
) -> anyhow::Result<()> {
    let (cluster_id, path) = (config.cluster_id.clone(), config.data_dir.join(FILE));
    let text = toml::to_string(&Stored {
        cluster_id,
        recoveries: config.recoveries,
        former_keys,
        coordinators: coordinators.to_vec(),
    })?;
    if !coordinators.is_empty() && durable_file::read_text_if_there(&path)?.as_ref() != Some(&text) {
        durable_file::write(&path, text.as_bytes(), 0o644)?;
    }
    Ok(())
}

/// Only on hosts that `pvc-bootstrap` has set up. Connections with other credentials stay as they are.
fn admit_root(config: &DaemonConfig, coordinators: &[Coordinator], is_demoted: bool) -> anyhow::Result<()> {
    #[derive(Deserialize)]
    struct Plan {
        cluster: String,
    }
    let etc = &config.identity_dir;
    let (Some(ca_dir), Some(plan)) =
        (&config.ca_dir, durable_file::read_text_if_there(&etc.join("cluster.toml"))?)
    else {
        return Ok(());
    };
    if is_demoted {
        return Ok(());
    }
    let (folder, path) = (etc.join("admin"), etc.join("connections.toml"));
    issue(ca_dir, &folder)?;
    let mut all = Connections::read(&path)?;
    let before = toml::to_string(&all)?;
    let is_roots = |connection: &Connection| connection.credentials.as_ref() == Some(&folder);
    if !all.connections.values().any(is_roots) {
        let name = toml::from_str::<Plan>(&plan)?.cluster;
        all.default.get_or_insert_with(|| all.connections.keys().next().unwrap_or(&name).clone());
        let first = config.coordinators.iter().map(|known| known.address).chain([config.listen]);
        all.connections.entry(name).or_insert_with(|| Connection {
            coordinators: first.map(|address| address.to_string()).collect(),
            credentials: Some(folder.clone()),
            ..Connection::default()
        });
    }
    for connection in all.connections.values_mut().filter(|connection| is_roots(connection)) {
        connection.cluster_id.clone_from(&config.cluster_id);
        if !coordinators.is_empty() {
            // Host names were added by a person.
            connection.coordinators.retain(|address| address.parse::<SocketAddr>().is_err());
            let mut addresses: Vec<SocketAddr> = coordinators.iter().map(|known| known.address).collect();
            addresses.sort_by_key(|address| *address != config.listen);
            connection.coordinators.extend(addresses.iter().map(ToString::to_string));
        }
    }
    if toml::to_string(&all)? != before {
        all.save(&path)?;
    }
    Ok(())
}

/// Replaces a certificate that is missing, expired or of another CA. A revoked one stays.
fn issue(ca_dir: &Path, folder: &Path) -> anyhow::Result<()> {
    let (ca, now) = (Vault::new(ca_dir).authority()?, Timestamp::now());
    if folder.join("node.pem").exists() {
        let held = Credentials::load(folder)?;
        if held.check_valid(now).is_ok() && ca.leaf_of(held.cert_chain_pem(), now).is_ok() {
            return Ok(());
        }
    } else {
        durable_file::make_directory(folder, 0o700)?;
        durable_file::write(&folder.join(ISSUED_MARK), b"", 0o600)?;
    }
    // In the CA's last year, root needs it to rotate the CA.
    let left = Duration::try_from(ca.not_after().duration_since(now)).unwrap_or(ADMIN_LIFETIME);
    let leaf = LeafSpec { lifetime: ADMIN_LIFETIME.min(left), ..LeafSpec::new(Identity::admin("root")?) };
    Ok(ca.issue(&leaf, now)?.save(folder)?)
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use pvc_identity::Ca;

    use super::*;

    #[test]
    fn removed_hosts_stay_refused_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "node = 'hv4'\ncluster_id = 'c-1'\nrole = 'hypervisor'\nmember_id = 0\ndata_dir = '{}'\n\
             identity_dir = '/etc/pvc'\nlisten = '10.0.0.4:7741'\n[hypervisor]\nuri = 'test:///default'\n\
             virt_type = 'qemu'\n",
            dir.path().display()
        );
        let coordinator = |number: u8| Coordinator {
            node: format!("hv{number}"),
            address: ([10, 0, 0, number], 7741).into(),
        };
        let mut config: DaemonConfig = toml::from_str(&text).unwrap();
        config.coordinators = vec![coordinator(1)];
        assert!(recall(&mut config).has("hv1", "any"), "the first start");

        store(&config, &[coordinator(2)], vec!["hv2:old".to_owned()]).unwrap();
        let callers = recall(&mut config);
        assert!(!callers.has("hv1", "any"), "it was removed");
        assert!(!callers.has("hv2", "old"), "it was replaced");
        assert!(callers.has("hv2", "new"));
        assert_eq!(config.coordinators, [coordinator(1), coordinator(2)]);
    }

    #[test]
    fn root_gets_a_certificate_in_the_last_year_of_the_ca() {
        let etc = tempfile::tempdir().unwrap();
        let ca = Ca::create("c-1", Timestamp::now() - SignedDuration::from_hours(24 * 3600)).unwrap();
        ca.save(&etc.path().join("root.pem"), &etc.path().join("root.key")).unwrap();
        let folder = etc.path().join("admin");
        issue(etc.path(), &folder).unwrap();
        let early = ca.not_after().duration_since(Credentials::load(&folder).unwrap().not_after());
        assert!((0..=1).contains(&early.as_secs()), "{early:?}");
    }
}
