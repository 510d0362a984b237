//! `pvc-bootstrap image`, `vm-image` and `api-image`: build system images for new hosts and for VMs.

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use crate::image::{self, ApiFiles, Order, Release, Request, System};
use crate::wizard::tell;

const VM_KERNEL: &str = "linux-image-cloud-amd64";

#[derive(Debug, Args)]
#[command(
    after_help = "Run this on a coordinator, and again when PVC or Debian has a new release: the new image replaces \
    the old one. Servers get it when they boot from the cluster network while the enrollment is open."
)]
pub struct ImageArgs {
    /// Debian release of new hosts [default: the release of this host]
    #[arg(long, value_enum)]
    release: Option<Release>,
    /// Folder with the packages pvcd and pvc [default: install them from the sources of apt]
    #[arg(long, value_name = "DIR")]
    packages: Option<PathBuf>,
    /// Kernel package. Firmware is added if the sources of apt have it
    #[arg(long, value_name = "PACKAGE", default_value = "linux-image-amd64")]
    kernel: String,
    /// Public SSH keys that can log in as root. Can be repeated [default: those of root on this host]
    #[arg(long, value_name = "FILE")]
    ssh_key: Vec<PathBuf>,
    /// Answer file for `pvc-bootstrap join` that is the same on all new hosts: devices, storage, virtualization type
    #[arg(long, value_name = "FILE")]
    answers: Option<PathBuf>,
    /// Use the options of the present image, with the packages that apt has now
    #[arg(long, conflicts_with_all = ["release", "packages", "kernel", "ssh_key", "answers"])]
    again: bool,
    /// Folder for the image and the files to boot from the network
    #[arg(long, value_name = "DIR", default_value = "/var/lib/pvc/new-hosts")]
    out: PathBuf,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The image has cloud-init and the guest agent. Add it to a cluster with `pvc image add`. VMs get it with \
    `pvc vm create --image`."
)]
pub struct VmImageArgs {
    /// File for the image, such as debian-13.img
    file: PathBuf,
    /// Debian release [default: the release of this host]
    #[arg(long, value_enum)]
    release: Option<Release>,
    /// Kernel package
    #[arg(long, value_name = "PACKAGE", default_value = VM_KERNEL)]
    kernel: String,
}

impl VmImageArgs {
    /// Builds the image.
    pub async fn run(self) -> anyhow::Result<()> {
        build_file(&self.file, System::Vm, self.release, self.kernel).await
    }
}

#[derive(Debug, Args)]
#[command(
    after_help = "`pvc api deploy` runs this automatically. The image has this host's Debian release and its pvc-api."
)]
pub struct ApiImageArgs {
    /// File for the image
    file: PathBuf,
    /// Folder with the web interface
    #[arg(long, env = "PVC_API_WEBUI", value_name = "DIR", default_value = "/usr/share/pvc/webui")]
    webui: PathBuf,
}

impl ApiImageArgs {
    /// Builds the image.
    pub async fn run(self) -> anyhow::Result<()> {
        build_file(&self.file, System::Api(ApiFiles::find(self.webui)?), None, VM_KERNEL.to_owned()).await
    }
}

async fn build_file(
    file: &Path,
    system: System,
    release: Option<Release>,
    kernel: String,
) -> anyhow::Result<()> {
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    // The image is made beside the file, so that it can be moved there in one step.
    let folder = folder.unwrap_or(Path::new(".")).join(".pvc-image");
    let order = Order::for_vms(system, release, kernel, folder.clone())?;
    let mut say = tell;
    let built = until_interrupted(image::build_for_vms(&order, file, &mut say)).await;
    // What is left there is only the lock.
    drop(std::fs::remove_dir_all(folder));
    built
}

/// Dropping the work ends all programs, and removes what is not complete.
async fn until_interrupted(work: impl Future<Output = Result<(), image::ImageError>>) -> anyhow::Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        built = work => Ok(built?),
        _ = tokio::signal::ctrl_c() => bail!("interrupted; an older image is unchanged"),
        _ = terminated.recv() => bail!("interrupted; an older image is unchanged"),
    }
}

impl ImageArgs {
    /// Builds the image.
    pub async fn run(self) -> anyhow::Result<()> {
        let request = Request {
            release: self.release,
            packages: self.packages,
            kernel: self.kernel,
            ssh_keys: self.ssh_key,
            answers: self.answers,
            out: self.out,
        };
        let order = if self.again { Order::again(request.out) } else { Order::of(request) }?;
        if !order.has_ssh_keys() {
            tell("warning: no SSH key was found, so nobody can log in on new hosts: --ssh-key FILE adds one");
        }
        for folder in order.shared_folders() {
            tell(&format!("new hosts mount {folder} by NFS, as this host does"));
        }
        let mut say = tell;
        until_interrupted(image::build(&order, &mut say)).await
    }
}
