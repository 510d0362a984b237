//! A connection with a token trusts each CA of its bundle, as it must while the CA is replaced.

use jiff::Timestamp;
use pvc_client::Connection;
use tonic::service::Routes;
use tower::ServiceExt as _;

use crate::tls;

#[tokio::test]
async fn each_ca_of_a_bundle_is_trusted_and_no_other() {
    let [old, new, other] = [tls::ca(), tls::ca(), tls::ca()];
    for (signer, is_trusted) in [(&old, true), (&new, true), (&other, false)] {
        let address = tls::serve(signer, "hv1", Routes::default()).await;
        let connection = Connection {
            coordinators: vec![address.clone()],
            ca_pem: Some([old.cert_pem(), new.cert_pem()].concat()),
            token: Some("token".to_owned()),
            ..Connection::default()
        };
        let channel = pvc_client::channel(&address, &connection.trust(Timestamp::now()).unwrap()).unwrap();
        let answer = channel.oneshot(http::Request::new(tonic::body::Body::empty())).await;
        assert_eq!(answer.is_ok(), is_trusted);
    }
}
