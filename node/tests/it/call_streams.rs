//! Heartbeats over a stream, with real daemons.

use std::time::Duration;

use jiff::Timestamp;
use pvc_client::{CallStream, Trust, channel};
use pvc_host::daemon_config::Role;
use pvc_identity::{Credentials, ExpectedPeer, KeyPair, TlsStore};
use pvc_proto::internal::v1::agent_service_client::AgentServiceClient;
use pvc_proto::internal::v1::{HeartbeatRequest, HeartbeatResponse};
use pvc_proto::v1;
use tokio::time::Instant;

use crate::daemons::{Cluster, PATIENCE};

fn open(address: &str, trust: &Trust) -> CallStream {
    let (stream, channel) = (CallStream::default(), channel(address, trust).expect("an address"));
    stream.open(|calls| async { AgentServiceClient::new(channel).heartbeats(calls).await });
    stream
}

async fn is_acknowledged(stream: &CallStream, node: &str) -> bool {
    let beat = HeartbeatRequest { node: node.to_owned(), session: 1, sequence: 1, ..Default::default() };
    stream.call::<HeartbeatResponse>(&beat, PATIENCE).await.is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_stream_gives_no_lease_to_another_node_or_a_removed_one() {
    let cluster = Cluster::founded().await;
    let (host, key) = (cluster.host("hv2", Role::Hypervisor, 0), KeyPair::generate().expect("a key"));
    let joined = cluster.redeem(&cluster.join_token().await, &host, &key).await.expect("joined");
    let credentials = Credentials::new(joined.certificate_pem, key.pem(), joined.ca_pem).expect("they fit");
    let tls = TlsStore::new(credentials, Timestamp::now()).expect("usable");
    let (leader, trust) = (cluster.hosts[0].address(), Trust::Mutual(tls, ExpectedPeer::AnyNode));

    assert!(!is_acknowledged(&open(&leader, &trust), "hv1").await, "it speaks for another node");
    assert!(!is_acknowledged(&open(&leader, &cluster.admin_trust()), "hv2").await, "it is no node");
    let stream = open(&leader, &trust);
    assert!(is_acknowledged(&stream, "hv2").await, "{}", cluster.logs());

    let (delete, until) =
        (v1::DeleteNodeRequest { name: "hv2".into(), ..Default::default() }, Instant::now() + PATIENCE);
    while let Err(status) = cluster.admin().nodes().delete_node(delete.clone()).await {
        assert!(Instant::now() < until, "{status}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(!is_acknowledged(&stream, "hv2").await, "it was removed");
}
