//! Asks dpkg and apt, and installs packages with them.

use std::collections::BTreeMap;
use std::time::Duration;

use pvc_model::upgrade::{LOCAL_PACKAGES, Versions};
use pvc_process::{Cmd, CmdError, Output};
use tokio::time::Instant;

use super::{Places, earlier};

/// The Debian source package that all packages of PVC are built from.
const SOURCE: &str = "pvc";
const DPKG_TIMEOUT: Duration = Duration::from_secs(20);
const REFRESHES_WITHIN: Duration = Duration::from_secs(45);
/// Ending apt while it installs leaves packages half installed, so this is longer than any upgrade takes.
const INSTALLS_WITHIN: Duration = Duration::from_secs(6 * 3600);
/// How many seconds to wait for another apt, such as the one of unattended-upgrades.
const LOCK_SECONDS: u32 = 900;
/// apt names each package several times.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub enum AptError {
    #[error("it has no {0}: PVC can upgrade only hosts with Debian packages")]
    NoDebian(String),
    #[error("{0}")]
    Failed(String),
    #[error(
        "apt does not offer {package} {version} any more, and {archives} does not have it. Put it into the apt \
         repository again"
    )]
    Gone { package: String, version: String, archives: String },
}

impl From<CmdError> for AptError {
    fn from(error: CmdError) -> Self {
        match error {
            CmdError::NotInstalled { program, .. } => AptError::NoDebian(program),
            error => AptError::Failed(error.to_string()),
        }
    }
}

pub async fn run(places: &Places, cmd: Cmd, within: Duration) -> Result<Output, AptError> {
    Ok(places.runner.run(cmd.output_bytes_max(OUTPUT_BYTES_MAX), within).await?)
}

/// PVC's packages on this host.
pub async fn installed(places: &Places) -> Result<Versions, AptError> {
    let format = r"--showformat=${source:Package}\t${db:Status-Status}\t${Package}\t${Version}\n";
    let query = places.tool("dpkg-query").args(["--show", format]);
    let output = run(places, query, DPKG_TIMEOUT).await?;
    Ok(own_packages(&output.stdout_text()))
}

fn own_packages(said: &str) -> Versions {
    let own = |line: &str| match line.split('\t').collect::<Vec<_>>().as_slice() {
        // A package that is only unpacked must be installed again, but it has its version already.
        [SOURCE, state, package, version] if !matches!(*state, "not-installed" | "config-files") => {
            Some(((*package).to_owned(), (*version).to_owned()))
        }
        _ => None,
    };
    said.lines().filter_map(own).collect()
}

/// Loads the package lists from the repositories.
pub async fn refresh(places: &Places) -> Result<(), AptError> {
    // Without this option, apt succeeds even if a repository does not answer.
    let asked = places.tool("apt-get").args(["--quiet", "--option=APT::Update::Error-Mode=any", "update"]);
    run(places, asked, REFRESHES_WITHIN).await.map(drop)
}

/// The version of each package that apt would install.
pub async fn offered(places: &Places, own: &Versions, deadline: Instant) -> Result<Versions, AptError> {
    let query = places.tool("apt-cache").arg("policy").args(own.keys());
    let output = run(places, query, deadline - Instant::now()).await?;
    Ok(candidates(&output.stdout_text()))
}

fn candidates(said: &str) -> Versions {
    let mut offered = Versions::new();
    let mut package = None;
    for line in said.lines() {
        if let Some(name) = line.strip_suffix(':').filter(|name| !name.starts_with(' ')) {
            package = Some(name.to_owned());
        } else if let Some(version) = line.trim().strip_prefix("Candidate: ")
            && version != "(none)"
            && let Some(package) = package.take()
        {
            offered.insert(package, version.to_owned());
        }
    }
    offered
}

/// Number of other packages that an upgrade of all packages would change.
pub async fn updates(places: &Places, own: &Versions, deadline: Instant) -> Result<u32, AptError> {
    let query = places.tool("apt-get").args(["--quiet", "--simulate", "--with-new-pkgs", "upgrade"]);
    let output = run(places, query, deadline - Instant::now()).await?;
    let output = output.stdout_text();
    let changed = output.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next());
    Ok(u32::try_from(changed.filter(|package| !own.contains_key(*package)).count()).unwrap_or(u32::MAX))
}

