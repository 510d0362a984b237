//! `ImageService`: the VM in which a script builds an image.
//!
//! The script runs nowhere else. So it needs no trust: it reaches neither the hosts nor the client.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pvc_model::command::BUILD_END;
use pvc_model::{Command, World};
use pvc_proto::convert::{FieldPath, vm_spec};
use pvc_proto::v1;
use pvc_proto::v1::image_service_server::ImageService;
use tonic::{Request, Status};

use super::create::{MEMORY_MIB_DEFAULT, VCPUS_DEFAULT};
use super::numbered;
use crate::services::objects::Reply;
use crate::services::shared::{Shared, name, refuse};

const SCRIPT_BYTES_MAX: usize = 48 << 10;

/// After the script, the system forgets what must differ between VMs. It stays on until its log has been read. The login
/// prompt hangs the console up when it starts: so the console is opened for each line, and the end is written twice.
const RUN: &str = r#"#cloud-config
final_message: "ENDunknown"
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
    echo "END$code"
    sleep 3
    echo "END$code"
runcmd:
- |
  /var/lib/pvc-build/run 2>&1 | while IFS= read -r line; do printf '%s\n' "$line" >/dev/ttyS0; done
"#;

fn user_data(script: &str) -> String {
    // The script comes last, because base64 may contain the other word.
    RUN.replace("END", BUILD_END).replace("SCRIPT", &STANDARD.encode(script))
}

pub struct Images(pub Shared);

#[tonic::async_trait]
impl ImageService for Images {
    async fn build_image(&self, request: Request<v1::BuildImageRequest>) -> Reply<v1::Task> {
        self.0.start(request, |request| command(&self.0.core.world(), request)).await
    }
}

fn command(world: &World, mut request: v1::BuildImageRequest) -> Result<Command, Status> {
    let base = name("image", "base_image", &request.base_image)?;
    let name = name("image", "name", &request.name)?;
    let subject = format!("image/{name}");
    let at = FieldPath::new(&subject);
    let script = request.script.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    if !script.starts_with("#!") || script.len() > SCRIPT_BYTES_MAX {
        let detail = format!("must begin with #! and have at most {} KiB", SCRIPT_BYTES_MAX >> 10);
        return Err(refuse(at.field("script").refuse("must-be-script", detail)));
    }
    numbered(world, request.nics.iter_mut().map(|nic| &mut nic.network)).map_err(refuse)?;
    let disk = v1::Disk {
        volume: name.to_string(),
        image: base.to_string(),
        pool: request.pool,
        create_bytes: request.size_bytes,
        ..v1::Disk::default()
    };
    let spec = v1::VmSpec {
        vcpus: if request.vcpus == 0 { VCPUS_DEFAULT } else { request.vcpus },
        memory_mib: if request.memory_mib == 0 { MEMORY_MIB_DEFAULT } else { request.memory_mib },
        disks: vec![disk],
        nics: request.nics,
        cloud_init: Some(v1::CloudInit { user_data: user_data(&script), ..v1::CloudInit::default() }),
        restart: Some(v1::RestartPolicy { max_restarts: Some(0) }),
        recover: Some(false),
        ..v1::VmSpec::default()
    };
    Ok(Command::BuildImage { spec: vm_spec(&at, &spec).map_err(refuse)?, name, keep: request.keep_failed_vm })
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
        assert!(made.contains(&format!("echo \"{BUILD_END}$code\"")), "{made}");
    }
}
