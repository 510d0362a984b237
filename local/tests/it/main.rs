//! Tests `pvc-local` as a user would run it, with real namespaces, libvirt and qemu. Needs root.

mod access;
mod api_vms;
mod bench;
mod ceph;
mod ceph_faults;
mod cluster;
mod copies;
mod disasters;
mod disk_moves;
mod firmware;
mod identity;
mod images;
mod libvirt_only;
mod local_pools;
mod manual;
mod networks;
mod primary;
mod recipes;
mod released;
mod released_ceph;
mod restore;
mod translation;
mod uploads;
mod upstream;
mod users;
mod writer;
