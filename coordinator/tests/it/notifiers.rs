//! Templates of webhooks, and the message that a coordinator without a quorum sends by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pvc_coordinator::outside::{Outside, OutsideAnswer, OutsideError, OutsideRequest};
use pvc_coordinator::services::{Notifiers, Shared, warn_of_lost_quorum, watch_quorum};
use pvc_model::feature::OURS;
use pvc_model::node::NodeFacts;
use pvc_proto::v1;
use pvc_proto::v1::notifier_service_server::NotifierService as _;
use raft_store::{MemberId, Store};
use tokio::time::sleep;

use super::test_api::{TestApi, admin};

#[derive(Default)]
struct Webhook {
    is_unreachable: AtomicBool,
    bodies: Mutex<Vec<String>>,
    last_url: Mutex<String>,
}

#[async_trait]
impl Outside for Webhook {
    async fn send(&self, request: OutsideRequest) -> Result<OutsideAnswer, OutsideError> {
        if !self.connects("", "").await {
            return Err(OutsideError::failed("no route to host"));
        }
        self.last_url.lock().clone_from(&request.url);
        self.bodies.lock().push(String::from_utf8(request.body.unwrap_or_default()).unwrap());
        Ok(OutsideAnswer { status: 200, body: Vec::new() })
    }

    async fn connects(&self, _: &str, _: &str) -> bool {
        !self.is_unreachable.load(Ordering::Relaxed)
    }
}

/// A follower that has just lost the other coordinators.
struct CutOff {
    api: TestApi,
    id: MemberId,
    store: Store,
    webhook: Arc<Webhook>,
}

pub async fn at_newest_level() -> TestApi {
    let api = TestApi::open().await;
    let (_, leader) = api.cluster.leader().await;
    for node in leader.world().nodes.values() {
        let facts = NodeFacts { level: OURS.newest, ..node.status.facts.clone() };
        leader.report(&node.meta.name, 1, vec![], vec![], Some(facts), None).await.unwrap();
    }
    leader.worlds().wait_for(|world| world.level() == OURS.newest).await.unwrap();
    api
}

