//! What makes an image the system of the API VMs: this host's `pvc-api` and web interface, and their services. Addresses and
//! keys are not in it. Each VM gets them on a second disk.

use std::path::{Path, PathBuf};

use pvc_process::Cmd;

use super::{HOUR, ImageError, PATH, inside};
use crate::durable_file;

const UNITS: [(&str, &str); 4] = [
    ("pvc-api.service", include_str!("../../../debian/pvc-api.service")),
    ("pvc-api-settings.service", include_str!("files/api/pvc-api-settings.service")),
    ("pvc-api-ready.service", include_str!("files/api/pvc-api-ready.service")),
    ("pvc-api-clock.service", include_str!("files/api/pvc-api-clock.service")),
];
/// The VMs reach no servers for these.
const UNUSED: [&str; 3] = ["systemd-resolved.service", "systemd-timesyncd.service", "apt-daily.timer"];
const USER: &str = include_str!("../../../debian/pvc-api.sysusers");

/// The files of this host that go into the image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiFiles {
    program: PathBuf,
    webui: PathBuf,
}

impl ApiFiles {
    /// `pvc-api` is beside this program in a build directory. Its package has it in another place.
    pub fn find(webui: PathBuf) -> Result<Self, ImageError> {
        let beside = std::env::current_exe().unwrap_or_default().with_file_name("pvc-api");
        let program = if beside.exists() { beside } else { "/usr/bin/pvc-api".into() };
        if let Some(missing) = [&program, &webui.join("index.html")].into_iter().find(|file| !file.exists()) {
            let missing = missing.display();
            return Err(ImageError::Lacks(format!(
                "there is no {missing}: install the packages pvc-api and pvc-web"
            )));
        }
        Ok(ApiFiles { program, webui })
    }

    pub(super) async fn install(&self, root: &Path) -> Result<(), ImageError> {
        durable_file::make_directory(&root.join("usr/share/pvc"), 0o755)?;
        for (from, to) in [(&self.program, "usr/bin/pvc-api"), (&self.webui, "usr/share/pvc/webui")] {
            let copy =
                Cmd::new("cp").args(["--recursive", "--dereference", "--"]).arg(from).arg(root.join(to));
            copy.env("PATH", PATH).run(HOUR).await?;
            inside(root, "chmod").args(["-R", "a+rX", &format!("/{to}")]).run(HOUR).await?;
        }
        durable_file::write(&root.join("usr/lib/sysusers.d/pvc-api.conf"), USER.as_bytes(), 0o644)?;
        inside(root, "systemd-sysusers").run(HOUR).await?;
        for (name, text) in UNITS {
            durable_file::write(&root.join("etc/systemd/system").join(name), text.as_bytes(), 0o644)?;
        }
        let enable = inside(root, "systemctl").args(["--quiet", "enable", "systemd-networkd.service"]);
        enable.args(UNITS.map(|(name, _)| name)).run(HOUR).await?;
        inside(root, "systemctl").args(["--quiet", "mask"]).args(UNUSED).run(HOUR).await?;
        Ok(())
    }
}
