//! A nearly full connection table. The firewall reads its figures from files of the test; the packets are real.

use std::fs;

use pvc_model::network::host::HostPlan;
use pvc_network::firewall::Firewall;
use pvc_network::{Outcome, Reconciler as _};

use crate::lab::{NEVER, SOON, runtime};
use crate::plans::{forward, managed, site};
use crate::routing::Lab;

fn plan() -> HostPlan {
    let mut plan = Lab::plan(&[], &[]);
    let translation = &mut managed(std::sync::Arc::make_mut(&mut plan.networks[1])).translation;
    translation.nat = true;
    translation.forwards.push(forward("tcp 192.0.2.50:25 to 10.2.0.7:25"));
    plan
}

/// Network 1001 has so many of 100 entries in one pass after the other, and network 1002 has two.
fn fill(lab: &Lab, steps: &'static [usize], flag: &'static str) {
    lab.host.run(move || {
        let proc = tempfile::tempdir().expect("a directory");
        let write = |file: &str, text: String| {
            let path = proc.path().join(file);
            fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
            fs::write(path, text).expect("a file");
        };
        let entry = |guest| {
            format!("ipv4 2 udp 17 99 src=192.0.2.2 dst=192.0.2.1 src={guest} dst=192.0.2.2 {flag} use=2\n")
        };
        let mut firewall = Firewall::with_proc(site(), proc.path().to_owned());
        runtime().block_on(firewall.reconcile(&plan())).expect("rules");
        for entries in steps {
            write("sys/net/netfilter/nf_conntrack_max", "100".to_owned());
            write("sys/net/netfilter/nf_conntrack_count", (entries + 2).to_string());
            write(
                "thread-self/net/nf_conntrack",
                entry("10.1.0.7").repeat(*entries) + &entry("10.2.0.7").repeat(2),
            );
            assert_eq!(
                runtime().block_on(firewall.reconcile(&plan())),
                Ok(Outcome::Settled),
                "this is no repair"
            );
        }
    });
}

fn tracked(lab: &Lab) -> String {
    lab.host.run(|| fs::read_to_string("/proc/thread-self/net/nf_conntrack")).expect("the table")
}

#[test]
fn the_host_needs_no_entry_and_only_the_greedy_network_is_limited() {
    let Some(lab) = Lab::new() else { return };
    lab.outside.echo("192.0.2.2:623");
    lab.outside.listen("192.0.2.2:443");
    lab.host.listen("0.0.0.0:7741");
    fill(&lab, &[85], "[ASSURED]");
    assert!(lab.host.asks("192.0.2.2:623", SOON));
    assert_eq!(lab.host.connects("192.0.2.2:443", SOON), Some(Ok(())));
    assert_eq!(lab.other.connects("10.255.0.1:7741", SOON), Some(Ok(())));
    let table = tracked(&lab);
    assert!(["port=623 ", "port=443 ", "port=7741 "].iter().all(|port| !table.contains(port)), "{table}");

    assert!(!lab.first.asks("192.0.2.2:623", NEVER) && !lab.outside.pings("10.1.0.7", NEVER));
    assert!(lab.second.asks("192.0.2.2:623", SOON) && lab.host.pings("10.2.0.7", SOON));
    assert_eq!(lab.second.connects("10.255.0.1:7741", NEVER), None);
    lab.host.ip(&["addr add 192.0.2.50/32 dev upstream0"]);
    lab.second.listen("0.0.0.0:25");
    assert_eq!(lab.host.connects("192.0.2.50:25", SOON), Some(Ok(())), "its own port forwards need tracking");
    fill(&lab, &[85, 10], "[ASSURED]");
    assert!(lab.first.asks("192.0.2.2:623", SOON));
    fill(&lab, &[85], "[UNREPLIED]");
    assert!(lab.first.asks("192.0.2.2:623", SOON), "a port scan closes nothing");
}

#[test]
fn another_stateful_firewall_still_recognises_answers() {
    let Some(lab) = Lab::new() else { return };
    lab.outside.echo("192.0.2.2:623");
    lab.host.nft("table inet site { chain c { type filter hook input priority 0; policy drop; ct state established accept; }; }");
    fill(&lab, &[85], "[ASSURED]");
    assert!(lab.host.asks("192.0.2.2:623", SOON) && !lab.first.asks("192.0.2.2:623", NEVER));
}
