//! A call leaves a coordinator that has lost its power, but not one that is slow.

use std::time::Duration;

use axum::extract::Request;
use pvc_client::{Client, Coordinators, LEADER_HINT, Options, Trust};
use pvc_identity::{Ca, ExpectedPeer, Identity};
use pvc_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::tls;

/// Refuses every call with its own name, and names a leader. `delays`: of probes, and of other calls.
async fn serve(ca: &Ca, name: &'static str, leader: &str, delays: [u64; 2]) -> String {
    let leader = leader.to_owned();
    let refuse = move |request: Request| {
        let (is_probe, leader) = (request.uri().path().ends_with("/WatchTask"), leader.parse().unwrap());
        async move {
            sleep(Duration::from_secs(delays[usize::from(!is_probe)])).await;
            let mut status = Status::not_found(name);
            status.metadata_mut().insert(LEADER_HINT, leader);
            status.into_http::<axum::body::Body>()
        }
    };
    tls::serve(ca, name, axum::Router::new().fallback(refuse).into()).await
}

/// Who has answered, and when.
async fn call(first_delays: [u64; 2], is_replaced: bool, is_read: bool) -> (String, Duration) {
    let ca = tls::ca();
    let first = serve(&ca, "hv1", "", first_delays).await;
    let leader = if is_replaced { serve(&ca, "hv3", "", [0, 0]).await } else { first.clone() };
    let addresses = [first, serve(&ca, "hv2", &leader, [0, 0]).await];
    let trust = Trust::Mutual(tls::store(&ca, Identity::admin("root").unwrap()), ExpectedPeer::AnyNode);
    let client = Client::over(Coordinators::new(&addresses, trust, Options::default()));
    let began = Instant::now();
    let status = match is_read {
        true => client.vms().get_vm(v1::GetVmRequest::default()).await.unwrap_err(),
        false => client.tokens().revoke_token(v1::RevokeTokenRequest::default()).await.unwrap_err(),
    };
    (status.message().to_owned(), began.elapsed())
}

#[tokio::test]
async fn only_a_silent_coordinator_that_does_not_lead_is_left() {
    let check = async |is_read, successor| {
        let (dead, slow, stalled) = tokio::join!(
            call([60, 60], true, is_read),
            call([0, 3], true, is_read),
            call([3, 3], false, is_read)
        );
        assert_eq!([dead.0, slow.0, stalled.0], [successor, "hv1", "hv1"]);
        assert!(dead.1 < slow.1, "{:?}", dead.1);
    };
    tokio::join!(check(false, "hv3"), check(true, "hv2"));
}
