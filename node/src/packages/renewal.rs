//! Builds the image for new hosts and the API VMs again, with the commands that an administrator would use.

use std::time::Duration;

use pvc_host::new_host_image::{FOLDER, ImageFacts};
use pvc_model::upgrade::Builds;

use super::Places;
use super::apt::AptError;

const BUILD_TIMEOUT: Duration = Duration::from_secs(1800);

pub(super) fn can_build(places: &Places) -> Builds {
    let has = |path: &str| places.path(path).exists();
    let image = ImageFacts::read(&places.state.with_file_name(FOLDER)).ok().flatten();
    let builds = has("usr/bin/mmdebstrap");
    Builds {
        api_vms: builds && has("usr/share/pvc/webui/index.html") && has("etc/pvc/connections.toml"),
        host_image: builds && image.is_some_and(|image| image.recipe.is_some()),
    }
}

/// One that fails does not keep the other from being built.
pub(super) async fn renew(places: &Places, what: Builds) -> Result<(), AptError> {
    let image = places
        .tool("pvc-bootstrap")
        .args(["image", "--again", "--out"])
        .arg(places.state.with_file_name(FOLDER));
    let api = places.tool("pvc").args(["--quiet", "api", "deploy"]);
    let mut failures = Vec::new();
    for (is_wanted, name, command) in
        [(what.api_vms, "the API VMs", api), (what.host_image, "the image for new hosts", image)]
    {
        if is_wanted && let Err(error) = places.runner.run(command, BUILD_TIMEOUT).await {
            failures.push(format!("{name}: {error}"));
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(AptError::Failed(failures.join("; "))) }
}
