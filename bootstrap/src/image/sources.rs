//! The sources of apt on this host that the image needs: Debian's, and that of PVC's packages. New hosts get the same.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pvc_process::Cmd;

use super::Workshop;
use super::contents::without_logins;
use super::{ImageError, Order, Release, System};
use crate::durable_file::{self, FileError};
use crate::tool;

const TARGETS: &str = "$(ORIGIN)\t$(REPO_URI)\t$(SOURCESENTRY)";
/// Settings of apt without which it may not reach its sources.
const PROXIES: [&str; 3] =
    ["Acquire::http::Proxy", "Acquire::https::Proxy", "Acquire::http::Proxy-Auto-Detect"];
const LIMIT: std::time::Duration = std::time::Duration::from_secs(60);

/// Copies of the files with these sources, for the release of the image.
pub(super) async fn copy(order: &Order, workshop: &Workshop) -> Result<Vec<PathBuf>, ImageError> {
    let list = Cmd::new("apt-get").args(["indextargets", "--format", TARGETS, "Created-By: Packages"]);
    let targets = tool::text_of(list, LIMIT).await?;
    let from_apt = order.system == System::Host && order.packages.is_empty();
    let package = if from_apt { Some(uri_of("pvcd").await?) } else { None };
    let folder = workshop.path("sources");
    durable_file::make_directory(&folder, 0o755)?;
    let mut copies = Vec::new();
    for file in files(&targets, package.as_deref())? {
        let text = durable_file::read_text(&file)?;
        let text = match Release::here() {
            Some(here) => for_release(&text, here, order.release),
            None => text,
        };
        let name = file.file_name().unwrap_or_default();
        let copy = folder.join(name);
        durable_file::write(&copy, text.as_bytes(), 0o644)?;
        copies.push(copy);
    }
    Ok(copies)
}

/// Where apt would get this package from.
async fn uri_of(package: &str) -> Result<String, ImageError> {
    let asked = tool::run("apt-get", &["download", "--print-uris", package], LIMIT).await.unwrap_or_default();
    let uri = asked.split('\'').nth(1).map(str::to_owned);
    uri.ok_or_else(|| {
        ImageError::Lacks(format!(
            "apt has no source for the package {package}: use --packages with the directory of PVC's packages, or add \
             their repository to apt's sources"
        ))
    })
}

/// The files that name Debian's sources, and the source of a package with this URI.
fn files(targets: &str, package: Option<&str>) -> Result<BTreeSet<PathBuf>, ImageError> {
    let mut found = BTreeSet::new();
    let mut has_debian = false;
    for target in targets.lines() {
        let mut parts = target.split('\t');
        let (Some(origin), Some(uri), Some(entry)) = (parts.next(), parts.next(), parts.next()) else {
            continue;
        };
        let is_debian = origin == "Debian";
        let has_package = package.is_some_and(|package| package.starts_with(uri));
        // The entry is FILE:NUMBER.
        if let Some((file, _)) = entry.rsplit_once(':')
            && (is_debian || has_package)
        {
            found.insert(PathBuf::from(file));
            has_debian |= is_debian;
        }
    }
    if !has_debian {
        let text = "apt does not know Debian's packages on this host: run `apt-get update`";
        return Err(ImageError::Lacks(text.to_owned()));
    }
    Ok(found)
}

/// The same sources for another release: bookworm-updates becomes trixie-updates.
fn for_release(text: &str, here: Release, wanted: Release) -> String {
    text.replace(here.name(), wanted.name())
}

/// The settings for apt's proxies, as lines of its configuration.
pub(super) async fn proxies() -> Result<Vec<String>, ImageError> {
    let show = Cmd::new("apt-config").args(["dump", "--no-empty", "--format", "%F \"%v\";%n"]).args(PROXIES);
    let shown = tool::text_of(show, LIMIT).await?;
    Ok(shown.lines().map(str::to_owned).collect())
}

