//! `pvc api deploy`: what it refuses, and that its VMs answer through failures and replacements.

use std::fs;
use std::path::Path;
use std::time::Duration;

use pvc_process::Cmd;
use tokio::time::{Instant, sleep};

use crate::bench::{Bench, eventually, nothing_is_left};

const LONG: Duration = Duration::from_secs(900);

/// These fail before an image is needed.
#[tokio::test]
async fn mistakes_leave_nothing() {
    let bench = &Bench::up(&[]).await;
    bench.refused("api status", "it has no API VMs").await;
    bench.typed("vm define pvc-api-1 --vcpus 1 --memory 64M").await;
    bench.refused("api deploy", "it was not made by").await;
    bench.typed("vm remove pvc-api-1").await;
    bench.typed("affinity add pvc-api together --tag mine").await;
    bench.refused("api deploy", "it was not made by").await;
    bench.typed("affinity remove pvc-api").await;
    for (options, words) in [
        ("--subnet 198.19.0.0/30", "too small"),
        ("--port 7741", "port-of-hosts"),
        ("--dns bad..name", "server-names"),
        ("--pool nowhere", "nowhere"),
        ("--tls-cert /etc/passwd --tls-key /etc/passwd", "no certificate in PEM"),
    ] {
        bench.refused(&format!("api deploy {options}"), words).await;
    }
    nothing_is_deployed(bench).await;
    bench.down().await;
}

#[tokio::test]
async fn a_volume_that_stays_fails_the_removal() {
    let bench = &Bench::up(&[]).await;
    let instance = "pvc-api-1-0123abcd";
    let options = format!("--admin-only --meta instance={instance} --disk {instance}-root:1M");
    bench.typed(&format!("vm define pvc-api-1 --vcpus 1 --memory 64M {options}")).await;
    bench.shows(&format!("-o json storage volume info {instance}-root"), "VOLUME_PHASE_READY").await;
    bench.typed(&format!("storage volume modify {instance}-root --protected on")).await;
    bench.refused("api remove", "it is protected").await;
    bench.down().await;
}

async fn nothing_is_deployed(bench: &Bench) {
    for list in ["vm list", "storage volume list", "network list", "affinity list"] {
        assert!(!bench.typed(list).await.contains("pvc-api"), "{list}");
    }
    let certificates = bench.typed("certificate list").await;
    let ours: Vec<&str> = certificates.lines().filter(|line| line.contains("service/pvc-api")).collect();
    // The last column says who has revoked it.
    assert!(
        !ours.is_empty() && ours.iter().all(|line| line.trim_end().ends_with("admin/root")),
        "{certificates}"
    );
}

struct Caller<'b> {
    bench: &'b Bench,
    url: String,
    token: String,
}

impl Caller<'_> {
    async fn get(&self, path: &str) -> Option<String> {
        let curl = Cmd::new("curl").args([
            "-sf",
            "--connect-timeout",
            "1",
            "-m",
            "3",
            "--oauth2-bearer",
            &self.token,
        ]);
        let curl = curl.arg("--cacert").arg(self.bench.disk("hv1", "etc-pvc/ca.pem"));
        Some(curl.arg(format!("{}{path}", self.url)).run(LONG).await.ok()?.stdout_text().into_owned())
    }

    async fn is_served(&self) {
        eventually("an answer", Duration::from_secs(120), async || self.get("/api/v1/nodes").await).await;
    }

    /// Checks the longest time between two answers while `work` runs, and shortly after it.
    async fn during(&self, what: &str, seconds_max: u64, work: impl Future) {
        let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
        let calling = async {
            loop {
                self.is_served().await;
                longest = longest.max(last.elapsed());
                last = Instant::now();
                sleep(Duration::from_millis(300)).await;
            }
        };
        tokio::select! {
            () = calling => {}
            () = async { work.await; sleep(Duration::from_secs(10)).await } => {}
        }
        self.is_served().await;
        let longest = longest.max(last.elapsed());
        println!("{what}: at most {longest:.1?} between two answers");
        assert!(longest.as_secs() < seconds_max, "{what}");
    }
}

/// The VM that has the shared address, and its node.
async fn active(bench: &Bench) -> (String, String) {
    eventually("one active VM", Duration::from_secs(60), async || {
        let status = bench.typed("api status").await;
        let rows: Vec<&str> = status.lines().filter(|line| line.trim_end().ends_with("yes")).collect();
        let words: Vec<&str> = rows.first().filter(|_| rows.len() == 1)?.split_whitespace().collect();
        Some((words[0].to_owned(), words[2].to_owned()))
    })
    .await
}

