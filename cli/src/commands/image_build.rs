//! `pvc image build`: makes Debian's image from packages, or runs a script in a VM and makes an image of that VM's disk.
//!
//! The script runs nowhere else. So it needs no trust: it reaches neither the hosts nor this computer.

use std::collections::VecDeque;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pvc_proto::v1::{
    CloudInit, CreateVmRequest, CreateVolumeRequest, DeleteVmRequest, Disk, GetVolumeRequest, Import, Nic,
    RestartPolicy, ShutdownVmRequest, StartVmRequest, StopVmRequest, VmSpec, VolumeSpec,
};
use tokio::signal::unix::{SignalKind, signal};

use super::image;
use crate::args::Wait;
use crate::args::image::Build;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::follow::succeeded;
use crate::input;
use crate::ready;
use crate::spec;
use crate::upload::Source;

const BUILDER: &str = "pvc-bootstrap";
const RELEASES: [(&str, &str); 2] = [("debian-12", "bookworm"), ("debian-13", "trixie")];
const PATIENCE: Duration = Duration::from_secs(4 * 3600);
/// What the VM writes on its serial console at the end, before the exit code of the script.
const END: &str = "pvc image build: the script has ended with ";
/// cloud-init writes much. The user sees the last lines if the script has failed.
const LINES_SHOWN: usize = 20;
const SCRIPT_BYTES_MAX: usize = 48 << 10;

/// After the script, the system forgets what must differ between VMs. It stays on until its log has been read. The login
/// prompt hangs the console up when it starts: so the console is opened for each line, and the end is said twice.
const RUN: &str = r#"#cloud-config
write_files:
- path: /var/lib/pvc-build/script
  permissions: '0700'
  encoding: b64
  content: SCRIPT
- path: /var/lib/pvc-build/run
  permissions: '0700'
  content: |
    #!/bin/sh
    /var/lib/pvc-build/script </dev/null
    code=$?
    rm -rf /var/lib/pvc-build
    cloud-init clean --logs
    rm -f /etc/ssh/ssh_host_*
    : >/etc/machine-id
    sync
    echo
    echo "ENDcode $code"
    sleep 3
    echo "ENDcode $code"
runcmd:
- |
  /var/lib/pvc-build/run 2>&1 | while IFS= read -r line; do printf '%s\n' "$line" >/dev/ttyS0; done
"#;

fn user_data(script: &str) -> String {
    // The script comes last, because base64 may contain the other word.
    RUN.replace("END", END).replace("SCRIPT", &STANDARD.encode(script))
}

