//! Profiles: settings that VMs get when they are created.

use pvc_coordinator::services::{Profiles, Vms};
use pvc_model::command::ClusterPatch;
use pvc_model::feature::{ACCESS, IMAGES};
use pvc_model::node::NodeFacts;
use pvc_model::{Command, Role};
use pvc_proto::v1;
use pvc_proto::v1::profile_service_server::ProfileService;
use pvc_proto::v1::vm_service_server::VmService;
use tonic::{Code, Request};

use super::cluster::name;
use super::test_api::{TestApi, admin, from, refused};

fn web(workers: &str) -> v1::ProfileSpec {
    let vm = v1::VmSpec {
        vcpus: 2,
        memory_mib: 512,
        tags: vec!["web".into()],
        meta: [("site".to_owned(), "${name}.${domain} with ${workers}".to_owned())].into(),
        ..v1::VmSpec::default()
    };
    v1::ProfileSpec {
        vm: Some(vm),
        variables: [("workers".to_owned(), workers.to_owned())].into(),
        required: vec!["domain".into()],
        ..v1::ProfileSpec::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_vm_keeps_what_its_profile_was() {
    let api = TestApi::open().await;
    let (profiles, vms) = (Profiles(api.leading().await), Vms(api.leading().await));
    let create = |name: &str| v1::CreateProfileRequest {
        name: name.into(),
        spec: Some(web("4")),
        ..v1::CreateProfileRequest::default()
    };
    assert_eq!(refused(profiles.create_profile(admin(create("web"))).await).1, "feature-level");
    let (_, leader) = api.cluster.leader().await;
    for node in ["hv1", "hv2", "hv3"] {
        let facts = NodeFacts { level: IMAGES, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    leader.worlds().wait_for(|world| world.level() == IMAGES).await.expect("raised");

    let made = profiles.create_profile(admin(create("web"))).await.expect("made").into_inner();
    assert_eq!(made.spec, Some(web("4")));
    assert_eq!(refused(profiles.create_profile(admin(create("web"))).await).0, Code::AlreadyExists);

    let own = v1::VmSpec { vcpus: 1, ..v1::VmSpec::default() };
    let vm = |domain: Option<&str>| v1::CreateVmRequest {
        name: "web1".into(),
        spec: Some(own.clone()),
        profiles: vec!["web".into()],
        variables: domain.map(|domain| ("domain".to_owned(), domain.to_owned())).into_iter().collect(),
        ..v1::CreateVmRequest::default()
    };
    assert_eq!(refused(vms.create_vm(admin(vm(None))).await).1, "variable-given");
    let made = vms.create_vm(admin(vm(Some("example.org")))).await.expect("made").into_inner();
    let spec = made.spec.clone().expect("a spec");
    assert_eq!((spec.vcpus, spec.memory_mib, spec.tags), (1, 512, vec!["web".to_owned()]));
    assert_eq!(spec.meta["site"], "web1.example.org with 4");

    let spec = Some(web("8"));
    let update = v1::UpdateProfileRequest { name: "web".into(), spec, ..Default::default() };
    profiles.update_profile(admin(update)).await.expect("changed");
    let get = v1::GetVmRequest { name: "web1".into(), ..Default::default() };
    assert_eq!(vms.get_vm(admin(get)).await.expect("there").into_inner().spec, made.spec);
    let delete = v1::DeleteProfileRequest { name: "web".into(), ..Default::default() };
    profiles.delete_profile(admin(delete)).await.expect("removed");
    let list = v1::ListProfilesRequest::default();
    assert!(profiles.list_profiles(admin(list)).await.expect("a list").into_inner().profiles.is_empty());
    assert_eq!(refused(vms.create_vm(admin(vm(Some("x")))).await).0, Code::NotFound);
}

fn operator<T>(message: T) -> Request<T> {
    from("user/olga", Some(Role::Operator), message)
}

#[tokio::test(start_paused = true)]
async fn an_operator_stores_nothing_in_a_profile_that_needs_an_admin() {
    let api = TestApi::open().await;
    let profiles = Profiles(api.leading().await);
    let (_, leader) = api.cluster.leader().await;
    for node in ["hv1", "hv2", "hv3"] {
        let facts = NodeFacts { level: ACCESS, ..NodeFacts::default() };
        leader.report(&name(node), 1, vec![], vec![], Some(facts), None).await.expect("reported");
    }
    leader.worlds().wait_for(|world| world.level() == ACCESS).await.expect("raised");
    let patch = ClusterPatch { strict_roles: Some(true), ..ClusterPatch::default() };
    leader.submit(Command::UpdateCluster { patch, expected_revision: 0 }, "test", None).await.expect("set");

    let spec = |vm| Some(v1::ProfileSpec { vm: Some(vm), ..Default::default() });
    let create = |vm| v1::CreateProfileRequest { name: "web".into(), spec: spec(vm), ..Default::default() };
    let update = |vm| v1::UpdateProfileRequest { name: "web".into(), spec: spec(vm), ..Default::default() };
    let in_network = |network: &str| v1::VmSpec {
        nics: vec![v1::Nic { network: network.into(), ..Default::default() }],
        ..Default::default()
    };
    let with_kernel = v1::VmSpec {
        boot: Some(v1::DirectBoot { kernel: "/boot/vmlinuz".into(), ..Default::default() }),
        ..Default::default()
    };
    assert_eq!(
        refused(profiles.create_profile(operator(create(with_kernel.clone()))).await).1,
        "role-needed"
    );
    profiles.create_profile(operator(create(in_network("lan")))).await.expect("made");
    assert_eq!(refused(profiles.update_profile(operator(update(with_kernel))).await).1, "role-needed");
    for network in ["cluster", "${network}"] {
        let changed = profiles.update_profile(operator(update(in_network(network)))).await;
        assert_eq!(refused(changed).1, "strict-roles");
    }

    let admin_only = v1::VmSpec { admin_only: true, ..in_network("cluster") };
    profiles.update_profile(admin(update(admin_only))).await.expect("changed");
    assert_eq!(refused(profiles.update_profile(operator(update(in_network("lan")))).await).1, "admin-only");
    let delete = v1::DeleteProfileRequest { name: "web".into(), ..Default::default() };
    assert_eq!(refused(profiles.delete_profile(operator(delete)).await).1, "admin-only");

    let preview = v1::CreateVmRequest {
        name: "web1".into(),
        profiles: vec!["web".into()],
        apply_defaults: true,
        validate_only: true,
        ..Default::default()
    };
    let vms = Vms(api.leading().await);
    assert_eq!(refused(vms.create_vm(operator(preview)).await).1, "admin-only");
}
