//! Compares ZooKeeper, etcd and our store. Each system has three servers with its default durability. The
//! same generator puts the same load on each of them in turn.

pub mod ensemble;
pub mod failover;
pub mod figures;
pub mod goals;
pub mod load;
pub mod report;
pub mod run;
pub mod target;
mod target_pvcd;
mod tunnel;
pub mod watch;
mod zookeeper;
