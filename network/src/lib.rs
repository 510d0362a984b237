//! `pvc-network` configures one host's part of the client networks: bridges and tunnels, FRRouting for the fabric, and
//! the firewall; on the primary also gateways, DHCP and DNS.
//!
//! ```text
//! HostPlan (from model: always complete) ──▶ [Reconciler]s, one for each external program or kernel feature ──▶ the host
//! ```
//! Each part is level-triggered: it gets the whole plan, compares it with the present state, changes what differs, and
//! reports that. The first start, repairs and take-overs all run the same code.
//!
//! What must never happen here: deciding what a host should have; changing anything that PVC has not made (everything
//! that it has made is recognised by its name); interrupting guests' traffic because a daemon of PVC starts, stops or
//! fails.

pub mod announce;
pub mod conntrack;
pub mod dhcp;
pub mod dns;
mod files;
pub mod firewall;
mod foreign;
pub mod frr;
pub mod gateway;
pub mod links;
pub mod look;
pub mod measure;
pub mod netboot;
mod netlink;
pub mod obstacles;
mod own_addresses;
pub mod probe;
pub mod reconcile;
mod reconciler;
mod site;
mod wake;
mod words;

pub use netlink::NetlinkError;
pub use own_addresses::own_addresses;
pub use reconciler::{Blocked, Outcome, Reconciler};
pub use site::{Site, device_of};
pub use wake::Wake;
