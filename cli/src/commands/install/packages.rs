//! Installs Debian packages on a host. PVC's own come from a directory of this machine, a repository, or the host's sources.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_model::written::listed;
use tokio::time::{Instant, sleep};

use super::ssh::{Input, Ssh};
use crate::failure::{Exit, Failure};

/// With what `pvcd` recommends.
pub const NODE: &[&str] = &["pvcd", "pvc", "openipmi", "ovmf", "smartmontools", "swtpm", "swtpm-tools"];
pub const CEPH: &[&str] = &["ceph-mon", "ceph-mgr", "ceph-osd", "ceph-common", "qemu-block-extra"];
pub const WEB: &[&str] = &["pvc-api", "pvc-web"];
pub const IMAGES: &[&str] = &["mmdebstrap"];

const UPLOADS: &str = "/var/cache/pvc-install";
const SOURCES: &str = "/etc/apt/sources.list.d/pvc.list";
const KEYRINGS: &str = "/etc/apt/keyrings";
/// apt reads keys as its own user.
const WRITE: &str = r#"umask 022 && mkdir -p "$(dirname "$1")" && cat >"$1" && chmod 644 "$1""#;
/// Fresh hosts often run their first automatic update. Nobody can answer dpkg's question about a changed configuration file.
/// apt-get explains its errors on stdout.
const APT_GET: [&str; 4] = [
    "sh",
    "-c",
    r#"apt-get -q -y -o DPkg::Lock::Timeout=600 -o Dpkg::Options::=--force-confold "$@" >&2"#,
    "sh",
];
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
const LOCK_INTERVAL: Duration = Duration::from_secs(2);

pub enum Source {
    HostSources,
    Directory(PathBuf),
    Repository { url: String, key: PathBuf },
}

impl Source {
    pub fn of(packages: Option<&str>, key: Option<&str>) -> Result<Self, Failure> {
        let wrong = |detail: String| Failure::usage("--packages", detail);
        match (packages, key) {
            (None, _) => Ok(Source::HostSources),
            (Some(url), _) if url.contains("://") && url.contains(char::is_whitespace) => {
                Err(wrong("a URL has no spaces".to_owned()))
            }
            (Some(url), Some(key)) if url.contains("://") => {
                Ok(Source::Repository { url: url.to_owned(), key: key.into() })
            }
            (Some(url), None) if url.contains("://") => {
                Err(wrong("a repository needs its key: --packages-key FILE".to_owned()))
            }
            (Some(directory), _) => {
                require_directory(directory.as_ref()).map(|()| Source::Directory(directory.into()))
            }
        }
    }

    /// Installs those that are missing. An installed version stays.
    pub async fn install(&self, ssh: &Ssh, packages: &[&str]) -> Result<(), Failure> {
        let states = ssh
            .run(&["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Package}\n"], Input::None)
            .await?;
        let is_installed =
            |package: &&str| states.lines().any(|line| line.strip_prefix("installed ") == Some(package));
        let mut missing = Vec::new();
        for package in packages.iter().copied().filter(|package| !is_installed(package)) {
            missing.push(self.provide(ssh, package).await?);
        }
        if missing.is_empty() {
            return Ok(());
        }
        if let Source::Repository { url, key } = self
            && missing.iter().any(|package| package.starts_with("pvc"))
        {
            subscribe(ssh, url, key).await?;
        }
        // An installation may have been interrupted. If another one runs, apt-get waits for it.
        drop(ssh.run(&["dpkg", "--force-confold", "--configure", "--pending"], Input::None).await);
        update(ssh).await?;
        let missing: Vec<&str> = missing.iter().map(String::as_str).collect();
        let installed = ssh
            .run(
                &[&APT_GET[..], &["install", "--no-install-recommends", "--no-remove"], &missing].concat(),
                Input::None,
            )
            .await;
        installed.map_err(|failure| match self {
            Source::HostSources if failure.detail.contains("locate package pvc") => {
                failure.help("name the packages: --packages DIR")
            }
            _ => failure,
        })?;
        ssh.run(&["rm", "-rf", UPLOADS], Input::None).await.map(drop)
    }

    /// Returns the argument for `apt-get install`.
    async fn provide(&self, ssh: &Ssh, package: &str) -> Result<String, Failure> {
        match self {
            Source::Directory(directory) if package.starts_with("pvc") => {
                let there = format!("{UPLOADS}/{package}.deb");
                upload(ssh, &file_for(ssh, directory, package).await?, &there).await?;
                Ok(there)
            }
            _ => Ok(package.to_owned()),
        }
    }
}

/// Tries the repository first. In the host's sources, a wrong URL or key would make each later `apt-get update` fail.
async fn subscribe(ssh: &Ssh, url: &str, key: &Path) -> Result<(), Failure> {
    let trial = format!("{UPLOADS}/trial.list");
    write_source(ssh, url, key, UPLOADS, &trial).await?;
    let only_trial = format!("--option=Dir::Etc::SourceList={trial}");
    let options = [
        only_trial.as_str(),
        "--option=Dir::Etc::SourceParts=/dev/null",
        "--option=APT::Update::Error-Mode=any",
        "--no-list-cleanup",
    ];
    load_lists(ssh, &options).await.map_err(|failure| failure.help("check --packages and --packages-key"))?;
    write_source(ssh, url, key, KEYRINGS, SOURCES).await
}

