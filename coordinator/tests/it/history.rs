//! Events, as users list them.

use pvc_coordinator::services::Events;
use pvc_model::event::KEPT;
use pvc_proto::v1;
use pvc_proto::v1::event_service_server::EventService;
use pvc_proto::v1::vm_service_server::VmService;
use tonic::Code;

use super::test_api::{TestApi, admin, refused};

async fn events(api: &TestApi, subject: &str, limit: u32) -> Vec<v1::Event> {
    let events = Events(api.leading().await);
    let request = v1::ListEventsRequest { subject: subject.to_owned(), limit, consistency: 0 };
    events.list_events(admin(request)).await.expect("a list").into_inner().events
}

fn texts(events: &[v1::Event]) -> Vec<String> {
    events.iter().map(|event| format!("{}: {} ({})", event.topic, event.text, event.actor)).collect()
}

#[tokio::test(start_paused = true)]
async fn what_happened_to_a_vm_is_told_by_whom() {
    let api = TestApi::open().await;
    api.define("web1", &[]).await;
    api.run("web1", "hv1").await;
    let told = events(&api, "vm/web1", 0).await;
    assert_eq!(
        texts(&told),
        [
            "state: it runs on hv1 (node/hv1)",
            "placement: it is placed on hv1 (admin/root)",
            "power: start requested (admin/root)",
            "settings: created (admin/root)"
        ]
    );
    assert!(told.iter().all(|event| event.time.is_some()));
    assert_eq!(texts(&events(&api, "vm/web1", 1).await), texts(&told[..1]));
    let node = texts(&events(&api, "node/hv2", 0).await);
    assert!(
        node.iter().any(|text| text.starts_with("contact: it is reachable for the first time")),
        "{node:?}"
    );
    let cluster = texts(&events(&api, "cluster", 0).await);
    assert_eq!(cluster, ["primary: hv1 is the primary: the first primary (pvc)"]);
}

#[tokio::test(start_paused = true)]
async fn the_oldest_go_and_the_others_outlive_the_vm() {
    let api = TestApi::open().await;
    api.define("web1", &[]).await;
    let vms = pvc_coordinator::services::Vms(api.leading().await);
    for vcpus in 0..KEPT as u32 + 5 {
        let update = v1::UpdateVmRequest {
            name: "web1".into(),
            vcpus: Some(1 + vcpus % 2),
            memory_mib: Some(128 + u64::from(vcpus)),
            ..Default::default()
        };
        vms.update_vm(admin(update)).await.expect("changed");
    }
    let stored = |api: &TestApi| {
        let view = api.cluster.coordinators.values().next().expect("one").store().view();
        view.list("events", "").filter(|(key, _)| !key.name.is_empty()).count()
    };
    let told = events(&api, "vm/web1", 0).await;
    assert_eq!(told.len(), KEPT);
    let newest = format!("vCPUs {} to {}; memory", 1 + (KEPT + 3) % 2, 1 + (KEPT + 4) % 2);
    assert!(told[0].text.starts_with(&newest), "{}", told[0].text);
    assert!(told.iter().all(|event| event.text.contains("; memory")), "the first has gone");
    assert_eq!(events(&api, "", 3).await, told[..3]);
    let before = stored(&api);
    vms.delete_vm(admin(v1::DeleteVmRequest { name: "web1".into(), ..Default::default() }))
        .await
        .expect("gone");
    let after = events(&api, "vm/web1", 0).await;
    assert_eq!(texts(&after)[0], "settings: removed (admin/root)");
    assert_eq!(texts(&after)[1..], texts(&told)[..]);
    let everything = events(&api, "", 0).await;
    assert_eq!((everything[0].subject.as_str(), everything[0].text.as_str()), ("vm/web1", "removed"));
    assert!(everything.iter().any(|event| event.subject == "node/hv1"));
    let limit = everything.len() as u32 - 1;
    assert_eq!(events(&api, "", limit).await, everything[..limit as usize], "deleted events take no place");
    let world = api.cluster.coordinators.values().next().expect("one").linearizable_world().await;
    assert!(world.expect("read").vms.is_empty());
    assert!(stored(&api) <= before + 1, "they were moved, not copied");
}

#[tokio::test(start_paused = true)]
async fn a_subject_that_is_none_is_refused() {
    let api = TestApi::open().await;
    let events = Events(api.leading().await);
    for (subject, code) in
        [("web1", Code::InvalidArgument), ("disk/a", Code::InvalidArgument), ("vm/none", Code::NotFound)]
    {
        let request = v1::ListEventsRequest { subject: subject.into(), ..Default::default() };
        assert_eq!(refused(events.list_events(admin(request)).await).0, code, "{subject}");
    }
}
