//! Formats the API's objects for people: as a row in a list, or as a page with details.
//!
//! All functions are pure: they take an object and return text.

pub mod affinity;
pub mod authority;
pub mod backup;
pub mod bmc;
pub mod certificate;
pub mod cluster;
pub mod cluster_test;
pub mod enrollment;
pub mod event;
pub mod import;
pub mod network;
pub mod network_parts;
pub mod network_state;
pub mod network_translation;
pub mod nic;
pub mod node;
pub mod plain;
pub mod profile;
pub mod repository;
pub mod restore;
pub mod storage;
pub mod task;
pub mod token;
pub mod topology;
pub mod upgrade;
pub mod vm;
pub mod volume;
pub mod why;
pub mod words;
