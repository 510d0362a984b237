use serde_json::{Value, json};

use super::super::networkd;
use super::super::survey::OtherRoute;
use super::*;

const CONFIG: &str = r#"
node = "hv1"
cluster_id = "c"
role = "hypervisor"
member_id = 0
data_dir = "/d"
identity_dir = "/i"
listen = "10.0.0.11:7741"
hypervisor = { uri = "test:///default", virt_type = "qemu" }
network = { cluster_device = "eno1", upstream_device = "eno2", bridge_device = "eno1" }
"#;

fn nic(name: &str, number: u8, address: &str) -> Value {
    let addresses = [json!({"local": address, "prefixlen": 24, "scope": "global"})];
    json!({"ifname": name, "altnames": [format!("enp{number}s0")], "address": format!("02:00:00:00:00:0{number}"), "addr_info": addresses})
}

fn survey(more: &[Value]) -> Survey {
    let devices = [&[nic("eno1", 1, "10.0.0.11"), nic("eno2", 2, "192.0.2.5")], more].concat();
    let route = |dst: &str, gateway: &str, dev: &str| json!({"dst": dst, "gateway": gateway, "dev": dev});
    let routes = [route("default", "192.0.2.1", "eno2"), route("10.7.0.0/16", "10.0.0.1", "eno1")];
    Survey {
        devices: serde_json::from_value(devices.into()).expect("devices"),
        routes: serde_json::from_value(json!(routes)).expect("routes"),
        ..Survey::default()
    }
}

fn plan(networks: &[Value], survey: &Survey) -> anyhow::Result<Takeover> {
    let links =
        [json!({"name": "bond0", "ports": ["enp1s0", "eno2"], "mode": "BOND_MODE_LACP", "mtu": 9000})];
    let layout = serde_json::from_value(json!({"links": links, "networks": networks}))?;
    let order = Order { layout, in_use: vec!["10.0.0.11".parse()?], witnesses: vec![] };
    Takeover::plan(&order, &toml::from_str(CONFIG)?, survey)
}

fn cluster() -> Value {
    json!({"name": "cluster", "link": "bond0", "subnet": "10.0.0.0/24", "addresses": {"hv1": "10.0.0.11"}})
}

fn upstream() -> Value {
    json!({"name": "site", "link": "bond0", "vlan": 30, "mtu": 1500, "bridge": true, "subnet": "192.0.2.0/24", "addresses": {"hv1": "192.0.2.11"}})
}

#[test]
fn a_lease_that_becomes_static_is_named_and_the_search_domains_stay() {
    let mut survey = Survey { search_domains: vec!["site.example".to_owned()], ..survey(&[]) };
    survey.devices[0].addr_info[0].dynamic = true;
    let plan = plan(&[cluster(), upstream()], &survey).expect("a plan");
    assert_eq!(plan.losses[0], "its DHCP lease, and keeps 10.0.0.11: reserve that in the DHCP server");
    assert!(networkd::render(&plan)["bond0.network"].contains("\nDomains=site.example\n"));
}

#[test]
fn routes_and_settings_follow_their_subnets() {
    let plan = plan(&[cluster(), upstream()], &survey(&[])).expect("a plan");
    assert_eq!(plan.losses, ["192.0.2.5/24 on eno2"]);
    assert_eq!(
        Vec::from_iter(plan.settings.iter().map(|(_, device)| device.as_deref())),
        [None, Some("br-site"), None, Some("bond0")]
    );
    let files = networkd::render(&plan);
    for (file, lines) in [
        (
            "eno1.network",
            "PermanentMACAddress=02:00:00:00:00:01 Bond=bond0 MTUBytes=9000 RequiredForOnline=no",
        ),
        ("bond0.netdev", "Mode=802.3ad MACAddress=02:00:00:00:00:01"),
        ("bond0.network", "Address=10.0.0.11/24 VLAN=bond0.30 Destination=10.7.0.0/16 RequiredForOnline=yes"),
        ("bond0.30.netdev", "Id=30 MTUBytes=1500"),
        ("bond0.30.network", "Bridge=br-site LinkLocalAddressing=no"),
        ("br-site.network", "Address=192.0.2.11/24 Gateway=192.0.2.1"),
    ] {
        assert!(
            lines.split(' ').all(|wanted| files[file].lines().any(|line| line == wanted)),
            "{file}: {}",
            files[file]
        );
    }
}

