//! The packages of a host whose dpkg, apt and systemd are small scripts in a directory.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use pvc_model::upgrade::{LOCAL_PACKAGES, OrderState, PackageOrder, PackageWork};
use pvc_process::{CmdError, Output};

use super::*;

/// The scripts keep their state beside themselves: `installed` and `offered` have lines of a package and a version, and
/// `said` has all changes that were asked for.
const TOOLS: [(&str, &str); 8] = [
    ("pvc", r#"echo "pvc $*" >>"$here/said"; echo "give --tls-cert again" >&2; exit 2"#),
    ("pvc-bootstrap", r#"echo "pvc-bootstrap $*" >>"$here/said""#),
    (
        "dpkg-query",
        r#"case $1 in
  --show) sed 's/^\([^ ]*\) \(.*\)/pvc\tinstalled\t\1\t\2/' "$here/installed" ;;
  --status) printf 'Package: %s\nStatus: install ok installed\nArchitecture: all\nVersion: %s\n' "$2" "$(sed -n "s/^$2 //p" "$here/installed")" ;;
  --listfiles) printf '/.\n/boot\n/boot/program\n/excluded\n' ;;
esac"#,
    ),
    ("dpkg", r#"echo "dpkg $*" >>"$here/said"; [ ! -e "$here/locked" ]"#),
    (
        "apt-cache",
        r#"case $1 in
  policy) shift; for package; do printf '%s:\n  Installed: x\n  Candidate: %s\n' "$package" "$(sed -n "s/^$package //p" "$here/offered")"; done ;;
  show) grep -qx "$(echo "$3" | tr = ' ')" "$here/offered" || exit 100; echo "Filename: ./x.deb" ;;
esac"#,
    ),
    (
        "apt-get",
        r#"case "$*" in
  *update) echo "apt-get update" >>"$here/said" ;;
  *--simulate*) printf 'Inst pvcd [1] (2 x)\nInst libc6 [1] (2 x)\nConf libc6\n' ;;
  *install*)
    [ ! -e "$here/broken" ] || { cat "$here/broken" >&2; exit 100; }
    echo "apt-get ${*##*--allow-downgrades }" >>"$here/said"
    for word; do word=$(echo "$word" | sed 's|.*/earlier/\(.*\)_\(.*\).deb|\1=\2|'); case $word in *=*) case $word in -*) ;; *) sed -i "s/^${word%=*} .*/${word%=*} ${word#*=}/" "$here/installed" ;; esac ;; esac; done ;;
  *) echo "apt-get all" >>"$here/said" ;;
esac"#,
    ),
    (
        "systemd-run",
        r#"echo "systemd-run ${*##*-- }" >>"$here/said"; cp "$here/unit-when-begun" "$here/unit""#,
    ),
    (
        "systemctl",
        r#"[ "$1" = reboot ] && echo reboot >>"$here/said"
if [ "$2" = pvcd.service ]; then cat "$here/daemon"; else cat "$here/unit"; fi"#,
    ),
];

struct Host {
    folder: tempfile::TempDir,
    packages: Packages,
}

impl Host {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a directory");
        let at = |path: &str| folder.path().join(path);
        for directory in ["tools", "root/run/systemd/system", "root/proc/sys/kernel/random", "root/boot"] {
            std::fs::create_dir_all(at(directory)).expect("a directory");
        }
        for (name, script) in TOOLS {
            let path = at("tools").join(name);
            std::fs::write(&path, format!("#!/bin/sh\nhere=${{0%/*}}\n{script}\n")).expect("written");
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("executable");
        }
        let host = Host { packages: Packages::new(places(folder.path())), folder };
        host.write("tools/installed", "pvcd 1\npvc 1\n");
        host.write("tools/offered", "pvcd 2\npvc 2\n");
        host.write("tools/unit", "inactive");
        host.write("tools/unit-when-begun", "active");
        host.write("tools/daemon", "active");
        host.write("tools/said", "");
        host.write("root/proc/sys/kernel/random/boot_id", "boot-1\n");
        host
    }

    fn write(&self, path: &str, text: &str) {
        std::fs::write(self.folder.path().join(path), text).expect("written");
    }

    /// What the scripts were asked to change since the last call.
    fn said(&self) -> String {
        let said = std::fs::read_to_string(self.folder.path().join("tools/said")).expect("read");
        self.write("tools/said", "");
        said.replace(&self.folder.path().display().to_string(), "")
    }

    /// The daemon starts again.
    fn restart(&mut self) {
        self.packages = Packages::new(places(self.folder.path()));
    }

    async fn order(&self, number: u64, work: PackageWork) -> Result<(), String> {
        self.packages.order(&PackageOrder { number, work }).await.map_err(|error| error.to_string())
    }

    async fn state(&self) -> (u64, OrderState) {
        let order = self.packages.look(false).await.order.expect("an order");
        (order.number, order.state)
    }

    /// The unit runs to its end.
    async fn unit_ends(&self) {
        carry_out(&places(self.folder.path())).await.expect("carried out");
        self.write("tools/unit", "inactive");
    }
}

