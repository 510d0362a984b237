//! `pvc cluster create`, `pvc cluster destroy` and `pvc node add`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

#[derive(Debug, Args)]
#[command(
    after_help = "After an interruption, run the same command again. It continues, and asks nothing twice."
)]
pub struct Create {
    /// Servers as ssh names them, such as hv1 or admin@10.0.0.11; localhost needs no ssh. The user must be root, or may use sudo
    #[arg(value_name = "HOST", required = true)]
    pub hosts: Vec<String>,
    /// Read settings from this TOML file: a line for each option, such as name = "prod", and the passwords
    #[arg(short, long)]
    pub file: Option<PathBuf>,
    /// Wipe those of the named disks that hold data [default: ask on the terminal]
    #[arg(long)]
    pub overwrite: bool,
    #[command(flatten)]
    pub login: Login,
    #[command(flatten)]
    pub settings: Settings,
}

#[derive(Debug, Args)]
pub struct Login {
    /// Read the password for sudo on the hosts from the first line of this file [default: ask on the terminal]
    #[arg(long, value_name = "FILE")]
    pub sudo_password_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(after_help = "It needs no working cluster. After an interruption, run the same command again.")]
pub struct Destroy {
    /// All servers of the cluster, as ssh names them
    #[arg(value_name = "HOST", required = true)]
    pub hosts: Vec<String>,
    /// The cluster's name, in place of the question for it. --yes is not enough
    #[arg(long, value_name = "NAME")]
    pub confirm: Option<String>,
    #[command(flatten)]
    pub login: Login,
}

/// Each is an option, and a key of the file. `None`: not decided yet.
#[derive(Clone, Debug, Default, PartialEq, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Settings {
    /// Name of the cluster, and of your connection to it [default: pvc]
    #[arg(long)]
    pub name: Option<String>,
    /// Directory with PVC's packages, or the URL of a repository of them [default: the hosts' own sources]
    #[arg(long, value_name = "DIR|URL")]
    pub packages: Option<String>,
    /// Public key that has signed that repository
    #[arg(long, value_name = "FILE")]
    pub packages_key: Option<String>,
    /// How many of the first hosts become coordinators: 1, 3 or 5 [default: 3, or 1 with fewer hosts]
    #[arg(long, value_name = "COUNT")]
    pub coordinators: Option<usize>,
    /// Subnet in which the hosts reach each other [default: one that all have]
    #[arg(long, value_name = "SUBNET")]
    pub cluster_network: Option<String>,
    /// Subnet for Ceph, in which each host has an address [default: the cluster network]
    #[arg(long, value_name = "SUBNET")]
    pub storage_network: Option<String>,
    /// Subnet for migrations, in which each host has an address [default: the cluster network]
    #[arg(long, value_name = "SUBNET")]
    pub migration_network: Option<String>,
    /// Bonds, VLANs and MTU for all hosts, as `pvc node network apply` reads them [default: leave their networks alone]
    #[arg(long, value_name = "FILE")]
    pub layout: Option<PathBuf>,
    /// Where the disks of VMs are: ceph, a directory that all hosts share, or none
    #[arg(long, value_name = "ceph|DIR|none")]
    pub storage: Option<String>,
    /// Disks for Ceph: all empty ones, or a list of DEVICE (on each host) and NODE:DEVICE
    #[arg(long, value_name = "all|LIST")]
    pub disks: Option<String>,
    /// Unused address in a network of the hosts, for the web interface and port forwards; or none
    #[arg(long, value_name = "ADDRESS")]
    pub floating_address: Option<String>,
    /// Where VMs are: in a network of their own behind NAT, or in the hosts' LAN, with its DHCP server [default: nat]
    #[arg(long, value_enum, ignore_case = true)]
    pub vm_network: Option<VmNetwork>,
    /// Subnet of the network behind NAT, or none [default: 10.1.0.0/24, unless the hosts use it]
    #[arg(long)]
    pub subnet: Option<String>,
    /// Image to build: debian-13, debian-12 or none [default: debian-13]
    #[arg(long)]
    pub image: Option<String>,
    /// Where the web interface and the HTTP API run [default: vms]
    #[arg(long, value_enum)]
    pub web: Option<Web>,
    /// Addresses of the BMCs as a list of NODE=ADDRESS, or none [default: as the hosts report them]
    #[arg(long, value_name = "LIST")]
    pub bmcs: Option<String>,
    /// User name on the BMCs
    #[arg(long, value_name = "USER")]
    pub bmc_user: Option<String>,
    #[arg(skip)]
    pub bmc_password: Option<String>,
    /// Of the user admin.
    #[arg(skip)]
    pub admin_password: Option<String>,
    /// The same, if it is a random one.
    #[arg(skip)]
    pub generated_password: Option<String>,
    /// The disks with data whose wiping was confirmed, each with its host, model and serial number.
    #[arg(skip)]
    pub wiped_disks: Option<Vec<String>>,
    /// The hosts of the plan that was confirmed.
    #[arg(skip)]
    pub confirmed_hosts: Option<Vec<String>>,
    /// Virtualization type: qemu needs no hardware support, and is very slow [default: kvm]
    #[arg(long, value_parser = ["kvm", "qemu"])]
    pub virt_type: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Web {
    Vms,
    Coordinators,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VmNetwork {
    Nat,
    Lan,
}

#[derive(Debug, Args)]
pub struct AddNode {
    /// Server as ssh names it. The user must be root, or may use sudo
    pub host: String,
    /// Directory with PVC's packages, or the URL of a repository of them [default: the host's own sources]
    #[arg(long, value_name = "DIR|URL")]
    pub packages: Option<String>,
    /// Public key that has signed that repository
    #[arg(long, value_name = "FILE")]
    pub packages_key: Option<String>,
    /// Take the place of the dead node with this host's name. Confirms that its old system is off
    #[arg(long)]
    pub replace: bool,
    /// Role of the node [default: coordinator while there are fewer than three, else hypervisor]
    #[arg(long, value_parser = ["coordinator", "hypervisor"])]
    pub role: Option<String>,
    /// Address of the host in the cluster network [default: the one that reaches the coordinators]
    #[arg(long)]
    pub address: Option<IpAddr>,
    /// Disks for Ceph: all empty ones, a list of devices, or none
    #[arg(long, value_name = "all|LIST|none")]
    pub disks: Option<String>,
    /// Wipe those of the named disks that hold data [default: ask on the terminal]
    #[arg(long)]
    pub overwrite: bool,
    #[command(flatten)]
    pub login: Login,
    /// Address of the host's BMC, or none [default: as the host reports it]
    #[arg(long, value_name = "ADDRESS")]
    pub bmc: Option<String>,
    /// User name on the BMC
    #[arg(long, value_name = "USER")]
    pub bmc_user: Option<String>,
    /// Read the BMC's password from the first line of this file [default: ask on the terminal]
    #[arg(long, value_name = "FILE")]
    pub bmc_password_file: Option<PathBuf>,
    /// Virtualization type: qemu needs no hardware support, and is very slow
    #[arg(long, value_parser = ["kvm", "qemu"], default_value = "kvm")]
    pub virt_type: String,
}
