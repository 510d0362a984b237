//! The gRPC services over the core. Each one parses the request, submits a command and returns the answer.
//! There are no business rules here. Permissions are checked in `authz` before a call reaches a service.
//!
//! [`routes`] assembles all services. The daemon serves them on its single port, protected by the
//! [`AuthLayer`](crate::auth_layer::AuthLayer).

mod agent;
mod answers;
mod audit;
mod authority;
pub mod authz;
mod backup;
mod backups;
mod ca_expiry;
mod call_stream;
mod caller;
pub(crate) mod certificate;
mod cluster;
mod cluster_import;
mod cluster_status;
mod cluster_test;
mod controllers;
mod enrollment;
mod event;
mod guest_addresses;
pub mod hosts;
mod incident;
mod install;
mod join;
mod layout;
mod listing;
mod migration;
mod network;
mod network_state;
mod network_views;
mod node;
mod node_bmc;
mod notifiers;
mod objects;
mod oidc;
mod passwords;
mod peer;
mod planning;
mod primary;
mod profile;
mod quorum;
mod raft;
mod renewal;
mod roll;
mod rule;
mod secrets;
mod shared;
pub mod states;
mod storage;
mod support;
mod task;
mod token;
mod upgrade;
mod usage;
mod user;
mod vm;
mod voters;
mod watch_all;
mod watching;

pub use agent::Agents;
pub use answers::{Answers, Sink, answers};
pub use authority::Holders;
pub use backups::{BackupPlans, Backups, Repositories};
pub use caller::Identified as Caller;
pub use cluster::ClusterInfo;
pub use controllers::run_controllers;
pub use enrollment::Enrollments;
pub use event::Events;
pub use incident::Incidents;
pub use install::Installs;
pub use join::Joins;
pub use network::Networks;
pub use node::Nodes;
pub use notifiers::{Notifiers, warn_of_lost_quorum};
pub use planning::Planning;
pub use profile::Profiles;
pub use quorum::{Quorum, watch_quorum};
pub use raft::Raft;
pub use renewal::Renewals;
pub use rule::Rules;
pub use shared::{NewHostImage, Shared};
pub use storage::Storage;
pub use storage::volume::Volumes;
pub use task::Tasks;
pub use token::Tokens;
pub use usage::Usages;
pub use user::Users;
pub use vm::Vms;
pub use vm::image_build::Images;
pub use vm::saved::SavedVms;
pub use watch_all::Watches;

use pvc_proto::call::Call as _;
use pvc_proto::internal::v1::agent_service_server::AgentServiceServer;
use pvc_proto::internal::v1::install_service_server::InstallServiceServer;
use pvc_proto::internal::v1::join_service_server::JoinServiceServer;
use pvc_proto::internal::v1::migration_service_server::MigrationServiceServer;
use pvc_proto::internal::v1::peer_service_server::PeerServiceServer;
use pvc_proto::internal::v1::raft_service_server::RaftServiceServer;
use pvc_proto::v1::ListVmsRequest;
use pvc_proto::v1::backup_plan_service_server::BackupPlanServiceServer;
use pvc_proto::v1::backup_service_server::BackupServiceServer;
use pvc_proto::v1::cluster_import_service_server::ClusterImportServiceServer;
use pvc_proto::v1::cluster_service_server::ClusterServiceServer;
use pvc_proto::v1::cluster_test_service_server::ClusterTestServiceServer;
use pvc_proto::v1::enrollment_service_server::EnrollmentServiceServer;
use pvc_proto::v1::event_service_server::EventServiceServer;
use pvc_proto::v1::guest_address_service_server::GuestAddressServiceServer;
use pvc_proto::v1::image_service_server::ImageServiceServer;
use pvc_proto::v1::incident_service_server::IncidentServiceServer;
use pvc_proto::v1::layout_service_server::LayoutServiceServer;
use pvc_proto::v1::network_service_server::NetworkServiceServer;
use pvc_proto::v1::node_service_server::NodeServiceServer;
use pvc_proto::v1::notifier_service_server::NotifierServiceServer;
use pvc_proto::v1::planning_service_server::PlanningServiceServer;
use pvc_proto::v1::profile_service_server::ProfileServiceServer;
use pvc_proto::v1::provider_service_server::ProviderServiceServer;
use pvc_proto::v1::repository_service_server::RepositoryServiceServer;
use pvc_proto::v1::rule_service_server::RuleServiceServer;
use pvc_proto::v1::saved_vm_service_server::SavedVmServiceServer;
use pvc_proto::v1::storage_service_server::StorageServiceServer;
use pvc_proto::v1::task_service_server::TaskServiceServer;
use pvc_proto::v1::token_service_server::TokenServiceServer;
use pvc_proto::v1::usage_service_server::UsageServiceServer;
use pvc_proto::v1::user_service_server::UserServiceServer;
use pvc_proto::v1::vm_service_server::VmServiceServer;
use pvc_proto::v1::volume_service_server::VolumeServiceServer;
use pvc_proto::v1::watch_service_server::WatchServiceServer;
use raft_store::MAX_CALL_BYTES;
use tonic::service::Routes;

