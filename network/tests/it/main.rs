//! Tests of the parts with the real kernel and the real FRRouting, in network namespaces of their own. They change
//! nothing on the machine. They need root, and are skipped with a message without it.

mod fabric;
mod frr;
mod gateway;
mod lab;
mod links;
mod moves;
mod netlink;
mod releases;
