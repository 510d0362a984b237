//! A hypervisor's orders while a coordinator is frozen: its kernel still answers, so TCP notices nothing.

use std::time::Duration;

use pvc_host::daemon_config::Role;
use pvc_process::Cmd;
use pvc_proto::v1;
use tokio::time::timeout;

use crate::daemons::{Cluster, PATIENCE, create};

/// Shorter than the time between a hypervisor's pings.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hypervisor_leaves_the_stream_of_a_frozen_coordinator() {
    let mut cluster = Cluster::of_three().await;
    cluster.join("hv4", Role::Hypervisor).await;
    // One of them has the stream.
    for name in ["hv1", "hv2", "hv3"] {
        let pid = cluster.by_name(name).pid().expect("it runs").to_string();
        Cmd::new("kill").args(["-STOP", &pid]).run(PATIENCE).await.expect("frozen");
        let (admin, vm) = (cluster.admin(), format!("without-{name}"));
        admin.vms().create_vm(create(&vm)).await.expect("created");
        let start = v1::StartVmRequest { name: vm, node: "hv4".to_owned(), ..Default::default() };
        let task = admin.vms().start_vm(start).await.expect("accepted").into_inner().meta.expect("named");
        let ended = timeout(ORDER_TIMEOUT, admin.follow_task(&task.name, |_| ())).await;
        let ended = ended.unwrap_or_else(|_| panic!("no start without {name}\n{}", cluster.logs()));
        assert_eq!(ended.expect("followed").state(), v1::TaskState::Succeeded);
        Cmd::new("kill").args(["-CONT", &pid]).run(PATIENCE).await.expect("thawed");
        cluster.reached(&admin, name).await;
    }
    assert!(cluster.by_name("hv4").log().contains("fallen behind the leader"), "{}", cluster.logs());
}
