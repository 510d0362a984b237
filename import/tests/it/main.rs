//! The readers, from a request to its plan.

mod archives;
mod damage;
mod disks;
mod libvirt;
mod ovf;
mod proxmox;
mod python;
mod python_rules;
mod qcow2;
mod source;
mod vmx;
