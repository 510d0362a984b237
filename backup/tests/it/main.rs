//! Tests the jobs. Debian's `restic` checks and reads what they write.

mod aging;
mod changes;
mod copies;
mod damage;
mod disks;
mod inventory;
mod lost_site;
mod maintenance;
mod opening;
mod targets;
mod vault;