fn webhook_request(name: &str) -> v1::CreateNotifierRequest {
    let spec = v1::NotifierSpec {
        kind: v1::NotifierKind::Json.into(),
        url: "https://hook.example/pvc".to_owned(),
        ..Default::default()
    };
    v1::CreateNotifierRequest { name: name.to_owned(), spec: Some(spec), ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn the_recipes_of_the_manual_give_json() {
    let api = at_newest_level().await;
    let webhook = Arc::new(Webhook::default());
    let notifiers = Notifiers(Shared { outside: webhook.clone(), ..api.leading().await });
    let page = include_str!("../../../docs/chat-and-paging.md");
    let templates: Vec<&str> =
        page.split("```json\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert_eq!(templates.len(), 4);
    for (index, template) in templates.into_iter().enumerate() {
        let name = format!("recipe{index}");
        let request = v1::CreateNotifierRequest { template: template.to_owned(), ..webhook_request(&name) };
        notifiers.create_notifier(admin(request)).await.unwrap();
        notifiers
            .test_notifier(admin(v1::TestNotifierRequest { name: name.clone(), ..Default::default() }))
            .await
            .unwrap();
        let body = webhook.bodies.lock().pop().unwrap();
        let keys = |json: &str| -> Vec<String> {
            serde_json::from_str::<serde_json::Map<_, _>>(json).unwrap().keys().cloned().collect()
        };
        assert_eq!(keys(&body), keys(template));
        assert!(body.contains(&format!("The notifier {name} works")) && !body.contains("${"), "{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_keeps_the_other_secrets_but_not_for_another_server() {
    let api = at_newest_level().await;
    let webhook = Arc::new(Webhook::default());
    let notifiers = Notifiers(Shared { outside: webhook.clone(), ..api.leading().await });
    let request = v1::CreateNotifierRequest {
        password: "token".to_owned(),
        template: r#"{"own": "${title}"}"#.to_owned(),
        ..webhook_request("ops")
    };
    notifiers.create_notifier(admin(request)).await.unwrap();
    let update = async |paths: &[&str]| {
        let spec = v1::NotifierSpec {
            severity: v1::Severity::Critical.into(),
            url: "https://other.example/new".to_owned(),
            ..Default::default()
        };
        let paths = paths.iter().map(ToString::to_string).collect();
        let request = v1::UpdateNotifierRequest {
            name: "ops".to_owned(),
            spec: Some(spec),
            update_mask: Some(pvc_proto::FieldMask { paths }),
            ..Default::default()
        };
        notifiers.update_notifier(admin(request)).await.map(tonic::Response::into_inner)
    };
    let delivers_to = async |url: &str| {
        let request = v1::TestNotifierRequest { name: "ops".to_owned(), ..Default::default() };
        notifiers.test_notifier(admin(request)).await.unwrap();
        assert_eq!(*webhook.last_url.lock(), url);
        assert!(webhook.bodies.lock().pop().unwrap().starts_with(r#"{"own":"#));
    };

    let changed = update(&["spec.severity"]).await.unwrap();
    assert_eq!(changed.spec.unwrap().severity(), v1::Severity::Critical);
    delivers_to("https://hook.example/pvc").await;

    for (paths, cause) in
        [(&["spec.url"][..], "given again"), (&[], "must name"), (&["url"], "may name only")]
    {
        let refusal = update(paths).await.unwrap_err();
        assert!(refusal.message().contains(cause), "{refusal}");
    }
    update(&["spec.url", "password"]).await.unwrap();
    delivers_to("https://other.example/new").await;
}

#[tokio::test(start_paused = true)]
async fn another_mail_server_gets_the_same_name_in_ehlo() {
    let api = at_newest_level().await;
    let server = Arc::new(Webhook::default());
    let notifiers = Notifiers(Shared { outside: server.clone(), ..api.leading().await });
    let mail = |url: &str| v1::NotifierSpec {
        kind: v1::NotifierKind::Mail.into(),
        url: url.to_owned(),
        to: vec!["ops@example.org".to_owned()],
        ..Default::default()
    };
    let request =
        v1::CreateNotifierRequest { spec: Some(mail("a.example/pvc.example")), ..webhook_request("ops") };
    notifiers.create_notifier(admin(request)).await.unwrap();
    for (given, used) in [
        ("b.example:587", "smtp://b.example:587/pvc.example"),
        ("smtps://b.example/other.example", "smtps://b.example/other.example"),
        ("b.example/", "smtp://b.example/"),
    ] {
        let request = v1::UpdateNotifierRequest {
            name: "ops".to_owned(),
            spec: Some(mail(given)),
            update_mask: Some(pvc_proto::FieldMask { paths: vec!["spec.url".to_owned()] }),
            ..Default::default()
        };
        notifiers.update_notifier(admin(request)).await.unwrap();
        let request = v1::TestNotifierRequest { name: "ops".to_owned(), ..Default::default() };
        notifiers.test_notifier(admin(request)).await.unwrap();
        assert_eq!(*server.last_url.lock(), used);
    }
}

async fn cut_off() -> CutOff {
    let api = at_newest_level().await;
    let (leading, _) = api.cluster.leader().await;
    Notifiers(api.leading().await).create_notifier(admin(webhook_request("ops"))).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    let id = *api.cluster.coordinators.keys().find(|id| **id != leading).unwrap();
    let webhook = Arc::new(Webhook::default());
    let shared = Shared { outside: webhook.clone(), ..api.shared(id) };
    tokio::spawn(watch_quorum(shared.clone(), api.ca.path().join("contact")));
    tokio::spawn(warn_of_lost_quorum(shared));
    sleep(Duration::from_secs(2)).await;
    let store = api.cluster.cut(id);
    CutOff { api, id, store, webhook }
}

#[tokio::test(start_paused = true)]
async fn a_coordinator_that_is_left_sends_one_message() {
    let cut = cut_off().await;
    for (seconds, messages) in [(18, 0), (8, 1), (60, 1)] {
        sleep(Duration::from_secs(seconds)).await;
        assert_eq!(cut.webhook.bodies.lock().len(), messages);
    }
    assert!(cut.webhook.bodies.lock()[0].contains("has no quorum"));
}

#[tokio::test(start_paused = true)]
async fn a_host_whose_network_is_back_finds_the_others_before_it_sends() {
    for seconds in [18, 26, 34, 42] {
        let cut = cut_off().await;
        cut.webhook.is_unreachable.store(true, Ordering::Relaxed);
        sleep(Duration::from_secs(seconds)).await;
        cut.webhook.is_unreachable.store(false, Ordering::Relaxed);
        sleep(Duration::from_secs(8)).await;
        cut.api.cluster.join(cut.id, cut.store);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(*cut.webhook.bodies.lock(), [""; 0], "cut off for {seconds} s");
    }
}
