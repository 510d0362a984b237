//! `pvc vm disk` and `pvc vm cd`.

use clap::Subcommand;
use pvc_proto::v1::DiskBus;

use super::vm::Expected;

#[derive(Debug, Subcommand)]
pub enum DiskCommand {
    /// Show a VM's disks
    List { vm: String },
    /// Add a disk to a VM, also while it runs
    #[command(after_help = "Example:\n  pvc vm disk add web1 web1-data:100G")]
    #[command(visible_alias = "create")]
    Add {
        vm: String,
        /// VOLUME uses an existing volume, VOLUME:SIZE creates it if missing. Optional: ,bus=scsi ,pool=NAME ,ro
        /// ,image=IMAGE ,serial= ,pci= ,drive=
        #[arg(value_name = "VOLUME[:SIZE]")]
        disk: String,
        #[command(flatten)]
        expected: Expected,
    },
    /// Change the bus of a disk. The VM must be off
    #[command(after_help = "Example:\n  pvc vm disk modify mail mail-root --bus virtio")]
    Modify {
        vm: String,
        volume: String,
        /// virtio, scsi or sata. The guest needs its driver
        #[arg(long, value_parser = crate::spec::flags::bus)]
        bus: DiskBus,
        #[command(flatten)]
        expected: Expected,
    },
    /// Take a disk out of a VM, also while it runs. The volume stays
    Remove {
        vm: String,
        volume: String,
        #[command(flatten)]
        expected: Expected,
    },
}

#[derive(Debug, Subcommand)]
pub enum CdCommand {
    /// Put a CD image into a drive of a VM, also while it runs
    Insert { vm: String, image: String },
    /// Take a CD out of its drive, also while the VM runs
    Eject {
        vm: String,
        /// [default: all CDs]
        image: Option<String>,
    },
}
