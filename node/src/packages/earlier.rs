//! Keeps the installed packages before an upgrade replaces them. They are packed from their installed files, because no
//! repository may have them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_model::upgrade::Versions;
use pvc_process::Cmd;

use super::Places;
use super::apt::{AptError, run};

const TIMEOUT: Duration = Duration::from_secs(600);
/// Fields of dpkg's database that no package has.
const STATE_FIELDS: [&str; 3] = ["Status:", "Config-Version:", "Conffiles:"];

fn directory(places: &Places) -> PathBuf {
    places.state.join("earlier")
}

fn file_name(package: &str, version: &str) -> String {
    format!("{package}_{}.deb", version.replace(':', "%3a"))
}

pub fn find(places: &Places, package: &str, version: &str) -> Option<PathBuf> {
    Some(directory(places).join(file_name(package, version))).filter(|file| file.exists())
}

/// Replaces what was kept of these packages before.
pub async fn keep(places: &Places, installed: &Versions) -> Result<(), AptError> {
    let work = places.state.join("repack");
    for (package, version) in installed {
        drop(fs::remove_dir_all(&work));
        let kept = keep_one(places, package, version, &work).await;
        drop(fs::remove_dir_all(&work));
        kept.map_err(|error| {
            AptError::Failed(format!(
                "nothing was installed, because {package} {version} could not be kept: {error}"
            ))
        })?;
    }
    Ok(())
}

async fn keep_one(places: &Places, package: &str, version: &str, work: &Path) -> Result<(), AptError> {
    let failed = |error: std::io::Error| AptError::Failed(error.to_string());
    let query = async |what: &str| {
        let output = run(places, places.tool("dpkg-query").args([what, package]), TIMEOUT).await?;
        Ok::<_, AptError>(output.stdout_text().into_owned())
    };
    let (content, packed) = (work.join("content"), work.join("package.deb"));
    let control = content.join("DEBIAN");
    fs::create_dir_all(&control).map_err(failed)?;
    fs::write(control.join("control"), control_file(&query("--status").await?)).map_err(failed)?;
    for path in query("--control-path").await?.lines().map(Path::new) {
        fs::copy(path, control.join(path.extension().unwrap_or_default())).map_err(failed)?;
    }
    for path in query("--listfiles").await?.lines().filter_map(|line| line.strip_prefix('/')) {
        let (from, to) = (places.path(path), content.join(path));
        // /lib is a directory in the package, and a link on the host. dpkg may have left out manuals.
        if from.is_dir() {
            fs::create_dir_all(&to).map_err(failed)?;
        } else if let Ok(target) = fs::read_link(&from) {
            std::os::unix::fs::symlink(target, &to).map_err(failed)?;
        } else if from.exists() {
            fs::copy(&from, &to).map_err(failed)?;
        }
    }
    let build =
        Cmd::new("dpkg-deb").args(["--build", "-Znone", "--root-owner-group"]).args([&content, &packed]);
    run(places, build, TIMEOUT).await?;
    fs::File::open(&packed).and_then(|file| file.sync_all()).map_err(failed)?;
    let directory = directory(places);
    fs::create_dir_all(&directory).map_err(failed)?;
    for old in fs::read_dir(&directory).map_err(failed)?.flatten() {
        if old.file_name().to_string_lossy().starts_with(&format!("{package}_")) {
            fs::remove_file(old.path()).map_err(failed)?;
        }
    }
    fs::rename(&packed, directory.join(file_name(package, version))).map_err(failed)?;
    fs::File::open(&directory).and_then(|directory| directory.sync_all()).map_err(failed)
}

fn control_file(status: &str) -> String {
    let mut is_state = false;
    let wanted = |line: &&str| {
        if !line.starts_with(' ') {
            is_state = STATE_FIELDS.iter().any(|field| line.starts_with(field));
        }
        !is_state
    };
    status.split_inclusive('\n').filter(wanted).collect()
}
