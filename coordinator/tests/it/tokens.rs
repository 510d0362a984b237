//! Tokens: their secrets are shown once and stored as hashes, and a revocation takes effect at once.

use pvc_coordinator::services::{Caller, Joins};
use pvc_identity::{ApiToken, JoinToken, KeyPair};
use pvc_model::certificate::Certificate;
use pvc_model::token::TokenKind;
use pvc_model::{Role, Timestamp};
use pvc_proto::internal::v1::RenewRequest;
use pvc_proto::internal::v1::join_service_server::JoinService;
use pvc_proto::v1;
use pvc_proto::v1::token_service_server::TokenService;
use tonic::{Code, Request};

use super::cluster::name;
use super::test_api::{TestApi, admin, help, refused, rule};

fn api_token(token: &str, request_id: &str) -> v1::CreateApiTokenRequest {
    v1::CreateApiTokenRequest {
        name: token.to_owned(),
        session: false,
        role: v1::Role::Operator.into(),
        description: "for tests".into(),
        request_id: request_id.to_owned(),
        ..Default::default()
    }
}

fn revoke(token: &str) -> v1::RevokeTokenRequest {
    v1::RevokeTokenRequest { name: token.to_owned(), ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn a_secret_is_shown_once_and_only_its_hash_is_kept() {
    let api = TestApi::open().await;
    let tokens = api.tokens().await;
    let made = tokens.create_api_token(admin(api_token("ci", ""))).await.expect("made").into_inner();
    let shown = made.token.expect("a token");
    assert_eq!((shown.kind(), shown.role()), (v1::TokenKind::Api, v1::Role::Operator));
    assert_eq!((shown.created_by.as_str(), shown.secret_hash.as_str()), ("admin/root", ""));
    let secret: ApiToken = made.secret.parse().expect("an API token");
    let stored = tokens.0.core.world().tokens[&name("ci")].clone();
    assert!(secret.matches_hash(&stored.secret_hash));

    let join = v1::CreateJoinTokenRequest { node: "hv9".into(), lifetime_seconds: 600, ..Default::default() };
    let made = tokens.create_join_token(admin(join)).await.expect("made").into_inner();
    let secret: JoinToken = made.secret.parse().expect("a join token");
    let shown = made.token.expect("a token");
    assert_eq!((shown.kind(), shown.node.as_str()), (v1::TokenKind::Join, "hv9"));
    assert_eq!(
        (shown.meta.map(|m| m.name), secret.pin),
        (Some(secret.id.clone()), tokens.0.ca().expect("a CA").pin())
    );
    let stored = tokens.0.core.world().tokens[&name(&secret.id)].clone();
    assert!(secret.matches_hash(&stored.secret_hash));
    assert!(
        matches!(&stored.kind, TokenKind::Join { node: Some(node), spent: None, .. } if *node == name("hv9"))
    );

    let list = async |kind: v1::TokenKind| {
        let request = v1::ListTokensRequest { kind: kind.into(), ..Default::default() };
        let listed = tokens.list_tokens(admin(request)).await.expect("a list").into_inner().tokens;
        assert!(listed.iter().all(|t| t.secret_hash.is_empty() && t.used_key_hash.is_empty()));
        listed.into_iter().filter_map(|token| Some(token.meta?.name)).collect::<Vec<_>>()
    };
    assert_eq!(list(v1::TokenKind::Api).await, ["ci"]);
    assert_eq!(list(v1::TokenKind::Join).await, [secret.id.as_str()]);
    assert_eq!(list(v1::TokenKind::Unspecified).await.len(), 2);
    tokens.revoke_token(admin(revoke("ci"))).await.expect("revoked");
    assert_eq!(list(v1::TokenKind::Unspecified).await, [secret.id.as_str()]);
    assert_eq!(
        refused(tokens.revoke_token(admin(revoke("ci"))).await),
        (Code::NotFound, "must-exist".into())
    );
}

#[tokio::test(start_paused = true)]
async fn a_repeated_request_never_shows_a_secret_that_was_not_stored() {
    let api = TestApi::open().await;
    let tokens = api.tokens().await;
    tokens.create_api_token(admin(api_token("ci", "once"))).await.expect("made");
    let again = tokens.create_api_token(admin(api_token("ci", "once"))).await.expect_err("refused");
    assert_eq!((again.code(), rule(&again).as_str()), (Code::FailedPrecondition, "secret-shown-once"));
    assert!(help(&again).contains("pvc token revoke ci"), "{}", help(&again));

    let join = || v1::CreateJoinTokenRequest { request_id: "join-once".into(), ..Default::default() };
    let first = tokens.create_join_token(admin(join())).await.expect("made").into_inner();
    assert_eq!(refused(tokens.create_join_token(admin(join())).await).1, "secret-shown-once");
    assert_eq!(tokens.0.core.world().tokens.len(), 2, "nothing was made beside them");
    let made = first.token.and_then(|token| token.meta).expect("a token").name;
    tokens.revoke_token(admin(revoke(&made))).await.expect("revoked");
    assert_eq!(refused(tokens.create_join_token(admin(join())).await).1, "secret-shown-once", "gone by now");
}

#[tokio::test(start_paused = true)]
async fn tokens_that_are_not_made() {
    let api = TestApi::open().await;
    let tokens = api.tokens().await;
    tokens.create_api_token(admin(api_token("ci", ""))).await.expect("made");
    let cases = [
        (api_token("ci", ""), Code::AlreadyExists, "name-taken"),
        (v1::CreateApiTokenRequest { role: 0, ..api_token("a", "") }, Code::InvalidArgument, "must-be-set"),
        (
            v1::CreateApiTokenRequest { role: v1::Role::Node.into(), ..api_token("a", "") },
            Code::InvalidArgument,
            "token-role",
        ),
        (
            v1::CreateApiTokenRequest { lifetime_seconds: 1, ..api_token("a", "") },
            Code::InvalidArgument,
            "token-lifetime",
        ),
    ];
    for (request, code, rule) in cases {
        let shown = format!("{request:?}");
        assert_eq!(refused(tokens.create_api_token(admin(request)).await), (code, rule.into()), "{shown}");
    }
    let join = v1::CreateJoinTokenRequest { node: "hv1".into(), ..Default::default() };
    let taken = refused(tokens.create_join_token(admin(join)).await);
    assert_eq!(taken, (Code::AlreadyExists, "name-taken".into()), "a node of that name is here");
    assert_eq!(tokens.0.core.world().tokens.len(), 1);
}

fn certificate(request_id: &str) -> v1::CreateCertificateRequest {
    let key = KeyPair::generate().expect("a key");
    v1::CreateCertificateRequest {
        name: "alice".into(),
        csr_pem: key.csr_pem().expect("a request"),
        request_id: request_id.to_owned(),
        ..Default::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_request_gets_no_certificate_that_the_cluster_does_not_know() {
    let api = TestApi::open().await;
    let tokens = api.tokens().await;
    let request = certificate("once");
    let made = tokens.create_certificate(admin(request.clone())).await.expect("made").into_inner();
    let serial = made.certificate.expect("known").serial;
    let again = tokens.create_certificate(admin(request)).await;
    assert_eq!(refused(again), (Code::FailedPrecondition, "certificate-given-once".into()));
    let known = tokens.0.core.world();
    let known: Vec<&str> = known.certificates().map(|(_, known)| known.serial.as_str()).collect();
    assert_eq!(known, [serial.as_str()]);
}

/// The caller was admitted when the first half of the request arrived. She was revoked before the second half
/// arrived.
#[tokio::test(start_paused = true)]
async fn who_was_revoked_while_a_request_was_on_its_way_gets_nothing() {
    let api = TestApi::open().await;
    let tokens = api.tokens().await;
    let shown = Certificate {
        identity: "admin/alice".into(),
        serial: "4a".into(),
        issued: Timestamp(1_600_000_000_000),
        revoked: None,
    };
    let mut alice = Caller::new("admin/alice", Some(Role::Admin));
    alice.pass.certificate = Some(shown);
    let ci = tokens.create_api_token(admin(api_token("ci", ""))).await.expect("made").into_inner();
    let uid = ci.token.and_then(|token| token.meta).expect("a token").uid;
    let mut by_token = Caller::new("token/ci", Some(Role::Admin));
    by_token.pass.token = Some(uid.parse().expect("a uid"));
    let renewal = || Request::new(RenewRequest { csr_pem: certificate("").csr_pem, ..Default::default() });
    let joins = Joins { shared: tokens.0.clone() };

    fn by<T>(caller: &Caller, mut request: Request<T>) -> Request<T> {
        request.extensions_mut().insert(caller.clone());
        request
    }
    tokens
        .create_api_token(by(&alice, Request::new(api_token("one", "one"))))
        .await
        .expect("she is an administrator");
    joins.renew(by(&alice, renewal())).await.expect("renewed");
    let all = v1::RevokeCertificateRequest { identity: "admin/alice".into(), ..Default::default() };
    tokens.revoke_certificate(admin(all)).await.expect("revoked");
    tokens.revoke_token(admin(revoke("ci"))).await.expect("revoked");
    for (caller, rule) in [(&alice, "certificate-revoked"), (&by_token, "token-valid")] {
        let denied = (Code::PermissionDenied, rule.to_owned());
        assert_eq!(
            refused(tokens.create_api_token(by(caller, Request::new(api_token("two", "")))).await),
            denied
        );
        // She does not even get an answer that she had been given before.
        assert_eq!(
            refused(tokens.create_api_token(by(caller, Request::new(api_token("one", "one")))).await),
            denied
        );
        let join = v1::CreateJoinTokenRequest::default();
        assert_eq!(refused(tokens.create_join_token(by(caller, Request::new(join))).await), denied);
        assert_eq!(
            refused(tokens.create_certificate(by(caller, Request::new(certificate("")))).await),
            denied
        );
    }
    assert_eq!(refused(joins.renew(by(&alice, renewal())).await).1, "certificate-revoked");
}
