//! The readers, from a request to its plan.

mod archives;
mod damage;
mod libvirt;
mod ovf;
mod proxmox;
mod source;
mod vmx;
