//! The CA is rolled to a new root: what each step waits for, and what becomes of what the old root has sealed and signed.

use std::sync::Arc;

use pvc_coordinator::services::{ClusterInfo, Holders, Joins, Shared};
use pvc_identity::{Ca, CaPin, Secret, Vault};
use pvc_model::bmc::{Bmc, BmcAdapter, Sealed};
use pvc_model::certificate::Certificate;
use pvc_model::{Command, Role, Timestamp};
use pvc_proto::internal::v1::join_service_server::JoinService;
use pvc_proto::internal::v1::{AuthorityRequest, AuthorityResponse, TakeAuthorityRequest};
use pvc_proto::v1;
use pvc_proto::v1::AuthorityStep;
use pvc_proto::v1::cluster_service_server::ClusterService;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::cluster::{CLUSTER_ID, Cluster, name, options};
use super::hosts::{FakeHosts, NoImage};
use super::test_api::{admin, from, refused};

/// A cluster of one coordinator, hv1, with its CA.
struct Scene {
    shared: Shared,
    ca: tempfile::TempDir,
    _cluster: Cluster,
}

impl Scene {
    async fn new() -> Scene {
        let cluster = Cluster::founded(options()).await;
        let ca = tempfile::tempdir().expect("a folder");
        let made = Ca::create(CLUSTER_ID, jiff::Timestamp::now()).expect("a CA");
        made.save(&ca.path().join("root.pem"), &ca.path().join("root.key")).expect("saved");
        let shared = Shared {
            core: cluster.coordinators[&1].clone(),
            node: name("hv1"),
            cluster_id: CLUSTER_ID.to_owned(),
            vault: Vault::new(ca.path()),
            hosts: Arc::new(FakeHosts::default()),
            holders: Holders::default(),
            renewals: Default::default(),
            rotation: Default::default(),
            image: Arc::new(NoImage),
            closing: CancellationToken::new(),
            usage: Default::default(),
            lists: Default::default(),
            audit: pvc_coordinator::audit::AuditLog::new("/nonexistent".into()),
            quorum: Default::default(),
            outside: Arc::new(pvc_coordinator::outside::NoOutside),
        };
        Scene { shared, ca, _cluster: cluster }
    }

    async fn roll(&self, begin: bool, end: bool) -> v1::Authority {
        let request = v1::RollAuthorityRequest { begin, end, ..Default::default() };
        ClusterInfo::new(self.shared.clone())
            .roll_authority(admin(request))
            .await
            .expect("it goes on")
            .into_inner()
    }

    /// What hv1 asks, having this.
    async fn look(&self, trusted: &[String], signed_by: &str) -> AuthorityResponse {
        let request = AuthorityRequest { trusted: trusted.to_vec(), signed_by: signed_by.to_owned() };
        let joins = Joins { shared: self.shared.clone() };
        joins.look_at_authority(from("node/hv1", Some(Role::Node), request)).await.expect("told").into_inner()
    }

    fn roots(&self) -> Vec<CaPin> {
        self.shared.vault.roots().expect("roots").pins()
    }

    async fn set_bmc(&self) {
        let bmc = Bmc {
            address: "192.0.2.9:623".into(),
            user: "pvc".into(),
            password: Sealed(self.shared.vault.seal("node/hv1", &Secret::new("lab-secret")).expect("sealed")),
            adapter: BmcAdapter::Auto,
            identity: String::new(),
            trusted: true,
            ..Bmc::default()
        };
        let set = Command::SetNodeBmc { name: name("hv1"), bmc: Box::new(bmc), expected_revision: 0 };
        self.shared.core.submit(set, "admin/test", None).await.expect("set");
    }

    fn opens(&self) -> Option<String> {
        let world = self.shared.core.world();
        let sealed = &world.nodes[&name("hv1")].spec.bmc.as_ref().expect("a BMC").password;
        self.shared.vault.open("node/hv1", &sealed.0).ok().map(|secret| secret.expose().to_owned())
    }
}

