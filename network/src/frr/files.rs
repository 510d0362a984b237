//! FRRouting's configuration files, which it reads at its start.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_atomic_file::AtomicFile;
use pvc_process::{Cmd, CmdError};

use super::render::MARK;
use crate::Site;

const FILE: &str = "frr.conf";
const DAEMONS: &str = "daemons";
/// The copy of the file that existed before PVC's.
const BEFORE: &str = "frr.conf.before-pvc";
/// The directory for users' own settings in the first release. Its files are still used.
const SNIPPETS_BEFORE: &str = "frr.d";
const CHECKED_WITHIN: Duration = Duration::from_secs(20);
const MODE: u32 = 0o640;

/// The present file. Empty: there is none.
pub(super) fn read(site: &Site) -> io::Result<String> {
    or_empty(fs::read_to_string(site.frr_dir.join(FILE)))
}

/// The users' own settings, each file with its name as a comment. Both directories may be missing.
pub(super) fn snippets(site: &Site) -> io::Result<String> {
    let mut paths: Vec<PathBuf> = Vec::new();
    for dir in [&site.frr_snippets_dir, &site.frr_snippets_dir.with_file_name(SNIPPETS_BEFORE)] {
        match fs::read_dir(dir) {
            Ok(entries) => {
                paths.extend(entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "conf"));
    paths.sort_by(|a, b| a.file_name().cmp(&b.file_name()).then_with(|| a.cmp(b)));
    // Both names may lead to the same directory, or `frr_snippets` may be set to the old one.
    paths.dedup_by_key(|path| path.canonicalize().unwrap_or_else(|_| path.clone()));
    let mut text = String::new();
    for path in paths {
        let lines = fs::read_to_string(&path)?;
        text.push_str(&format!("!\n! From {}\n{}\n", path.display(), lines.trim_end()));
    }
    Ok(text)
}

/// Lets FRRouting check the configuration. Returns its refusal. An error says nothing about the text.
pub(super) async fn check(site: &Site, text: &str) -> Result<Option<String>, String> {
    let path = site.run_dir.join("frr.conf.new");
    fs::create_dir_all(&site.run_dir)
        .and_then(|()| fs::write(&path, text))
        .map_err(|error| format!("{}: {error}", path.display()))?;
    let checked = Cmd::new("vtysh").args(["-C", "-f"]).arg(&path).run(CHECKED_WITHIN).await;
    match checked {
        Ok(_) => Ok(None),
        Err(refusal @ CmdError::Failed { .. }) => Ok(Some(refusal.to_string())),
        Err(CmdError::NotInstalled { .. }) => {
            Err("there is no vtysh: install FRRouting (apt-get install frr)".to_owned())
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Writes the file atomically, with the owner that FRRouting needs. The first file that is not PVC's is kept as a copy.
/// A later one is what `vtysh` has saved of PVC's settings.
pub(super) fn write(site: &Site, text: &str) -> io::Result<()> {
    let old = read(site)?;
    if !old.is_empty() && !old.starts_with(MARK) && !site.frr_dir.join(BEFORE).exists() {
        put(&site.frr_dir, BEFORE, &old)?;
    }
    put(&site.frr_dir, FILE, text)
}

/// Enables the needed daemons in FRRouting's start script. Returns whether that was a change.
pub(super) fn want_daemons(site: &Site) -> io::Result<bool> {
    let old = or_empty(fs::read_to_string(site.frr_dir.join(DAEMONS)))?;
    if old.is_empty() {
        return Ok(false);
    }
    let mut lines: Vec<String> = old.lines().map(str::to_owned).collect();
    for daemon in ["bgpd", "bfdd"] {
        let wanted = format!("{daemon}=yes");
        match lines.iter_mut().find(|line| line.trim_start().starts_with(&format!("{daemon}="))) {
            Some(line) => *line = wanted,
            None => lines.push(wanted),
        }
    }
    let new = lines.join("\n") + "\n";
    if new != old {
        put(&site.frr_dir, DAEMONS, &new)?;
    }
    Ok(new != old)
}

fn put(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let owner = fs::metadata(dir)?;
    AtomicFile::durable(MODE).owner(Some(owner.uid()), Some(owner.gid())).write(&dir.join(name), text)
}

fn or_empty(read: io::Result<String>) -> io::Result<String> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        other => other,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn site(dir: &Path) -> Site {
        let text = |text: &str| text.to_owned();
        Site {
            node: "hv1".parse().unwrap(),
            address: "10.0.0.1".parse().unwrap(),
            cluster_device: text("eth0"),
            upstream_device: None,
            storage_device: None,
            bridge_device: None,
            state_dir: dir.join("state"),
            run_dir: dir.join("run"),
            frr_dir: dir.join("frr"),
            frr_run_dir: dir.join("frr-run"),
            frr_snippets_dir: dir.join("frr.conf.d"),
            program: dir.join("program"),
        }
    }

    #[test]
    fn what_vtysh_saves_does_not_replace_the_copy_of_the_first_file() {
        let dir = tempfile::tempdir().unwrap();
        let site = site(dir.path());
        fs::create_dir(&site.frr_dir).unwrap();
        for text in ["ip route 10.77.0.0/24 10.0.0.1\n", "frr version 8.4.4\nrouter bgp 65500\n"] {
            fs::write(site.frr_dir.join(FILE), text).unwrap();
            write(&site, MARK).unwrap();
        }
        assert!(fs::read_to_string(site.frr_dir.join(BEFORE)).unwrap().starts_with("ip route"));
    }

    #[test]
    fn settings_of_people_s_own_count_in_both_folders_or_none() {
        let dir = tempfile::tempdir().unwrap();
        let site = site(dir.path());
        assert_eq!(snippets(&site).unwrap(), "", "no directory is no error");
        fs::create_dir(dir.path().join("frr.d")).unwrap();
        fs::write(dir.path().join("frr.d/10-old.conf"), "old\n").unwrap();
        assert!(snippets(&site).unwrap().ends_with("10-old.conf\nold\n"));
        fs::create_dir(&site.frr_snippets_dir).unwrap();
        fs::write(site.frr_snippets_dir.join("05-new.conf"), "new\n").unwrap();
        fs::write(site.frr_snippets_dir.join("notes.txt"), "not read").unwrap();
        let text = snippets(&site).unwrap();
        assert!(
            text.find("new\n").unwrap() < text.find("old\n").unwrap(),
            "in the order of their names: {text}"
        );
        assert!(!text.contains("not read"), "{text}");
        let same = Site { frr_snippets_dir: dir.path().join("frr.d"), ..site };
        assert_eq!(snippets(&same).unwrap().matches("old\n").count(), 1, "one folder is read once");
    }
}
