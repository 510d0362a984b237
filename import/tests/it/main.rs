//! The readers, from a request to its plan.

mod archives;
mod damage;
mod libvirt;
mod ovf;
mod proxmox;
mod python;
mod python_rules;
mod source;
mod vmx;
