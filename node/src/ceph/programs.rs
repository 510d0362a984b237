//! Which version of Ceph this host has installed, and which of its running programs are older.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use pvc_model::ceph_upgrade::CephPart;
use pvc_process::Cmd;

use super::Places;

const PACKAGES: [&str; 4] = ["ceph-base", "ceph-mon", "ceph-mgr", "ceph-osd"];
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub struct Installed {
    pub version: String,
    pub outdated: BTreeSet<CephPart>,
    /// When dpkg had last changed anything.
    seen: Option<SystemTime>,
}

impl Installed {
    /// Costs nothing while no package changes. While Ceph's packages are being installed, nothing counts as outdated.
    pub async fn refresh(&mut self, places: &Places) {
        let changed = fs::metadata("/var/lib/dpkg/status").and_then(|status| status.modified()).ok();
        if changed != self.seen {
            let query = Cmd::new("dpkg-query")
                .args(["--show", "--showformat=${db:Status-Status} ${Version}\n"])
                .args(PACKAGES);
            let Ok(output) = query.accept_codes([0, 1]).run(QUERY_TIMEOUT).await else { return };
            self.outdated.clear();
            let Some(version) = version(&output.stdout_text()) else { return };
            (self.version, self.seen) = (version, changed);
        } else if self.outdated.is_empty() {
            return;
        }
        self.outdated = outdated(places).into_values().collect();
    }
}

/// Ceph's own part of the packages' version. Empty: there are none. None: they are half installed.
fn version(listed: &str) -> Option<String> {
    let present =
        listed.lines().filter(|line| !line.starts_with("not-installed") && !line.starts_with("config-files"));
    let versions: BTreeSet<&str> =
        present.map(|line| line.strip_prefix("installed ")).collect::<Option<_>>()?;
    let own = |version: &&str| version.rsplit(':').next()?.split(['+', '-', '~']).next().map(str::to_owned);
    (versions.len() <= 1).then(|| versions.first().and_then(own).unwrap_or_default())
}

/// This host's programs, such as "osd.3", whose files were replaced while they ran.
pub(super) fn outdated(places: &Places) -> BTreeMap<String, CephPart> {
    let program = |process: &Path| {
        let file = fs::read_link(process.join("exe")).ok()?;
        let part = match file.file_name()?.to_str()?.strip_suffix(" (deleted)")?.trim_end_matches(".dpkg-new")
        {
            "ceph-mon" => CephPart::Monitor,
            "ceph-mgr" => CephPart::Manager,
            "ceph-osd" => CephPart::Osds,
            _ => return None,
        };
        let arguments = fs::read_to_string(process.join("cmdline")).ok()?;
        let (_, data) = arguments.split('\0').find_map(|argument| argument.split_once("-data="))?;
        Some((Path::new(data).strip_prefix(&places.dir).ok()?.to_str()?.to_owned(), part))
    };
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|process| program(&process.path()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_completely_installed_packages_have_a_version() {
        assert_eq!(
            version("installed 18.2.7+ds-1\nnot-installed \ninstalled 18.2.7+ds-1\n").as_deref(),
            Some("18.2.7")
        );
        assert_eq!(version("").as_deref(), Some(""));
        assert_eq!(version("installed 18.2.7+ds-1\nunpacked 18.2.7+ds-1\n"), None);
        assert_eq!(version("installed 18.2.7+ds-1\ninstalled 16.2.15+ds-0\n"), None);
    }
}