fn pins(ca_pem: &str) -> Vec<String> {
    let pems = ca_pem.split_inclusive("-----END CERTIFICATE-----\n");
    pems.map(|pem| CaPin::of_pem(pem).expect("a root").to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn each_step_waits_for_the_hosts_and_the_old_root_goes_with_all_that_it_has_signed() {
    let scene = Scene::new().await;
    let old = scene.roots()[0];
    let core = &scene.shared.core;
    scene.set_bmc().await;
    let certificate = Certificate {
        identity: "admin/alice".into(),
        serial: "4a".into(),
        issued: Timestamp(core.environment().wall_now_ms()),
        revoked: None,
    };
    let expires = Timestamp(core.environment().wall_now_ms() + 86_400_000);
    core.submit(Command::NoteCertificate { certificate, expires }, "test", None).await.expect("noted");
    let before = core.world().cluster.clone();
    assert_eq!(scene.roll(false, false).await.step(), AuthorityStep::Unspecified, "nobody has begun one");
    assert_eq!(core.world().cluster, before, "a cluster that is not rolled stays as it is");
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;

    let begun = scene.roll(true, false).await;
    assert_eq!((begun.step(), begun.root.as_str()), (AuthorityStep::Trust, old.to_string().as_str()));
    let new = scene.roots()[1];
    assert_eq!(scene.look(&[], "").await.signs, old.to_string(), "nobody trusts the new one yet");
    let waits = scene.roll(false, false).await;
    assert_eq!((waits.step(), waits.waits_for.len()), (AuthorityStep::Trust, 1), "{:?}", waits.waits_for);

    let told = scene.look(&[old.to_string(), new.to_string()], &old.to_string()).await;
    assert_eq!((pins(&told.ca_pem), told.rolling), (vec![old.to_string(), new.to_string()], true));
    let signs = scene.roll(false, false).await;
    assert_eq!((signs.step(), signs.root.as_str()), (AuthorityStep::Sign, new.to_string().as_str()));
    assert_eq!(signs.waits_for.len(), 1, "hv1 has a certificate of the old root");

    let told = scene.look(&[old.to_string(), new.to_string()], &new.to_string()).await;
    assert_eq!(told.signs, new.to_string());
    let up_to_people = scene.roll(false, false).await;
    assert_eq!((up_to_people.step(), up_to_people.waits_for.len()), (AuthorityStep::Sign, 0));
    let ending: Vec<&str> = up_to_people.ending.iter().map(|one| one.identity.as_str()).collect();
    assert_eq!(ending, ["admin/alice"]);
    assert_eq!(scene.roots(), [new, old]);
    assert_eq!(scene.roll(false, true).await.step(), AuthorityStep::End);

    assert_eq!(pins(&scene.look(&[new.to_string()], &new.to_string()).await.ca_pem), [new.to_string()]);
    let over = scene.roll(false, true).await;
    assert_eq!((over.step(), over.ending.len()), (AuthorityStep::Unspecified, 0));
    assert_eq!(scene.roots(), [new]);
    assert!(!scene.ca.path().join("others.key").exists(), "the old key is on no disk");
    assert_eq!(scene.opens().as_deref(), Some("lab-secret"), "the BMC's password was sealed anew");
    assert_eq!(
        scene.roll(false, true).await.step(),
        AuthorityStep::Unspecified,
        "asked again, it begins no other one"
    );
}

/// A coordinator that joins then gets only the new root's key, and may become the leader.
#[tokio::test(start_paused = true)]
async fn secrets_need_only_the_new_root_as_soon_as_it_signs() {
    let scene = Scene::new().await;
    scene.set_bmc().await;
    scene.roll(true, false).await;
    let old = scene.roots()[0];
    let new = scene.roots()[1];
    scene.look(&[old.to_string(), new.to_string()], &old.to_string()).await;
    assert_eq!(scene.roll(false, false).await.step(), AuthorityStep::Sign);
    assert_eq!(scene.roll(false, false).await.waits_for.len(), 1, "hv1 has not renewed its certificate");
    let joined = scene.shared.vault.roots().expect("roots").only(new).expect("the new one");
    scene.shared.vault.keep(&joined).expect("kept");
    assert_eq!(scene.opens().as_deref(), Some("lab-secret"));
}

/// With the old root's key somebody can call as any coordinator.
#[tokio::test(start_paused = true)]
async fn no_root_is_taken_that_the_cluster_does_not_know() {
    let scene = Scene::new().await;
    let joins = Joins { shared: scene.shared.clone() };
    let own = Ca::create(CLUSTER_ID, jiff::Timestamp::now()).expect("a CA");
    let bring = |ca: &Ca| TakeAuthorityRequest {
        ca_pem: ca.cert_pem().to_owned(),
        ca_key_pem: ca.key_pem().expose().to_owned(),
        other_keys_pem: String::new(),
    };
    let take = async |request| joins.take_authority(from("node/hv1", Some(Role::Node), request)).await;
    let denied = (Code::FailedPrecondition, "ca-rolled".to_owned());
    assert_eq!(refused(take(bring(&own)).await), denied, "the CA is not being rolled");
    scene.roll(true, false).await;
    let before = scene.roots();
    assert_eq!(refused(take(bring(&own)).await), denied, "nobody's root");
    let old = scene.shared.vault.roots().expect("roots").alone(before[0]).expect("here").expect("a CA");
    assert_eq!(refused(take(bring(&old)).await), denied, "the new root is not taken away");
    assert_eq!(scene.roots(), before);
}

/// Its maker died before it could hand it on, and another coordinator leads.
#[tokio::test(start_paused = true)]
async fn a_new_root_that_was_lost_is_replaced_while_it_has_signed_nothing() {
    let scene = Scene::new().await;
    scene.roll(true, false).await;
    let (old, lost) = (scene.roots()[0], scene.roots()[1]);
    let without = scene.shared.vault.roots().expect("roots").only(old).expect("the old one");
    scene.shared.vault.keep(&without).expect("kept");
    assert_eq!(scene.roll(false, false).await.step(), AuthorityStep::Trust);
    let now = scene.roots();
    assert!(now.len() == 2 && now[0] == old && now[1] != lost, "{now:?}");
    let new = now[1].to_string();
    scene.look(&[old.to_string(), new.clone()], &old.to_string()).await;
    assert_eq!(scene.roll(false, false).await.root, new);
}