/// apt-get without questions. Configuration files that an administrator has changed are kept.
fn changing(places: &Places) -> Cmd {
    let wait = format!("--option=DPkg::Lock::Timeout={LOCK_SECONDS}");
    places
        .tool("apt-get")
        .env("DEBIAN_FRONTEND", "noninteractive")
        .args(["--quiet", "--assume-yes", "--no-remove", &wait])
        .args(["--option=Dpkg::Options::=--force-confdef", "--option=Dpkg::Options::=--force-confold"])
}

/// Finishes what an interrupted dpkg has left. Does nothing if there is nothing to finish.
pub async fn repair(places: &Places) -> Result<(), AptError> {
    let repair = places.tool("dpkg").env("DEBIAN_FRONTEND", "noninteractive");
    let repair = repair.args(["--force-confdef", "--force-confold", "--configure", "--pending"]);
    run(places, repair, INSTALLS_WITHIN).await.map(drop)
}

/// Installs exactly these versions. They may be older than the present ones.
pub async fn install(places: &Places, versions: &Versions) -> Result<(), AptError> {
    let mut wanted = Vec::new();
    for (package, version) in versions {
        wanted.push(source(places, package, version).await?);
    }
    let install = changing(places).args(["--allow-downgrades", "install"]).args(wanted);
    run(places, install, INSTALLS_WITHIN).await.map(drop)
}

/// Installs the updates of all packages. None is removed.
pub async fn upgrade(places: &Places) -> Result<(), AptError> {
    let upgrade = changing(places).args(["--with-new-pkgs", "upgrade"]);
    run(places, upgrade, INSTALLS_WITHIN).await.map(drop)
}

/// Whether `pvc cluster upgrade --packages` has copied this version here.
pub async fn has_local_copy(places: &Places, version: &str) -> bool {
    let index = tokio::fs::read_to_string(places.path(LOCAL_PACKAGES).join("Packages")).await;
    index.is_ok_and(|index| index.lines().any(|line| line.strip_prefix("Version: ") == Some(version)))
}

/// How apt finds this version: among the packages that were kept before an upgrade, in its repositories, in the local copy, or in
/// its cache.
async fn source(places: &Places, package: &str, version: &str) -> Result<String, AptError> {
    if let Some(kept) = earlier::find(places, package, version) {
        return Ok(kept.to_string_lossy().into_owned());
    }
    let exact = format!("{package}={version}");
    let asked = places.tool("apt-cache").args(["show", "--no-all-versions", &exact]).accept_codes([0, 100]);
    let known = run(places, asked, INSTALLS_WITHIN).await?;
    // apt-cache may also know a version only because it is installed.
    if known.code == 0 && known.stdout_text().lines().any(|line| line.starts_with("Filename: ")) {
        return Ok(exact);
    }
    // A rollback has removed its apt source, and returns to it if the earlier daemon does not start.
    if has_local_copy(places, version).await {
        return Ok(places.path(LOCAL_PACKAGES).join(format!("{package}.deb")).to_string_lossy().into_owned());
    }
    let archives = places.path("var/cache/apt/archives");
    let begin = format!("{package}_{}_", version.replace(':', "%3a"));
    let files = std::fs::read_dir(&archives).into_iter().flatten().flatten();
    let mut kept = files.filter(|file| {
        let name = file.file_name().to_string_lossy().into_owned();
        name.starts_with(&begin) && name.ends_with(".deb")
    });
    match kept.next() {
        Some(file) => Ok(file.path().to_string_lossy().into_owned()),
        None => Err(AptError::Gone {
            package: package.to_owned(),
            version: version.to_owned(),
            archives: archives.display().to_string(),
        }),
    }
}

/// Packages and versions as one text, for logs: "pvc 0.2.0, pvcd 0.2.0".
pub fn listed(versions: &BTreeMap<String, String>) -> String {
    versions.iter().map(|(package, version)| format!("{package} {version}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_dpkg_and_apt_say() {
        let said = "pvc\tinstalled\tpvcd\t0.2.0\npvc\tconfig-files\tpvc-api\t0.1.0\nfrr\tinstalled\tfrr\t8.4\n\
                    pvc\tunpacked\tpvc\t0.2.0\n";
        assert_eq!(listed(&own_packages(said)), "pvc 0.2.0, pvcd 0.2.0");
        let said = "pvcd:\n  Installed: 0.1.0\n  Candidate: 99\n  Version table:\n     99 500\n        500 http://x ./ Packages\n \
                    *** 0.1.0 100\n        100 /var/lib/dpkg/status\npvc-web:\n  Installed: (none)\n  Candidate: (none)\n  Version table:\n";
        assert_eq!(listed(&candidates(said)), "pvcd 99");
    }
}
