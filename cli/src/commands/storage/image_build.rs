//! `pvc image build`: makes Debian's image from packages, or lets the cluster build one by a script.

use pvc_proto::v1::{BuildImageRequest, Import};
use tokio::signal::unix::{SignalKind, signal};

use super::image;
use crate::args::Wait;
use crate::args::image::Build;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::follow::succeeded;
use crate::input;
use crate::spec;
use crate::upload::Source;

const BUILDER: &str = "pvc-bootstrap";
const RELEASES: [(&str, &str); 2] = [("debian-12", "bookworm"), ("debian-13", "trixie")];

pub async fn run(cx: &mut Context<'_>, build: Build) -> Result<(), Failure> {
    let (Some(from), Some(script)) = (&build.from, &build.script) else {
        return debian(cx, &build).await;
    };
    let request = BuildImageRequest {
        name: build.name.clone(),
        base_image: from.clone(),
        script: input::read(cx, script)?.text,
        pool: build.pool.unwrap_or_default(),
        size_bytes: build.size.unwrap_or_default(),
        vcpus: build.vcpus,
        memory_mib: build.memory,
        nics: build.nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<_, _>>()?,
        keep_failed_vm: build.keep,
        request_id: request_id(),
    };
    let task = cx.call(request).await?;
    succeeded(cx, task).await?;
    let image = image::get(cx, &build.name).await?;
    cx.done(&image, &build.name, format!("image {} built from {from}", build.name))
}

/// Lets `pvc-bootstrap` make Debian's image from packages, and uploads it.
async fn debian(cx: &mut Context<'_>, build: &Build) -> Result<(), Failure> {
    let subject = format!("image/{}", build.name);
    let Some((_, release)) = RELEASES.iter().find(|(name, _)| build.name.starts_with(name)) else {
        let failure = Failure::usage(
            subject,
            "only images whose names begin with debian-12 or debian-13 are made from packages",
        );
        return Err(failure.help("--from IMAGE --script FILE makes one by a script"));
    };
    image::require_free(cx, &build.name, "choose another name, such as debian-13-new").await?;
    let file = from_packages(&subject, &["vm-image", "--release", release])?;
    let spec = image::spec_of(build.pool.clone().unwrap_or_default(), Import::default());
    image::add_file(cx, &build.name, &file, spec, Wait { wait: true, no_wait: false }).await
}

/// Lets `pvc-bootstrap` make an image. The file is gone when the result is dropped.
pub(in crate::commands) fn from_packages(subject: &str, command: &[&str]) -> Result<Source, Failure> {
    let failed = |detail: String| Failure::new(Exit::Other, subject, detail);
    // /tmp may be in memory.
    let folder = tempfile::tempdir_in("/var/tmp").map_err(|error| failed(error.to_string()))?;
    let file = folder.path().join("debian.img");
    // Ctrl-C ends the builder, which cleans up. This program stays until then, and deletes the folder.
    let _interrupts = signal(SignalKind::interrupt()).map_err(|error| failed(error.to_string()))?;
    let beside =
        std::env::current_exe().ok().map(|own| own.with_file_name(BUILDER)).filter(|path| path.exists());
    #[expect(clippy::disallowed_methods, reason = "it shows its progress on the user's terminal")]
    let mut builder = std::process::Command::new(beside.unwrap_or_else(|| BUILDER.into()));
    let built = builder.args(command).arg(&file).stdout(std::io::stderr()).status();
    let built = built
        .map_err(|error| failed(format!("{BUILDER}: {error}")).help("run this on a host of the cluster"))?;
    if !built.success() {
        return Err(failed("it could not be built".to_owned()));
    }
    Source::open(&file)
}