fn places(folder: &Path) -> Places {
    Places {
        state: folder.join("state"),
        program: "/usr/sbin/pvcd".into(),
        tools: Some(folder.join("tools")),
        root: folder.join("root"),
        is_service: true,
        starts_within: Duration::from_secs(2),
        runner: Arc::new(RealRunner),
    }
}

fn install(version: &str) -> PackageWork {
    let versions = [("pvcd", version), ("pvc", version)].map(|(p, v)| (p.to_owned(), v.to_owned()));
    PackageWork::Install { versions: versions.into(), all: false }
}

#[tokio::test]
async fn what_a_host_reports() {
    let host = Host::new();
    let quick = host.packages.look(false).await;
    assert_eq!(
        (quick.installed["pvcd"].as_str(), quick.offered.len(), quick.boot.as_str()),
        ("1", 0, "boot-1")
    );
    assert_eq!(host.said(), "", "nothing was loaded");
    let full = host.packages.look(true).await;
    assert_eq!((full.offered["pvc"].as_str(), full.updates, full.problem.as_str()), ("2", 1, ""));
    assert_eq!(full.order, None);
    assert_eq!(host.said(), "apt-get update\n");
    tokio::join!(host.packages.look(true), host.packages.look(true));
    assert_eq!(host.said(), "apt-get update\n", "a package may be new, and calls at one time share the load");
    host.write("root/run/reboot-required", "");
    assert_eq!(host.packages.look(false).await.reboot_due, "a package asks for it");
}

/// A busy host, on which the clock advances by this time for each question to apt. Its mirror answers at once.
#[derive(Debug)]
struct SlowApt(Duration);

#[async_trait::async_trait]
impl Runner for SlowApt {
    async fn run(&self, cmd: Cmd, deadline: Duration) -> Result<Output, CmdError> {
        let line = cmd.to_string();
        if line.contains("apt-cache") || line.contains("--simulate") {
            tokio::time::pause();
            tokio::time::advance(self.0.min(deadline)).await;
            tokio::time::resume();
            if self.0 > deadline {
                return Cmd::new("sleep").arg("60").run(Duration::from_millis(1)).await;
            }
        }
        cmd.run(deadline).await
    }
}

#[tokio::test]
async fn a_slow_apt_gets_all_the_time_that_the_leader_waits() {
    let host = Host::new();
    let slow = |seconds| Places {
        runner: Arc::new(SlowApt(Duration::from_secs(seconds))),
        ..places(host.folder.path())
    };
    let found = Packages::new(slow(30)).look(true).await;
    assert_eq!((found.problem.as_str(), found.updates), ("", 1));

    let began = Instant::now();
    let late = Packages::new(slow(60)).look(true).await;
    assert!(late.problem.contains("did not end within"), "{late:?}");
    assert!(began.elapsed() < LOOK_TIMEOUT + Duration::from_secs(10), "the leader has given up");

    host.order(7, install("2")).await.expect("accepted");
    carry_out(&slow(60)).await.expect("carried out");
    host.write("tools/unit", "inactive");
    assert_eq!(host.state().await, (7, OrderState::Done));
}

#[tokio::test]
async fn a_host_without_systemd_or_packages_says_so() {
    let host = Host::new();
    host.write("tools/installed", "pvc 1\n");
    assert!(host.packages.look(false).await.problem.contains("not installed from a Debian package"));
    std::fs::remove_file(host.folder.path().join("tools/dpkg-query")).expect("removed");
    assert!(
        host.packages.look(false).await.problem.contains("PVC can upgrade only hosts with Debian packages")
    );
    let local = Places { is_service: false, ..places(host.folder.path()) };
    assert!(Packages::new(local).look(true).await.problem.contains("not started by systemd"));
}

