//! Tests the program `pvc` as a user runs it: in its own process, with its own home folder, and with real TLS to a
//! simulated coordinator. The tests must not read anything from the home folder of the user who runs them.

mod advice;
mod affinity;
mod bmc;
mod connecting;
mod coordinator;
mod coverage;
mod create;
mod destroy;
mod guide;
mod history;
mod home;
mod ignored_options;
mod images;
mod layouts;
mod limits;
mod maintenance;
mod modify;
mod namesakes;
mod networks;
mod nodes;
mod one_request;
mod partial;
mod restore;
mod tasks;
mod upgrade;
mod upload;
mod verbs;
