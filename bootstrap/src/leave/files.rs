//! Removes PVC's files, each by its name. Never a storage directory, and never what others have put beside them.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use async_trait::async_trait;
use pvc_client::Connections;
use pvc_host::mounts::{self, Mount};
use pvc_identity::Credentials;

use super::{LEAVING, Leaver};
use crate::libvirt_pki;
use crate::step::{Finding, Step};

/// What `pvcd` keeps in its data directory, besides the store. The audit log stays.
const STATE: [&str; 8] = [
    "coordinators",
    "incarnation",
    "floating-address",
    "network",
    "expelled",
    "packages",
    "usage",
    "last-quorum",
];
/// What `pvcd` and its guard keep until the next boot.
const RUN: [&str; 5] = ["guard.sock", "guard.lock", "guard.armed", "network", "floating-address"];
/// What `init` and `join` write, and `pvcd` renews. The certificate goes last: with it, the other steps recognise
/// their files.
const IDENTITY: [&str; 12] = [
    "found-once",
    "join.key",
    "joined.toml",
    "cluster.toml",
    "init-answers.toml",
    "join-answers.toml",
    "rejoin",
    "ca",
    "node.key.next",
    "node.key",
    "ca.pem",
    "node.pem",
];

pub(super) struct Certificates;

#[async_trait]
impl Step<Leaver> for Certificates {
    fn name(&self) -> &'static str {
        "libvirt's certificates"
    }

    async fn check(&self, leaver: &mut Leaver) -> anyhow::Result<Finding> {
        let Ok(credentials) = Credentials::load(&leaver.places.etc) else { return Ok(Finding::InPlace) };
        let found = libvirt_pki::laid_out(&leaver.places.pki, &credentials)?;
        Ok(match found.first() {
            Some(path) => Finding::Missing(format!("removing {} and the like", path.display())),
            None => Finding::InPlace,
        })
    }

    async fn act(&self, leaver: &mut Leaver) -> anyhow::Result<()> {
        let credentials = Credentials::load(&leaver.places.etc)?;
        for path in libvirt_pki::laid_out(&leaver.places.pki, &credentials)? {
            remove(&path)?;
        }
        Ok(())
    }
}

pub(super) struct State;

impl State {
    /// The files and directories that exist and are to be removed.
    fn paths(leaver: &Leaver) -> anyhow::Result<Vec<PathBuf>> {
        let data = leaver.data();
        let mut found: Vec<PathBuf> = STATE.iter().map(|name| data.join(name)).collect();
        found.extend(RUN.iter().map(|name| leaver.config.guard_dir.join(name)));
        match fs::read_dir(&data) {
            Ok(entries) => {
                for entry in entries {
                    let entry = entry.with_context(|| format!("could not read {}", data.display()))?;
                    let name = entry.file_name().to_string_lossy().into_owned();
                    // The store, and its old copies.
                    if name == "store" || name.starts_with("store.") {
                        found.push(entry.path());
                    }
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("could not read {}", data.display())),
        }
        found.retain(|path| path.symlink_metadata().is_ok());
        let mounts = host_mounts()?;
        for path in &found {
            refuse_others(path, leaver, &mounts)?;
        }
        Ok(found)
    }
}

pub(super) fn host_mounts() -> anyhow::Result<Vec<Mount>> {
    mounts::read().context("/proc/self/mounts")
}

/// Refuses to remove a directory if it contains a storage pool, or if something is mounted below it.
pub(super) fn refuse_others(path: &Path, leaver: &Leaver, mounts: &[Mount]) -> anyhow::Result<()> {
    let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if let Some(mount) = mounts.iter().find(|mount| mount.at != real && mount.at.starts_with(&real)) {
        bail!("{} is mounted below {}: unmount it first", mount.at.display(), path.display());
    }
    let configured = leaver.config.storage.iter().find(|pool| {
        let directory = pool.directory.canonicalize().unwrap_or_else(|_| pool.directory.clone());
        directory.starts_with(&real) || pool.directory.starts_with(path)
    });
    if let Some(pool) = configured.map(|pool| pool.pool.clone()).or_else(|| marked_pool(path)) {
        bail!(
            "{} contains storage pool {pool}, so it is not removed: unmount the pool or move its files away first, or \
             remove the rest by hand",
            path.display()
        );
    }
    Ok(())
}

/// A pool that was added by a command is not in the configuration. Only its marker file shows it.
fn marked_pool(directory: &Path) -> Option<String> {
    directory.symlink_metadata().ok().filter(fs::Metadata::is_dir)?;
    fs::read_dir(directory).ok()?.flatten().find_map(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.strip_prefix(".pvc-pool-").map(str::to_owned).or_else(|| marked_pool(&entry.path()))
    })
}

