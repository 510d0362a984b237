//! `pvc-bootstrap image`: builds the system disk of new hosts from Debian's packages, and the files with which a server
//! boots from the network to install it.
//!
//! ```text
//! order ─▶ packages (mmdebstrap) ─▶ PVC's settings in them ─▶ boot files ─▶ disk ─▶ replaces the older image
//! ```
//! Everything is made in a folder beside the result. Programs run in namespaces of their own, so that neither a process nor
//! a mount stays when the command is interrupted. What must never happen here: a secret in the image. Every machine in the
//! cluster network can read it while the enrollment is open.

mod api;
mod boot;
mod contents;
mod disk;
mod mounts;
mod order;
mod packages;
mod sources;

use std::io;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use pvc_host::new_host_image::{BOOT_FOLDER, DISK_FILE, ImageFacts};
use pvc_process::{Cmd, CmdError};
use tokio::time::Instant;

use crate::durable_file::FileError;
pub use api::ApiFiles;
pub use order::{Order, Release, Request, System};
use pvc_host::workshop::{Workshop, WorkshopError};

const HOUR: Duration = Duration::from_secs(3600);
/// For the packages, the folder that they are installed into, and the disk that is made of it.
const SPACE_NEEDED_MIB: u64 = 5 << 10;
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// Something that the user can change. The text says how.
    #[error("{0}")]
    Lacks(String),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Workshop(#[from] WorkshopError),
    #[error(transparent)]
    Tool(#[from] CmdError),
    #[error("could not {what}")]
    Disk { what: &'static str, source: io::Error },
    #[error("could not install the packages:\n{tail}")]
    Packages { tail: String, source: CmdError },
}

/// Builds the image, and replaces an older one with it.
pub async fn build(order: &Order, tell: &mut dyn FnMut(&str)) -> Result<(), ImageError> {
    let began = Instant::now();
    let workshop = Workshop::open(&order.out, SPACE_NEEDED_MIB)?;
    let root = workshop.path("root");
    tell(&format!("installing Debian {} with {} (this takes some minutes)", order.release, order.kernel));
    packages::install(order, &workshop, &root).await?;
    let pvcd = packages::version_of(&root, "pvcd").await?;

    tell("setting the system up");
    let filesystem = uuid::Uuid::new_v4();
    let kernel = boot::kernel(&root)?;
    contents::write(order, &root, &kernel, &filesystem)?;
    contents::choose_services(order, &root).await?;

    tell("making the files to boot from the network");
    boot::make(&root, &kernel, &workshop.path(BOOT_FOLDER)).await?;

    tell("making the disk");
    let core = boot::bios_core(&root, &filesystem).await?;
    let places = disk::make(&workshop.path(DISK_FILE), &root, &filesystem, &core, disk::HOST_BYTES).await?;
    let facts = ImageFacts {
        release: order.release.name().to_owned(),
        pvcd,
        created: Timestamp::now().to_string(),
        disk_bytes: disk::HOST_BYTES,
        seed_offset: places.seed_offset,
        seed_bytes: places.seed_bytes,
        recipe: Some(order.recipe()),
    };
    let text = toml::to_string(&facts).expect("plain values can be written as TOML");
    workshop.publish(&text)?;
    let (out, seconds) = (order.out.display(), began.elapsed().as_secs());
    tell(&format!("the image with pvcd {} is in {out}, after {seconds} s", facts.pvcd));
    Ok(())
}

/// Builds an image for VMs, and replaces an older file with it.
pub async fn build_for_vms(order: &Order, file: &Path, tell: &mut dyn FnMut(&str)) -> Result<(), ImageError> {
    let began = Instant::now();
    let workshop = Workshop::open(&order.out, SPACE_NEEDED_MIB)?;
    let root = workshop.path("root");
    tell(&format!("installing Debian {} with {} (this takes some minutes)", order.release, order.kernel));
    packages::install(order, &workshop, &root).await?;
    tell("making the disk");
    let filesystem = uuid::Uuid::new_v4();
    let kernel = boot::kernel(&root)?;
    contents::write(order, &root, &kernel, &filesystem)?;
    contents::choose_services(order, &root).await?;
    let core = boot::bios_core(&root, &filesystem).await?;
    let disk = workshop.path(DISK_FILE);
    disk::make(&disk, &root, &filesystem, &core, disk::VM_BYTES).await?;
    std::fs::rename(&disk, file).map_err(|source| FileError::new("replace", file, source))?;
    tell(&format!("the image is complete, after {} s", began.elapsed().as_secs()));
    Ok(())
}

/// A program that sees `root` as its file system. When it ends, or is killed, all that it has started and mounted ends too.
fn inside(root: &Path, program: &str) -> Cmd {
    let apart = ["--mount", "--pid", "--fork", "--kill-child", "--mount-proc=/proc", "--root"];
    Cmd::new("unshare").args(apart).arg(root).arg(program).env("PATH", PATH)
}