#[tokio::test]
async fn an_order_survives_the_restart_of_the_daemon_and_is_carried_out_once() {
    let mut host = Host::new();
    host.order(7, install("2")).await.expect("accepted");
    assert_eq!(host.said(), "systemd-run /usr/sbin/pvcd install-packages --state /state\n");
    assert_eq!(host.state().await, (7, OrderState::Running));
    host.order(7, install("2")).await.expect("known");
    assert!(host.order(8, install("3")).await.unwrap_err().contains("order 7 is still being carried out"));
    host.restart();
    host.unit_ends().await;
    assert_eq!(
        host.said(),
        "dpkg --force-confdef --force-confold --configure --pending\napt-get install pvc=2 pvcd=2\n"
    );
    assert_eq!(host.state().await, (7, OrderState::Done));
    assert_eq!(host.packages.look(false).await.installed["pvcd"], "2");
    host.order(7, install("2")).await.expect("known");
    let late = host.order(6, install("1")).await.unwrap_err();
    assert!(late.contains("order 6 is old: this host has accepted order 7 since"), "{late}");
    assert_eq!(host.said(), "", "nothing is done twice");
}

#[tokio::test]
async fn a_held_lock_of_dpkg_stops_no_order() {
    let host = Host::new();
    host.write("tools/locked", "");
    host.order(7, install("2")).await.expect("accepted");
    host.unit_ends().await;
    assert_eq!(host.state().await, (7, OrderState::Done));
}

#[tokio::test]
async fn a_host_that_lost_its_power_reports_an_interruption() {
    let host = Host::new();
    host.order(1, install("2")).await.expect("accepted");
    host.write("tools/unit", "inactive");
    assert_eq!(host.state().await, (1, OrderState::Interrupted));
    host.order(2, install("2")).await.expect("a new order");
    host.unit_ends().await;
    assert_eq!(host.state().await, (2, OrderState::Done));
}

#[tokio::test]
async fn an_order_to_a_host_that_goes_down_is_interrupted_and_has_not_failed() {
    let mut host = Host::new();
    let systemctl = std::fs::read_to_string(host.folder.path().join("tools/systemctl")).expect("read");
    let refuses = "#!/bin/sh\necho 'Failed to connect to system scope bus: Connection refused' >&2; exit 1\n";
    host.write("tools/systemd-run", refuses);
    host.write("tools/systemctl", refuses);
    host.order(1, install("2")).await.expect("accepted");
    host.write("tools/systemctl", &systemctl);
    host.restart();
    assert_eq!(host.state().await, (1, OrderState::Interrupted));

    // Here systemd answers, so it is not the host that goes down.
    host.order(2, install("2")).await.expect("accepted");
    let (_, OrderState::Failed(why)) = host.state().await else { panic!("it did not fail") };
    assert!(why.contains("Connection refused"), "{why}");
}

#[tokio::test]
async fn what_apt_says_is_kept() {
    let host = Host::new();
    host.write("tools/broken", "E: You don't have enough free space in /var/cache/apt/archives/.");
    host.order(1, install("2")).await.expect("accepted");
    host.unit_ends().await;
    let (_, OrderState::Failed(why)) = host.state().await else { panic!("it did not fail") };
    assert!(why.contains("enough free space"), "{why}");
}

#[tokio::test]
async fn a_daemon_that_does_not_run_is_replaced_by_the_earlier_one() {
    let host = Host::new();
    host.write("root/boot/program", "the program that works");
    host.write("tools/daemon", "activating");
    host.order(1, install("2")).await.expect("accepted");
    host.unit_ends().await;
    let (_, OrderState::Failed(why)) = host.state().await else { panic!("it did not fail") };
    assert!(why.contains("pvcd 2 does not run") && why.contains("installed again: pvc 1, pvcd 1"), "{why}");
    assert_eq!(host.packages.look(false).await.installed["pvcd"], "1");
    let kept =
        Cmd::new("dpkg-deb").arg("--fsys-tarfile").arg(host.folder.path().join("state/earlier/pvcd_1.deb"));
    let content = kept.run(Duration::from_secs(30)).await.expect("a package");
    assert!(content.stdout_text().contains("the program that works"));
}

