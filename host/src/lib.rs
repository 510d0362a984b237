//! The files that a host needs: the daemon's configuration, and the cluster's certificates where libvirt
//! looks for them. `bootstrap` writes them first. `node` reads them, and renews certificates before they
//! expire.
//!
//! This crate does not know the cluster's state, and only accesses files and disks of this host.

pub mod config_edit;
pub mod daemon_config;
pub mod disks;
pub mod durable_file;
pub mod libvirt_pki;
pub mod libvirt_uuid;
pub mod mounts;
pub mod network_config;
pub mod new_host_image;
pub mod osd_label;
pub mod store_config;
pub mod workshop;
