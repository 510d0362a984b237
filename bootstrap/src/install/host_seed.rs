//! The seed for the new host's operating system: its name, its network, and how it joins the cluster.

use std::ops::Range;

use pvc_identity::{KeyPair, Secret};
use pvc_seed::{MetaData, NetworkConfig, Nic, Seed, SeedError, cloud_config, yaml};
use serde::Serialize;

use super::boot::Boot;
use super::order::Future;
use crate::daemon_config::Role;
use crate::system_disk::{SECTOR, fat_volume, length};
use crate::wizard::answers::Answers;

/// The unit in the image that runs `pvc-bootstrap join` with these answers.
const JOIN: [&str; 4] = ["systemctl", "start", "--no-block", "pvc-join.service"];

/// What cloud-init does when the host starts for the first time.
#[derive(Serialize)]
struct FirstStart {
    write_files: Vec<NewFile>,
    runcmd: Vec<[&'static str; 4]>,
}

#[derive(Serialize)]
struct NewFile {
    path: &'static str,
    permissions: &'static str,
    content: String,
}

#[derive(Debug, thiserror::Error)]
pub enum HostSeedError {
    #[error("the answers for joining can't be written as TOML")]
    Answers(#[from] toml::ser::Error),
    #[error(transparent)]
    Seed(#[from] SeedError),
    #[error("the seed's file system can't be made")]
    Fat(#[from] std::io::Error),
}

/// What a host needs to join.
pub struct Joining<'a> {
    pub key: &'a KeyPair,
    pub token: Secret,
    pub coordinators: Vec<String>,
    /// The name that Debian gives the NIC from which it has booted. Layouts use it.
    pub device: String,
}

/// The content of the seed partition, on a disk with sectors of this size.
pub fn image(
    boot: &Boot,
    future: &Future,
    joining: &Joining<'_>,
    partition: &Range<u64>,
    sector: u64,
) -> Result<Vec<u8>, HostSeedError> {
    let answers = Answers {
        node: Some(future.node.to_string()),
        address: Some(future.address.addr()),
        coordinator: joining.coordinators.clone(),
        token: Some(joining.token.expose().to_owned()),
        role: Some(Role::Hypervisor),
        ..Answers::default()
    };
    let private = |path, content| NewFile { path, permissions: "0600", content };
    let first_start = FirstStart {
        write_files: vec![
            private("/etc/pvc/join.key", joining.key.pem().expose().to_owned()),
            private("/etc/pvc/join-answers.toml", toml::to_string(&answers)?),
        ],
        runcmd: vec![JOIN],
    };
    let nic = Nic {
        addresses: vec![future.address],
        routers: boot.router.into_iter().collect(),
        name_servers: boot.dns.clone(),
        ..Nic::new(boot.mac, joining.device.clone())
    };
    // Each installation has its own key, so cloud-init never takes it for an earlier one.
    let instance = format!("pvc-{}", &joining.key.hash()[..16]);
    let seed = Seed {
        meta_data: yaml(&MetaData::new(&instance, future.node.as_str()))?,
        user_data: cloud_config(&first_start)?,
        network_config: Some(yaml(&NetworkConfig::new(&[nic]))?),
        vendor_data: None,
    };
    // Linux mounts no ISO 9660 from sectors of 4 KiB.
    if sector != SECTOR {
        return Ok(fat_volume("CIDATA", partition, sector, &seed.files())?);
    }
    let mut image = seed.image(length(partition))?;
    // Nothing that was in the partition may remain.
    image.resize(length(partition) as usize, 0);
    Ok(image)
}