#[test]
fn what_would_lock_people_out_or_could_not_be_undone_is_refused() {
    let refusal =
        |networks: &[Value], survey: &Survey| plan(networks, survey).expect_err("refused").to_string();
    assert!(refusal(&[upstream()], &survey(&[])).contains("would lose 10.0.0.11"));
    assert!(refusal(&[cluster()], &survey(&[])).contains("would lose its default route"));
    assert!(refusal(&[cluster()], &Survey::default()).contains("it has no NIC enp1s0"));

    let vlan = |name: &str, alias: &str| json!({"ifname": name, "link": "eno1", "ifalias": alias, "linkinfo": {"info_kind": "vlan"}});
    let mut stacked = survey(&[vlan("eno1.5", ""), vlan("vlan7", "pvc network 7")]);
    assert!(refusal(&[cluster(), upstream()], &stacked).contains("has made eno1.5"));
    stacked.of_ifupdown.push("eno1.5".to_owned());
    let replaced = plan(&[cluster(), upstream()], &stacked).expect("a plan").replaced;
    assert_eq!(Vec::from_iter(replaced.iter().map(|device| &device.ifname)), ["eno1", "eno2", "eno1.5"]);
}

#[test]
fn a_route_with_several_paths_keeps_them() {
    let with_path = |gateway: &str, dev: &str| {
        let hops = [
            json!({"gateway": "10.0.0.1", "dev": "eno1", "weight": 2, "flags": []}),
            json!({"gateway": gateway, "dev": dev, "weight": 1, "flags": []}),
        ];
        let routes = Route::paths(&json!({"dst": "default", "flags": [], "nexthops": hops}));
        plan(&[cluster(), upstream()], &Survey { routes, ..survey(&[nic("eno3", 3, "198.51.100.5")]) })
    };
    let files = networkd::render(&with_path("192.0.2.1", "eno2").expect("a plan"));
    let route = "[Route]\nDestination=0.0.0.0/0\nMultiPathRoute=10.0.0.1@bond0 2\nMultiPathRoute=192.0.2.1@br-site 1\n";
    assert!(files["bond0.network"].ends_with(route), "{files:?}");
    assert!(!files["br-site.network"].contains("[Route]"), "{files:?}");
    let refusal = with_path("198.51.100.1", "eno3").expect_err("refused").to_string();
    assert!(refusal.contains("also has a path on eno3"), "{refusal}");
}

#[test]
fn routes_that_a_layout_does_not_take_over_are_named() {
    let shown = [
        json!({"dst": "default", "gateway": "10.0.0.1", "dev": "eno1", "table": "7"}),
        json!({"dst": "10.0.0.0/24", "dev": "eno1", "protocol": "kernel"}),
        json!({"dst": "10.6.0.0/16", "dev": "wg0"}),
        json!({"dst": "10.7.0.0/16", "gateway": "10.0.0.1", "dev": "eno1"}),
        json!({"dst": "10.8.0.0/16", "dev": "eno1"}),
        json!({"dst": "10.9.0.0/16", "type": "blackhole"}),
    ];
    let survey = Survey {
        routes: shown.iter().flat_map(Route::paths).collect(),
        other_routes: shown.iter().flat_map(OtherRoute::paths).collect(),
        ..survey(&[])
    };
    let plan = plan(&[cluster(), upstream()], &survey).expect("a plan");
    assert_eq!(plan.routes.len(), 1);
    assert_eq!(
        plan.losses[1..],
        [
            "the route to default on eno1 in table 7",
            "the route to 10.8.0.0/16 on eno1",
            "the route to 10.9.0.0/16"
        ]
    );
}
