//! Tests that a certificate is replaced both on the disk and in memory, or not at all.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pvc_client::{
    Caller, Coordinators, Options, OwnAuthority, RenewError, Trust, keep_good, renew, renew_forever,
};
use pvc_identity::{Ca, Credentials, ExpectedPeer, Identity, LeafSpec, TlsStore};
use pvc_proto::internal::v1::join_service_server::{JoinService, JoinServiceServer};
use pvc_proto::internal::v1::{
    AuthorityRequest, AuthorityResponse, BecomeMemberRequest, BecomeMemberResponse, KeepKeyRequest,
    KeepKeyResponse, ReadmitRequest, RedeemRequest, RedeemResponse, RenewRequest, RenewResponse,
    TakeAuthorityRequest, TakeAuthorityResponse,
};
use tokio::sync::mpsc;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::tls;

/// How the server answers.
#[derive(Clone, Copy, PartialEq)]
enum Manner {
    Well,
    /// Refuses the first call.
    SecondTime,
    AsSomebodyElse,
    WithTheOldDates,
}

struct Signer {
    ca: Arc<Ca>,
    manner: Manner,
    /// The fingerprints of the callers' certificates.
    callers: mpsc::UnboundedSender<String>,
    calls: AtomicUsize,
}

#[tonic::async_trait]
impl JoinService for Signer {
    async fn redeem(&self, _: Request<RedeemRequest>) -> Result<Response<RedeemResponse>, Status> {
        Err(Status::permission_denied("not here"))
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        let caller = request.extensions().get::<Caller>().and_then(|caller| caller.peer.clone()).unwrap();
        self.callers.send(caller.fingerprint).unwrap();
        let calls = self.calls.fetch_add(1, Ordering::Relaxed);
        if self.manner == Manner::SecondTime && calls == 0 {
            return Err(Status::permission_denied("come again"));
        }
        let request = request.into_inner();
        let mut leaf = self.ca.leaf_of(&request.certificate_pem, Timestamp::now()).unwrap();
        assert_eq!(leaf.identity, caller.identity);
        if self.manner == Manner::AsSomebodyElse {
            leaf.identity = Identity::service("mallory").unwrap();
        }
        if self.manner == Manner::WithTheOldDates {
            leaf.lifetime = Duration::from_secs(600);
        }
        let certificate_pem = self.ca.sign(&request.csr_pem, &leaf, Timestamp::now()).unwrap();
        Ok(Response::new(RenewResponse { certificate_pem, ca_pem: self.ca.cert_pem().to_owned() }))
    }

    async fn readmit(&self, request: Request<ReadmitRequest>) -> Result<Response<RenewResponse>, Status> {
        let caller = request.extensions().get::<Caller>().and_then(|caller| caller.peer.clone());
        assert!(caller.is_none(), "a certificate that has ended is not shown");
        let request = request.into_inner();
        let held = self.ca.past_holder(&request.certificate_pem, Timestamp::now()).unwrap();
        let key = held.key_hash.clone();
        assert_eq!(Ca::request_key_hash(&request.csr_pem).unwrap(), key, "the very same key");
        let leaf = LeafSpec::new(held.identity);
        if self.manner == Manner::SecondTime && self.calls.fetch_add(1, Ordering::Relaxed) == 0 {
            return Err(Status::permission_denied("come again"));
        }
        let certificate_pem = self.ca.sign(&request.csr_pem, &leaf, Timestamp::now()).unwrap();
        Ok(Response::new(RenewResponse { certificate_pem, ca_pem: self.ca.cert_pem().to_owned() }))
    }

    async fn keep_key(&self, _: Request<KeepKeyRequest>) -> Result<Response<KeepKeyResponse>, Status> {
        Err(Status::permission_denied("not here"))
    }

    async fn look_at_authority(
        &self,
        _: Request<AuthorityRequest>,
    ) -> Result<Response<AuthorityResponse>, Status> {
        Err(Status::unimplemented("as a coordinator of an earlier version"))
    }

