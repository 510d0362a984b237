//! Tests the jobs. Debian's `restic` checks and reads what they write.

mod changes;
mod copies;
mod damage;
mod disks;
mod opening;
mod targets;
mod vault;
