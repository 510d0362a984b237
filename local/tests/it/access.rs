//! Whom a host lets in beside the API: libvirtd accepts only present nodes, and `/metrics` refuses with an HTTP status.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pvc_process::Cmd;

use crate::bench::{Bench, eventually, nothing_is_left};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn only_present_nodes_and_valid_tokens_get_in() {
    let bench = Bench::new();
    bench.require_pvcd();
    bench.local(&["up", "--hosts", "2"]).await;
    let of_libvirt = |host| {
        ["clientcert.pem", "private/clientkey.pem"].map(|file| bench.disk(host, "etc-pki/libvirt").join(file))
    };
    // The cluster's CA has signed these, as it does those of gateways.
    for folder in ["etc-pvc/admin", "etc-pvc"] {
        libvirtd(&bench, ["node.pem", "node.key"].map(|file| bench.disk("hv1", folder).join(file)), false)
            .await;
    }
    libvirtd(&bench, of_libvirt("hv2"), true).await;

    if bench.host(1, "raft").await == "voter" {
        bench.typed("cluster voter remove hv2").await;
    }
    bench.typed("node remove hv2").await;
    libvirtd(&bench, of_libvirt("hv2"), false).await;
    libvirtd(&bench, of_libvirt("hv1"), true).await;
    let trusted = |file| fs::read(bench.disk("hv1", file)).unwrap();
    assert_eq!(trusted("etc-pki/qemu/ca-cert.pem"), trusted("etc-pki/CA/cacert.pem"));

    let token = bench.field("token create scrape --role viewer", "/secret").await;
    assert!(metrics(&bench, &token).await.ends_with("200"));
    bench.typed("token revoke scrape").await;
    for token in [&token, "nonsense"] {
        assert!(metrics(&bench, token).await.ends_with("401"));
    }
    bench.local(&["down"]).await;
    nothing_is_left(&bench);
}

/// Waits until hv1's libvirtd accepts or refuses this certificate with its key. The client itself checks nothing.
async fn libvirtd(bench: &Bench, files: [PathBuf; 2], accepts: bool) {
    let (address, home) = (bench.host(0, "address").await, bench.home());
    let uri = format!(
        "qemu+tls://{}/system?no_verify=1&no_sanity=1&pkipath={}",
        address.as_str().unwrap(),
        home.display()
    );
    eventually(&format!("{files:?} accepted: {accepts}"), TIMEOUT, async || {
        fs::copy(&files[0], home.join("clientcert.pem")).unwrap();
        fs::copy(&files[1], home.join("clientkey.pem")).unwrap();
        fs::copy(bench.disk("hv1", "etc-pki/CA/cacert.pem"), home.join("cacert.pem")).unwrap();
        (Cmd::new("virsh").args(["-c", &uri, "list"]).run(TIMEOUT).await.is_ok() == accepts).then_some(())
    })
    .await;
}

/// The leader's metrics, followed by the HTTP status.
pub async fn metrics(bench: &Bench, token: &str) -> String {
    let leader = bench.field("status", "/leader").await;
    let address = bench.field(&format!("node info {leader}"), "/status/address").await;
    let curl = Cmd::new("curl").args(["-s", "-w", "%{http_code}", "--oauth2-bearer", token, "--cacert"]);
    let curl = curl.arg(bench.disk("hv1", "etc-pvc/ca.pem")).arg(format!("https://{address}/metrics"));
    curl.run(TIMEOUT).await.unwrap().stdout_text().into_owned()
}
