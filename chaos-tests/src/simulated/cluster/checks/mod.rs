//! The rules of whole clusters, one module for each. A check only reads and reports violations; it changes nothing.

pub mod circumstances;
pub mod dead_host;
mod disks;
pub mod healed;
pub mod history;
pub mod host_tasks;
pub mod ledger;
pub mod outages;
pub mod repository_copies;
pub mod results;
pub mod roles;
pub mod watching;