#[async_trait]
impl Step<Leaver> for State {
    fn name(&self) -> &'static str {
        "the cluster's state"
    }

    async fn check(&self, leaver: &mut Leaver) -> anyhow::Result<Finding> {
        Ok(match State::paths(leaver)?.first() {
            Some(path) => Finding::Missing(format!("removing {} and the like", path.display())),
            None => Finding::InPlace,
        })
    }

    async fn act(&self, leaver: &mut Leaver) -> anyhow::Result<()> {
        for path in State::paths(leaver)? {
            remove(&path)?;
        }
        Ok(())
    }
}

pub(super) struct Identity;

#[async_trait]
impl Step<Leaver> for Identity {
    fn name(&self) -> &'static str {
        "identity"
    }

    async fn check(&self, leaver: &mut Leaver) -> anyhow::Result<Finding> {
        let etc = &leaver.places.etc;
        let there = IDENTITY.into_iter().chain(["admin", LEAVING]).find(|name| etc.join(name).exists());
        Ok(match there {
            Some(name) => Finding::Missing(format!("removing {} and the like", etc.join(name).display())),
            None => Finding::InPlace,
        })
    }

    async fn act(&self, leaver: &mut Leaver) -> anyhow::Result<()> {
        let path = leaver.places.connections();
        let mut all = Connections::read(&path)?;
        let before = all.connections.len();
        all.connections.retain(|_, connection| connection.cluster_id != leaver.config.cluster_id);
        if all.connections.is_empty() {
            remove(&path)?;
        } else if all.connections.len() != before {
            all.default.take_if(|name| !all.connections.contains_key(name));
            all.save(&path)?;
        }
        // On the founder, this may be the only certificate of an administrator. Without it, nobody could manage a
        // cluster that goes on.
        let (admin, aside) = (leaver.places.admin(), leaver.admin_aside());
        if leaver.ends_cluster || admin.join(crate::daemon_config::ISSUED_MARK).exists() {
            remove(&admin)?;
        } else if admin.exists() {
            remove(&aside)?;
            fs::rename(&admin, &aside).with_context(|| {
                format!("{} could not be renamed to {}", admin.display(), aside.display())
            })?;
        }
        for name in IDENTITY.into_iter().chain([LEAVING]) {
            remove(&leaver.places.etc.join(name))?;
        }
        Ok(())
    }
}