async fn boots(bench: &Bench, vm: &str) {
    bench.shows(&format!("vm info {vm}"), "Debian GNU/Linux").await;
    bench.shows(&format!("vm log {vm} -l 12"), "pvc-api: ready").await;
}

#[tokio::test]
#[ignore = "builds Debian and boots it many times; `make api-vms` runs it"]
async fn the_interface_stays_at_its_address() {
    let mut bench = Bench::new();
    bench.limit = LONG;
    let image = bench.home().join("api.img");
    let builder = Cmd::new(Path::new(env!("CARGO_BIN_EXE_pvc-local")).with_file_name("pvc-bootstrap"));
    builder.args(["api-image", "--webui", "../webui/dist"]).arg(&image).run(LONG).await.unwrap();
    bench.local(&["up"]).await;
    for (index, host) in ["hv1", "hv2", "hv3"].into_iter().enumerate() {
        let address = bench.host(index, "bmc_address").await;
        let password = bench.state().join(format!("{}/bmcs/{host}/password", bench.name));
        let (address, password) = (address.as_str().unwrap(), password.display());
        bench
            .typed(&format!(
                "node bmc set {host} --address {address} --user ADMIN --password-file {password}"
            ))
            .await;
    }

    let deploy = format!("api deploy --image-file {}", image.display());
    let url = bench.field(&deploy, "/address").await;
    let link = bench.typed("ui --print").await;
    let token = link.trim().strip_prefix(&format!("{url}/#token=")).expect("a link to the VMs").to_owned();
    let mut caller = Caller { bench: &bench, url, token };
    caller.is_served().await;
    assert!(caller.get("/").await.unwrap().contains("<script"));
    assert_ne!(
        bench.field("api status", "/vms/0/node").await,
        bench.field("api status", "/vms/1/node").await
    );

    let (vm, _) = active(&bench).await;
    assert_eq!(bench.typed(&format!("vm ssh-keys {vm} root")).await.trim(), "", "nobody can log in");
    caller.during("the active VM is stopped", 15, bench.typed(&format!("vm stop {vm}"))).await;
    bench.typed(&format!("vm start {vm}")).await;
    boots(&bench, &vm).await;
    let (other, node) = active(&bench).await;
    assert_ne!(other, vm, "the address stays where it is");

    caller.during("the primary moves", 15, bench.typed(&format!("node primary {node}"))).await;
    caller
        .during("the primary dies with the active VM", 40, bench.local(&["kill", &node, "--what", "host"]))
        .await;
    boots(&bench, &other).await;
    bench.local(&["start", &node]).await;
    eventually("three hosts", LONG, async || (bench.reachable().await == 3).then_some(())).await;

    // The VMs renew their certificates, and keep them when they start again.
    bench.typed("cluster ca roll").await;
    bench.typed(&format!("vm restart {other}")).await;
    boots(&bench, &other).await;
    caller.during("the active VM shuts down", 15, bench.typed(&format!("vm restart {vm}"))).await;

    // The files look right, so only the first new VM finds out.
    let pem = bench.home().join("broken.pem");
    fs::write(&pem, "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n").unwrap();
    let broken = format!("{deploy} --tls-cert {0} --tls-key {0}", pem.display());
    caller.during("a deployment fails", 10, bench.refused(&broken, "own.pem")).await;

    caller.during("both VMs are replaced", 15, bench.typed(&deploy)).await;
    assert_eq!(bench.typed("storage volume list -o name").await.lines().count(), 4);

    let address = format!("{}60", caller.url.trim_start_matches("https://").trim_end_matches('9'));
    let moved = format!("{deploy} --address {address} --port 8443 --dns PVC.Site.Test.");
    assert_eq!(bench.field(&moved, "/address").await, "https://pvc.site.test:8443");
    caller.url = format!("https://{address}:8443");
    caller.is_served().await;
    assert_eq!(bench.typed("network forward list pvc-api -o name").await.lines().count(), 1);

    bench.typed("api remove").await;
    nothing_is_deployed(&bench).await;
    bench.refused("ui --print", "no web address").await;
    bench.local(&["down"]).await;
    nothing_is_left(&bench);
}
