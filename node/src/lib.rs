//! The daemon `pvcd`: the agent, which reconciles the host's VMs, volumes and networks, and one adapter for each
//! external program. Also the guard, which stops VMs when the daemon can't.

pub mod agent;
pub mod args;
pub mod backup;
pub mod ceph;
pub mod daemon;
pub mod enrollment;
pub mod guard;
pub mod heartbeat_thread;
pub mod hypervisor;
pub mod images;
pub mod layout;
pub mod leave;
pub mod measure;
pub mod network;
pub mod packages;
pub mod power;
pub mod primary;
pub mod realtime;
mod sparse;
pub mod storage;
mod systemd;