    async fn take_authority(
        &self,
        _: Request<TakeAuthorityRequest>,
    ) -> Result<Response<TakeAuthorityResponse>, Status> {
        Err(Status::unimplemented("that is a coordinator's call"))
    }

    async fn become_member(
        &self,
        _: Request<BecomeMemberRequest>,
    ) -> Result<Response<BecomeMemberResponse>, Status> {
        Err(Status::permission_denied("not here"))
    }
}

/// A service with a certificate that is valid for seven days and was issued six days ago, its directory, and
/// a coordinator.
struct Scene {
    dir: tempfile::TempDir,
    ca: Arc<Ca>,
    store: Arc<TlsStore>,
    coordinators: Coordinators,
    callers: mpsc::UnboundedReceiver<String>,
}

impl Scene {
    async fn new(manner: Manner) -> Self {
        let mut leaf = LeafSpec::new(Identity::service("api").unwrap());
        leaf.dns_names = vec!["api.example.org".to_owned()];
        Self::of(manner, &leaf, 6).await
    }

    /// The same for any certificate that was issued `days` days ago.
    async fn of(manner: Manner, leaf: &LeafSpec, days: i64) -> Self {
        let now = Timestamp::now();
        let ca = Arc::new(tls::ca());
        let (sender, callers) = mpsc::unbounded_channel();
        let signer = Signer { ca: Arc::clone(&ca), manner, callers: sender, calls: AtomicUsize::new(0) };
        let address = tls::serve(&ca, "hv1", Routes::new(JoinServiceServer::new(signer))).await;

        let held = tls::issue(&ca, leaf, now - SignedDuration::from_hours(24 * days));
        let dir = tempfile::tempdir().unwrap();
        held.save(dir.path()).unwrap();
        let store = TlsStore::of_node(held).unwrap();
        let trust = Trust::Mutual(Arc::clone(&store), ExpectedPeer::AnyNode);
        let coordinators = Coordinators::new(&[address], trust, Options::default());
        Self { dir, ca, store, coordinators, callers }
    }

    fn on_disk(&self) -> String {
        fingerprint(self.dir.path())
    }

    async fn renew(&self) -> Result<(), RenewError> {
        renew(self.dir.path(), &self.store, &self.coordinators).await
    }
}

fn fingerprint(dir: &Path) -> String {
    Credentials::load(dir).unwrap().leaf().fingerprint.clone()
}

#[tokio::test]
async fn a_certificate_that_is_due_is_exchanged_everywhere() {
    let mut scene = Scene::new(Manner::SecondTime).await;
    let old = scene.store.leaf();
    let (told, mut renewed) = mpsc::unbounded_channel();
    let running = tokio::spawn(renew_forever(
        scene.dir.path().to_owned(),
        Arc::clone(&scene.store),
        scene.coordinators.clone(),
        move || told.send(()).unwrap(),
    ));
    // The first attempt was refused. The second one follows automatically.
    tokio::time::timeout(Duration::from_secs(60), renewed.recv()).await.unwrap().unwrap();
    running.abort();

    let new = scene.store.leaf();
    assert_eq!(new.identity, old.identity);
    assert!(new.not_after > Timestamp::now() + SignedDuration::from_hours(24 * 6));
    assert_eq!(scene.on_disk(), new.fingerprint, "the disk has what is in force");
    assert_eq!(scene.callers.recv().await.unwrap(), old.fingerprint);
    assert_eq!(scene.callers.recv().await.unwrap(), old.fingerprint);

    // The next call uses the new certificate, and not the one with which the connection began. The pause is
    // needed because a new certificate must be valid for longer than the old one, and certificates contain
    // only whole seconds.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    scene.renew().await.unwrap();
    assert_eq!(scene.callers.recv().await.unwrap(), new.fingerprint);
}