async fn write_source(ssh: &Ssh, url: &str, key: &Path, keyrings: &str, list: &str) -> Result<(), Failure> {
    let is_text = std::fs::read(key).is_ok_and(|bytes| bytes.starts_with(b"-----BEGIN"));
    let there = format!("{keyrings}/pvc.{}", if is_text { "asc" } else { "gpg" });
    upload(ssh, key, &there).await?;
    write(ssh, list, Input::Text(format!("deb [signed-by={there}] {url} ./\n"))).await
}

pub fn require_directory(directory: &Path) -> Result<(), Failure> {
    if directory.is_dir() {
        return Ok(());
    }
    let failure = Failure::usage("--packages", format!("{} is no directory", directory.display()));
    Err(failure.help("`make deb` writes target/packages"))
}

/// Loads the package lists.
pub async fn update(ssh: &Ssh) -> Result<(), Failure> {
    let Err(failure) = load_lists(ssh, &[]).await else { return Ok(()) };
    let find = ["grep", "-rlE", "^[^#]*cdrom:", "/etc/apt", "--include=*.list", "--include=*.sources"];
    let files = ssh.run(&find, Input::None).await.map_err(|_| failure)?;
    Err(Failure::new(Exit::Refused, ssh.subject(), "apt wants the disc from which Debian was installed")
        .help(format!("remove the source `cdrom:` from {}", listed(files.lines()))))
}

/// apt-get does not wait for their lock.
async fn load_lists(ssh: &Ssh, options: &[&str]) -> Result<(), Failure> {
    let began = Instant::now();
    let words = [&APT_GET[..], options, &["update"]].concat();
    loop {
        match ssh.run(&words, Input::None).await {
            Err(failure)
                if failure.detail.contains("Could not get lock") && began.elapsed() < LOCK_TIMEOUT =>
            {
                sleep(LOCK_INTERVAL).await;
            }
            outcome => return outcome.map(drop),
        }
    }
}

pub async fn write(ssh: &Ssh, path: &str, content: Input) -> Result<(), Failure> {
    ssh.run(&["sh", "-c", WRITE, "sh", path], content).await.map(drop)
}

pub async fn upload(ssh: &Ssh, here: &Path, there: &str) -> Result<(), Failure> {
    let file =
        File::open(here).map_err(|error| Failure::usage(here.display().to_string(), error.to_string()))?;
    write(ssh, there, Input::File(file)).await
}

pub async fn file_for(ssh: &Ssh, directory: &Path, package: &str) -> Result<PathBuf, Failure> {
    file_of(directory, package, ssh.run(&["dpkg", "--print-architecture"], Input::None).await?.trim())
}

/// Files of packages are named PACKAGE_VERSION_ARCHITECTURE.deb.
fn file_of(directory: &Path, package: &str, architecture: &str) -> Result<PathBuf, Failure> {
    let is_it = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".deb")).unwrap_or_default();
        matches!(Vec::from_iter(name.split('_'))[..], [it, _, of] if it == package && (of == architecture || of == "all"))
    };
    let mut found: Vec<PathBuf> =
        std::fs::read_dir(directory)?.flatten().map(|entry| entry.path()).filter(is_it).collect();
    let detail = match found.len() {
        1 => return Ok(found.remove(0)),
        0 => format!("it has no package {package} for {architecture}"),
        _ => format!("it has several versions of {package}; keep one"),
    };
    Err(Failure::usage(directory.display().to_string(), detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_what_pvcd_recommends() {
        let control = include_str!("../../../../debian/control");
        let lines = control.lines().skip_while(|line| *line != "Recommends:").skip(1);
        let recommended: Vec<&str> =
            lines.map_while(|line| line.strip_prefix(' ')?.split([' ', ',']).next()).collect();
        assert_eq!(recommended.len(), NODE.len() - 1);
        assert!(recommended.iter().all(|package| NODE.contains(package)), "{recommended:?}");
    }

    #[tokio::test]
    async fn apt_keeps_changed_configuration_files_without_a_question() {
        let folder = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/bin/echo", folder.path().join("apt-get")).unwrap();
        let path = format!("PATH={}:/usr/bin:/bin", folder.path().display());
        let install = pvc_process::Cmd::new("env").arg(path).args(APT_GET).args(["install", "frr"]);
        let output = install.run(Duration::from_secs(60)).await.unwrap();
        let arguments = String::from_utf8_lossy(&output.stderr);
        assert!(arguments.ends_with("-o Dpkg::Options::=--force-confold install frr\n"), "{arguments}");
    }

    #[test]
    fn a_package_is_chosen_by_its_whole_name_and_the_architecture() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["pvc_1_amd64", "pvc_1_arm64", "pvcd_1_amd64", "pvcd_2_amd64", "pvc-web_1_all"] {
            File::create(folder.path().join(format!("{name}.deb"))).unwrap();
        }
        let file = |package| file_of(folder.path(), package, "amd64").map_err(|failure| failure.detail);
        assert!(file("pvc").unwrap().ends_with("pvc_1_amd64.deb"));
        assert!(file("pvc-web").unwrap().ends_with("pvc-web_1_all.deb"));
        assert!(file("pvcd").unwrap_err().contains("several versions"));
        assert!(file("pvc-api").unwrap_err().contains("no package pvc-api for amd64"));
    }
}