/// Removes a file, or a directory with all its content. A directory that is a mount point stays, empty.
pub(super) fn remove(path: &Path) -> anyhow::Result<()> {
    let removed = match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ResourceBusy) => {
            Err(error).with_context(|| format!("{} could not be removed", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::daemon_config::{DaemonConfig, Storage};
    use crate::found::{self, Places};
    use crate::leave::file_steps;
    use crate::step;
    use jiff::Timestamp;
    use pvc_identity::{Ca, LeafSpec};

    const CLUSTER: &str = "5f3c1a50-0000-4000-8000-000000000001";

    pub fn leaver(dir: &Path) -> Leaver {
        let places = Places { etc: dir.join("etc"), pki: dir.join("pki"), data: dir.join("data") };
        let text = format!(
            "node = 'hv1'\ncluster_id = '{CLUSTER}'\nrole = 'coordinator'\nmember_id = 7\n\
             data_dir = '{data}'\nidentity_dir = '/etc/pvc'\nlisten = '10.0.0.1:7741'\nguard_dir = '{run}'\n\
             [hypervisor]\nuri = 'test:///default'\nvirt_type = 'qemu'\n\
             [[storage]]\npool = 'shared'\ndirectory = '{data}/volumes'\n",
            data = places.data.display(),
            run = dir.join("run").display(),
        );
        let config: DaemonConfig = toml::from_str(&text).unwrap();
        for path in [
            "etc/ca",
            "etc/admin",
            "etc/frr.conf.d",
            "data/store/log",
            "data/packages",
            "data/volumes",
            "run/network",
        ] {
            fs::create_dir_all(dir.join(path)).unwrap();
        }
        let ca = Ca::create(CLUSTER, Timestamp::now()).unwrap();
        ca.save(&places.authority().join("root.pem"), &places.authority().join("root.key")).unwrap();
        let credentials = ca.issue(&LeafSpec::node("hv1", []).unwrap(), Timestamp::now()).unwrap();
        credentials.save(&places.etc).unwrap();
        libvirt_pki::lay_out(&places.pki, &credentials).unwrap();
        for (path, content) in [
            ("etc/pvcd.toml", text.as_str()),
            ("etc/cluster.toml", "x"),
            ("etc/admin/node.pem", "the first administrator's"),
            ("etc/frr.conf.d/own.conf", "own"),
            ("etc/api.toml", "own"),
            ("pki/CA/other.pem", "own"),
            ("data/store/log/1", "x"),
            ("data/incarnation", "x"),
            ("data/packages/order.json", "x"),
            ("data/notes.txt", "own"),
            ("data/volumes/web1.raw", "a disk"),
        ] {
            fs::write(dir.join(path), content).unwrap();
        }
        Leaver { places, config, removed: false, ends_cluster: false }
    }

    fn files(dir: &Path) -> Vec<String> {
        let found = found::tests::files(dir).into_keys();
        found.map(|path| path.strip_prefix(dir).unwrap().display().to_string()).collect()
    }

    async fn run(leaver: &mut Leaver, steps: usize) -> Result<usize, String> {
        let ran = step::run(&file_steps()[..steps], leaver, &mut |_| ()).await;
        ran.map_err(|error| std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default())
    }

    #[tokio::test]
    async fn only_pvc_s_own_files_go_wherever_leaving_was_interrupted() {
        for interrupted_after in 0..=file_steps().len() {
            let dir = tempfile::tempdir().unwrap();
            let mut first = leaver(dir.path());
            first.note_removed().unwrap();
            assert!(!first.places.configuration().exists(), "pvcd may not start again");
            run(&mut first, interrupted_after).await.unwrap();
            if interrupted_after < file_steps().len() {
                let mut second = Leaver::find(first.places.clone()).unwrap();
                assert!(second.removed, "the cluster is not asked again");
                run(&mut second, file_steps().len()).await.unwrap();
            }
            assert_eq!(
                files(dir.path()),
                [
                    "data/notes.txt",
                    "data/volumes/web1.raw",
                    &format!("etc/admin-of-{CLUSTER}/node.pem"),
                    "etc/api.toml",
                    "etc/frr.conf.d/own.conf",
                    "pki/CA/other.pem"
                ]
            );
            let error = Leaver::find(first.places).unwrap_err().to_string();
            assert!(error.contains("in no cluster"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_pool_among_pvc_s_own_files_is_never_removed() {
        let dir = tempfile::tempdir().unwrap();
        let mut leaver = leaver(dir.path());
        leaver.note_removed().unwrap();
        let inside = dir.path().join("data/store/volumes");
        fs::create_dir(&inside).unwrap();
        fs::write(inside.join("db1.raw"), "a disk").unwrap();
        let linked = dir.path().join("pool");
        std::os::unix::fs::symlink(&inside, &linked).unwrap();
        for directory in [inside.clone(), linked] {
            leaver.config.storage = vec![Storage { pool: "fast".to_owned(), directory }];
            let before = files(&dir.path().join("data"));
            let why = run(&mut leaver, file_steps().len()).await.unwrap_err();
            assert!(why.contains("contains storage pool fast"), "{why}");
            assert_eq!(files(&dir.path().join("data")), before);
        }
        leaver.config.storage.clear();
        let mounts = [Mount { at: inside, kind: "nfs4".to_owned(), ..Mount::default() }];
        let why = refuse_others(&dir.path().join("data/store"), &leaver, &mounts).unwrap_err().to_string();
        assert!(why.contains("unmount it first"), "{why}");
    }

    #[tokio::test]
    async fn a_pool_that_only_the_cluster_knew_is_never_removed() {
        let dir = tempfile::tempdir().unwrap();
        let mut leaver = leaver(dir.path());
        let pool = dir.path().join("data/store.fast/vms");
        fs::create_dir_all(&pool).unwrap();
        fs::write(pool.join(".pvc-pool-fast"), "").unwrap();
        let why = State.act(&mut leaver).await.unwrap_err().to_string();
        assert!(why.contains("contains storage pool fast") && pool.exists(), "{why}");
    }

    #[tokio::test]
    async fn connections_to_other_clusters_stay() {
        let dir = tempfile::tempdir().unwrap();
        let mut leaver = leaver(dir.path());
        leaver.note_removed().unwrap();
        leaver.ends_cluster = true;
        let path = leaver.places.connections();
        let text = format!(
            "default = \"here\"\n[connections.here]\ncoordinators = [\"a:1\"]\ncluster_id = \"{CLUSTER}\"\n\
             [connections.there]\ncoordinators = [\"b:1\"]\ncluster_id = \"c-2\"\n"
        );
        fs::write(&path, text).unwrap();
        run(&mut leaver, file_steps().len()).await.unwrap();
        assert!(!leaver.places.admin().exists() && !leaver.admin_aside().exists());
        let left = Connections::read(&path).unwrap();
        let names: Vec<&str> = left.connections.keys().map(String::as_str).collect();
        assert_eq!((left.default, names), (None, vec!["there"]));
    }
}