pub async fn run(cx: &mut Context<'_>, build: Build) -> Result<(), Failure> {
    let (Some(from), Some(script)) = (&build.from, &build.script) else {
        return debian(cx, &build).await;
    };
    let given = input::read(cx, script)?;
    if !given.text.starts_with("#!") || given.text.len() > SCRIPT_BYTES_MAX {
        let detail = format!("a script begins with #! and has at most {} KiB", SCRIPT_BYTES_MAX >> 10);
        return Err(Failure::usage(given.origin, detail).rule("must-be-script"));
    }
    let vm = format!("build-{}", build.name);
    let root = spec::guest::root_volume(&vm);
    let request = CreateVmRequest {
        name: vm.clone(),
        spec: Some(spec_of(&build, &root, &given.text)?),
        request_id: request_id(),
        ..CreateVmRequest::default()
    };
    cx.call(request).await?;
    let built = build_in(cx, &vm, &root, &build).await;
    if built.is_ok() || !build.keep {
        let removed = remove(cx, &vm).await;
        built.and(removed)?;
        let image = cx.call(GetVolumeRequest { name: build.name.clone(), consistency: 0 }).await?;
        return cx.done(&image, &build.name, format!("image {} made from {from}", build.name));
    }
    built.map_err(|failure| failure.help(format!("the VM stays: pvc vm console {vm}; pvc vm remove {vm}")))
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
pub(super) fn from_packages(subject: &str, command: &[&str]) -> Result<Source, Failure> {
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

fn spec_of(build: &Build, root: &str, script: &str) -> Result<VmSpec, Failure> {
    let disk = Disk {
        volume: root.to_owned(),
        image: build.from.clone().unwrap_or_default(),
        pool: build.pool.clone().unwrap_or_default(),
        create_bytes: build.size.unwrap_or_default(),
        ..Disk::default()
    };
    Ok(VmSpec {
        vcpus: build.vcpus,
        memory_mib: build.memory,
        disks: vec![disk],
        nics: build.nics.iter().map(|nic| spec::nic::nic(nic)).collect::<Result<Vec<Nic>, _>>()?,
        cloud_init: Some(CloudInit { user_data: user_data(script), ..CloudInit::default() }),
        restart: Some(RestartPolicy { max_restarts: Some(0) }),
        recover: Some(false),
        ..VmSpec::default()
    })
}

async fn build_in(cx: &mut Context<'_>, vm: &str, root: &str, build: &Build) -> Result<(), Failure> {
    let start = StartVmRequest { name: vm.to_owned(), node: String::new(), request_id: request_id() };
    let task = cx.call(start).await?;
    succeeded(cx, task).await?;
    if !cx.global.quiet {
        cx.io.note(format!("vm/{vm} runs the script; see it with: pvc vm log {vm} -f"));
    }
    let mut last = VecDeque::new();
    let ended = |line: &str| {
        let code = line.split_once(END).and_then(|(_, rest)| rest.strip_prefix("code "));
        let code = code.or(ready::says_end(line).then_some("that is unknown"));
        if code.is_none() {
            last.push_back(line.trim_end().to_owned());
            last.drain(..last.len().saturating_sub(LINES_SHOWN));
        }
        code.map(|code| code.trim().to_owned())
    };
    let code = ready::line(cx, vm, PATIENCE, "the script has ended", ended).await?;
    if code != "0" {
        let lines: Vec<String> = last.into();
        let detail = format!("the script has ended with code {code}. Its last lines:\n{}", lines.join("\n"));
        return Err(Failure::new(Exit::TaskFailed, format!("vm/{vm}"), detail).rule("script-succeeds"));
    }
    let off = ShutdownVmRequest { name: vm.to_owned(), grace_seconds: 120, request_id: request_id() };
    let task = cx.call(off).await?;
    succeeded(cx, task).await?;
    let pool = image::get(cx, root).await?.spec.unwrap_or_default().pool;
    let spec = VolumeSpec { pool, clone_of: root.to_owned(), image: true, ..VolumeSpec::default() };
    let request =
        CreateVolumeRequest { name: build.name.clone(), spec: Some(spec), request_id: request_id() };
    let task = cx.call(request).await?;
    succeeded(cx, task).await
}

async fn remove(cx: &mut Context<'_>, vm: &str) -> Result<(), Failure> {
    match cx.call(StopVmRequest { name: vm.to_owned(), request_id: request_id() }).await {
        Ok(task) => succeeded(cx, task).await?,
        Err(failure) if failure.rule == "vm-must-run" => {}
        Err(failure) => return Err(failure),
    }
    let request = DeleteVmRequest {
        name: vm.to_owned(),
        delete_volumes: true,
        request_id: request_id(),
        ..DeleteVmRequest::default()
    };
    let task = cx.call(request).await?;
    succeeded(cx, task).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_stay_as_they_are() {
        let script = "#!/bin/sh\n##hCC SCRIPT\n";
        assert!(STANDARD.encode(script).contains("END"));
        let made = user_data(script);
        let line = made.lines().find_map(|line| line.trim().strip_prefix("content: ")).expect("the script");
        assert_eq!(STANDARD.decode(line).expect("base64"), script.as_bytes());
        assert!(made.contains(&format!("echo \"{END}code $code\"")), "{made}");
    }
}