#[tokio::test]
async fn an_order_waits_until_the_installed_versions_are_known() {
    let host = Host::new();
    let query = std::fs::read_to_string(host.folder.path().join("tools/dpkg-query")).expect("read");
    host.write("tools/dpkg-query", "#!/bin/sh\nexit 2\n");
    assert!(host.order(1, install("2")).await.unwrap_err().contains("installed versions"));
    assert_eq!(host.said(), "");
    host.write("tools/dpkg-query", &query);
    host.order(1, install("2")).await.expect("accepted");
    assert_eq!(host.state().await, (1, OrderState::Running));
}

#[tokio::test]
async fn nothing_is_installed_without_a_way_back() {
    let host = Host::new();
    host.order(1, install("2")).await.expect("accepted");
    host.write("state/earlier", "no directory");
    host.unit_ends().await;
    let (_, OrderState::Failed(why)) = host.state().await else { panic!("it did not fail") };
    assert!(why.contains("could not be kept") && !host.said().contains("apt-get install"), "{why}");
}

#[tokio::test]
async fn an_earlier_version_comes_from_apt_or_from_its_archives() {
    let host = Host::new();
    host.write("tools/installed", "pvcd 2\npvc 2\n");
    host.order(1, install("1")).await.expect("accepted");
    host.unit_ends().await;
    let (_, OrderState::Failed(why)) = host.state().await else { panic!("it did not fail") };
    assert!(why.contains("apt does not offer pvc 1 any more"), "{why}");
    std::fs::create_dir_all(host.folder.path().join("root/var/cache/apt/archives")).expect("a directory");
    for package in ["pvc", "pvcd"] {
        host.write(&format!("root/var/cache/apt/archives/{package}_1_amd64.deb"), "");
    }
    host.said();
    host.order(2, install("1")).await.expect("accepted");
    host.unit_ends().await;
    let archives = "/root/var/cache/apt/archives";
    assert!(
        host.said()
            .ends_with(&format!("apt-get install {archives}/pvc_1_amd64.deb {archives}/pvcd_1_amd64.deb\n"))
    );
}

#[tokio::test]
async fn a_reboot_is_done_when_the_host_has_booted() {
    let host = Host::new();
    host.order(3, PackageWork::Reboot).await.expect("accepted");
    assert_eq!(host.said(), "reboot\n");
    assert_eq!(host.state().await, (3, OrderState::Running));
    host.write("root/proc/sys/kernel/random/boot_id", "boot-2\n");
    assert_eq!(host.state().await, (3, OrderState::Done));
}

#[tokio::test]
async fn a_renewal_that_fails_in_part_builds_the_rest_and_has_the_reason() {
    let host = Host::new();
    assert!(!host.packages.look(false).await.can_build.any());
    let both = pvc_model::upgrade::Builds { api_vms: true, host_image: true };
    host.order(1, PackageWork::Renew(both)).await.expect("accepted");
    host.said();
    host.unit_ends().await;
    assert_eq!(host.said(), "pvc --quiet api deploy\npvc-bootstrap image --again --out /new-hosts\n");
    assert!(
        matches!(host.state().await, (1, OrderState::Failed(why)) if why.contains("give --tls-cert again"))
    );
}

#[tokio::test]
async fn the_local_source_goes_only_with_the_version_that_is_rolled_back() {
    let host = Host::new();
    let places = &host.packages.0.places;
    let source = places.path(LOCAL_SOURCE);
    for directory in [source.parent().expect("a directory"), &places.path(LOCAL_PACKAGES)] {
        std::fs::create_dir_all(directory).expect("a directory");
    }
    host.write(&format!("root{LOCAL_SOURCE}"), "deb");
    host.write(&format!("root{LOCAL_PACKAGES}/Packages"), "Package: pvcd\nVersion: 2.1\n");
    host.packages.withdraw("2").await;
    assert!(source.exists());
    host.packages.withdraw("2.1").await;
    assert!(!source.exists());
    let versions = [("pvcd".to_owned(), "2.1".to_owned())].into();
    apt::install(places, &versions).await.expect("a failed rollback can return to it");
    assert_eq!(host.said(), format!("apt-get install /root{LOCAL_PACKAGES}/pvcd.deb\n"));
}