/// Copies the keys that these sources are signed with into the image, if no package has brought them.
pub(super) fn copy_keys(sources: &[PathBuf], root: &Path) -> Result<(), ImageError> {
    for source in sources {
        let text = durable_file::read_text(source)?;
        for key in keys(&text) {
            let (there, path) = (root.join(key.trim_start_matches('/')), Path::new(key));
            if there.exists() || !path.is_file() {
                continue;
            }
            if let Some(folder) = there.parent() {
                durable_file::make_directory(folder, 0o755)?;
            }
            fs::copy(path, &there).map_err(|error| FileError::new("copy", path, error))?;
        }
    }
    Ok(())
}

/// Copies the lists of mirrors that these sources name into the image. Debian's cloud images have such sources.
pub(super) fn copy_mirror_lists(sources: &[PathBuf], root: &Path) -> Result<(), ImageError> {
    for source in sources {
        let text = durable_file::read_text(source)?;
        for list in text.split_whitespace().filter_map(|word| word.strip_prefix("mirror+file:")) {
            let list = list.trim_matches('/');
            let Some(mirrors) = durable_file::read_text_if_there(&Path::new("/").join(list))? else {
                continue;
            };
            let there = root.join(list);
            if let Some(folder) = there.parent() {
                durable_file::make_directory(folder, 0o755)?;
            }
            durable_file::write(&there, without_logins(&mirrors).as_bytes(), 0o644)?;
        }
    }
    Ok(())
}

/// The files after `signed-by=` and `Signed-By:`.
fn keys(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_whitespace() || "[],=".contains(c));
    words.filter(|word| word.starts_with('/') && (word.ends_with(".gpg") || word.ends_with(".asc")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGETS: &str = "Debian\thttp://deb.debian.org/debian/\t/etc/apt/sources.list.d/debian.sources:1\n\
        Debian\thttp://deb.debian.org/debian-security/\t/etc/apt/sources.list.d/debian.sources:2\n\
        Docker\thttps://docker.example/\t/etc/apt/sources.list.d/docker.list:1\n\
        PVC\thttp://packages.example/pvc/\t/etc/apt/sources.list.d/pvc.list:1\n";

    #[test]
    fn only_the_sources_that_are_needed_are_taken() {
        let names = |package| {
            let found = files(TARGETS, package).unwrap();
            found
                .iter()
                .map(|file| file.file_name().unwrap().to_str().unwrap().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(names(None), ["debian.sources"]);
        let package = "http://packages.example/pvc/./pvcd_0.1.0_amd64.deb";
        assert_eq!(names(Some(package)), ["debian.sources", "pvc.list"]);
        let error = files("PVC\thttp://x/\t/etc/apt/sources.list:1\n", None).unwrap_err().to_string();
        assert!(error.contains("`apt-get update`"), "{error}");
    }

    #[test]
    fn the_image_gets_the_lists_of_mirrors_without_passwords() {
        let host = tempfile::tempdir().unwrap();
        let list = host.path().join("debian.list");
        fs::write(&list, "https://ann:secret@mirror.example/debian\n").unwrap();
        let source = host.path().join("debian.sources");
        fs::write(&source, format!("# mirror+file:/gone.list\nURIs: mirror+file://{}\n", list.display()))
            .unwrap();
        let root = tempfile::tempdir().unwrap();
        copy_mirror_lists(&[source], root.path()).unwrap();
        let copy = fs::read_to_string(root.path().join(list.strip_prefix("/").unwrap())).unwrap();
        assert_eq!(copy, "https://mirror.example/debian\n");
    }

    #[test]
    fn sources_are_for_the_release_of_the_image() {
        let text = "deb [signed-by=/etc/apt/keyrings/a.asc] http://deb.debian.org/debian bookworm-updates main\n\
                    Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg\n";
        let trixie = for_release(text, Release::Bookworm, Release::Trixie);
        assert!(trixie.contains(" trixie-updates main"), "{trixie}");
        let found: Vec<&str> = keys(text).collect();
        assert_eq!(found, ["/etc/apt/keyrings/a.asc", "/usr/share/keyrings/debian-archive-keyring.gpg"]);
    }
}
