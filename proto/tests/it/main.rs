//! Tests of the conversions from outside: round trips of everything that the model can hold, stored bytes of
//! released versions, and messages that are refused.

mod generate;
mod generate_cluster;
mod generate_cluster_test;
mod generate_layout;
mod generate_network;
mod generate_new_host;
mod generate_node;
mod generate_vm;
mod goldens;
mod goldens_backup;
mod goldens_cluster;
mod goldens_incident;
mod goldens_vm;
mod networks;
mod refused;
mod released;
mod round_trip;
mod spec_reference;
mod views;
mod vm_updates;