use crate::raft_transport::ENVELOPE_BYTES_MAX;

/// Largest answer: a page of a thousand VMs, each with an XML of its own.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Adds the coordinator's services to `routes`.
pub fn routes(routes: Routes, shared: &Shared) -> Routes {
    let list_vms = vm::list::route(shared.clone());
    let routes = Routes::from(routes.into_axum_router().route(ListVmsRequest::PATH, list_vms));
    let most = MAX_CALL_BYTES + ENVELOPE_BYTES_MAX;
    let raft = RaftServiceServer::new(Raft(shared.clone()))
        .max_decoding_message_size(most)
        .max_encoding_message_size(most);
    let vms = VmServiceServer::new(Vms(shared.clone())).max_encoding_message_size(ANSWER_BYTES_MAX);
    routes
        .add_service(raft)
        .add_service(AgentServiceServer::new(Agents(shared.clone())))
        .add_service(JoinServiceServer::new(Joins { shared: shared.clone() }))
        .add_service(InstallServiceServer::new(Installs::new(shared.clone())))
        .add_service(EnrollmentServiceServer::new(Enrollments(shared.clone())))
        .add_service(MigrationServiceServer::new(migration::Migrations(shared.clone())))
        .add_service(vms)
        .add_service(SavedVmServiceServer::new(SavedVms(shared.clone())))
        .add_service(ClusterImportServiceServer::new(cluster_import::ClusterImports(shared.clone())))
        .add_service(BackupServiceServer::new(Backups::new(shared.clone())))
        .add_service(BackupPlanServiceServer::new(BackupPlans(shared.clone())))
        .add_service(RepositoryServiceServer::new(Repositories(shared.clone())))
        .add_service(ImageServiceServer::new(Images(shared.clone())))
        .add_service(
            NetworkServiceServer::new(Networks(shared.clone())).max_encoding_message_size(ANSWER_BYTES_MAX),
        )
        .add_service(LayoutServiceServer::new(layout::Layouts(shared.clone())))
        .add_service(ClusterTestServiceServer::new(cluster_test::ClusterTests(shared.clone())))
        .add_service(NodeServiceServer::new(Nodes(shared.clone())))
        .add_service(VolumeServiceServer::new(Volumes(shared.clone())))
        .add_service(StorageServiceServer::new(Storage(shared.clone())))
        .add_service(PlanningServiceServer::new(Planning(shared.clone())))
        .add_service(ProfileServiceServer::new(Profiles(shared.clone())))
        .add_service(RuleServiceServer::new(Rules(shared.clone())))
        .add_service(TaskServiceServer::new(Tasks(shared.clone())))
        .add_service(TokenServiceServer::new(Tokens(shared.clone())))
        .add_service(UserServiceServer::new(Users::new(shared.clone())))
        .add_service(UsageServiceServer::new(Usages(shared.clone())))
        .add_service(PeerServiceServer::new(peer::Peers(shared.clone())))
        .add_service(IncidentServiceServer::new(Incidents(shared.clone())))
        .add_service(NotifierServiceServer::new(Notifiers(shared.clone())))
        .add_service(ProviderServiceServer::new(oidc::Providers::new(shared.clone())))
        .add_service(GuestAddressServiceServer::new(guest_addresses::GuestAddressCache::new(shared.clone())))
        .add_service(WatchServiceServer::new(Watches(shared.clone())))
        .add_service(EventServiceServer::new(Events(shared.clone())))
        .add_service(ClusterServiceServer::new(ClusterInfo::new(shared.clone())))
}