#[tokio::test]
async fn an_answer_that_is_of_no_use_changes_nothing() {
    for manner in [Manner::AsSomebodyElse, Manner::WithTheOldDates] {
        let scene = Scene::new(manner).await;
        let old = scene.store.leaf();
        let error = scene.renew().await.unwrap_err();
        match manner {
            Manner::AsSomebodyElse => assert!(matches!(error, RenewError::Unusable(_)), "{error:?}"),
            _ => assert!(matches!(error, RenewError::NoLonger { .. }), "{error:?}"),
        }
        assert_eq!((scene.store.leaf(), scene.on_disk()), (old.clone(), old.fingerprint));
    }
}

#[tokio::test]
async fn what_could_not_be_kept_is_not_used() {
    let scene = Scene::new(Manner::Well).await;
    let old = scene.store.leaf();
    let nowhere = scene.dir.path().join("gone");
    let error = renew(&nowhere, &scene.store, &scene.coordinators).await.unwrap_err();
    assert!(matches!(error, RenewError::Save(_)), "{error:?}");
    assert_eq!((scene.store.leaf(), scene.on_disk()), (old.clone(), old.fingerprint));
}

#[tokio::test]
async fn a_node_that_was_off_for_weeks_has_its_key_signed_again() {
    let leaf = LeafSpec::new(Identity::node("hv7").unwrap());
    let mut scene = Scene::of(Manner::Well, &leaf, 30).await;
    let old = scene.store.credentials();
    scene.renew().await.unwrap();
    let new = scene.store.credentials();
    assert!(new.check_valid(Timestamp::now()).is_ok());
    assert_eq!(
        (new.key_hash().unwrap(), scene.on_disk()),
        (old.key_hash().unwrap(), new.leaf().fingerprint.clone())
    );
    // After that, the node renews its certificate in the usual way, by showing the old one.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    scene.renew().await.unwrap();
    assert_eq!(scene.callers.recv().await.unwrap(), new.leaf().fingerprint);
    assert_ne!(scene.store.credentials().key_hash().unwrap(), old.key_hash().unwrap());
}

#[tokio::test]
async fn nobody_but_a_node_comes_back_with_an_old_certificate() {
    let scene = Scene::of(Manner::Well, &LeafSpec::new(Identity::service("api").unwrap()), 30).await;
    let why = scene.renew().await.unwrap_err().to_string();
    assert!(why.contains("has expired") && why.contains("pvc-bootstrap service-certificate api"), "{why}");
}

#[tokio::test]
async fn a_certificate_from_a_clock_that_was_ahead_is_replaced() {
    let scene = Scene::of(Manner::Well, &LeafSpec::new(Identity::node("hv7").unwrap()), -30).await;
    scene.renew().await.unwrap();
    assert!(scene.store.credentials().check_valid(Timestamp::now()).is_ok());
}

#[tokio::test]
async fn a_clock_that_is_wrong_is_named() {
    // A host whose clock is behind gets no answer, because it accepts no coordinator.
    let scene = Scene::of(Manner::SecondTime, &LeafSpec::new(Identity::node("hv7").unwrap()), -30).await;
    let why = scene.renew().await.unwrap_err().to_string();
    assert!(why.contains("this host's clock is wrong"), "{why}");
}

#[tokio::test]
async fn who_has_the_ca_signs_whatever_the_old_certificate_says() {
    for days in [30, -30] {
        let leaf = LeafSpec::new(Identity::node("hv7").unwrap());
        let scene = Scene::of(Manner::Well, &leaf, days).await;
        let ca = Arc::clone(&scene.ca);
        let authority: OwnAuthority =
            Box::new(move |held, now| Some(ca.issue_for(&held.key().expect("a key"), &leaf, now)));
        let (told, mut renewed) = mpsc::unbounded_channel();
        let (dir, store) = (scene.dir.path().to_owned(), Arc::clone(&scene.store));
        let running =
            tokio::spawn(keep_good(dir, store, scene.coordinators.clone(), Some(authority), move || {
                told.send(()).unwrap();
            }));
        tokio::time::timeout(Duration::from_secs(60), renewed.recv()).await.unwrap().unwrap();
        running.abort();
        assert!(scene.store.credentials().check_valid(Timestamp::now()).is_ok());
        assert_eq!(scene.on_disk(), scene.store.leaf().fingerprint);
    }
}
