//! Checks that the stored data of a released version can be used: a cluster from its disks starts, and its backup can
//! be restored.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_process::Cmd;
use serde_json::Value;

use crate::bench::{Bench, eventually, lock};

/// The stored data contains this name.
const NAME: &str = "compat";

/// Lists that differ after a restore into a new cluster of one host. It has no repositories and no notifiers,
/// and its backup plans are paused.
const NOT_RESTORED: [&str; 8] = [
    "backup-plan-list",
    "backup-repository-list",
    "notify-list",
    "network-list",
    "network-peer-list",
    "node-list",
    "token-list",
    "user-list",
];

pub fn release(format: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../compat/{format}"))
}

/// Fields that depend on the present state, not on the stored data.
const OF_NOW: [&str; 12] = [
    "nextTime",
    "revision",
    "updateTime",
    "status",
    "task",
    "intent",
    "confirmed",
    "nextPageToken",
    "bootGeneration",
    "leader",
    "primary",
    "packets",
];

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(yes) => !yes,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty() || text == "0",
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

/// Collects everything that is in `was` but not in `now`. Objects in lists are matched by their names.
fn missing(was: &Value, now: &Value, at: &str, found: &mut Vec<String>) {
    match (was, now) {
        (Value::Object(was), Value::Object(now)) => {
            for (key, value) in was.iter().filter(|(key, _)| !OF_NOW.contains(&key.as_str())) {
                match now.get(key) {
                    Some(there) => missing(value, there, &format!("{at}.{key}"), found),
                    None if is_empty(value) => {}
                    None => found.push(format!("{at}.{key}: was {value}, is gone")),
                }
            }
        }
        (Value::Array(was), Value::Array(now)) if was.iter().any(|item| item["meta"]["name"].is_string()) => {
            for item in was {
                let name = &item["meta"]["name"];
                match now.iter().find(|there| &there["meta"]["name"] == name) {
                    Some(there) => missing(item, there, &format!("{at}[{name}]"), found),
                    None => found.push(format!("{at}[{name}] is gone")),
                }
            }
        }
        (Value::Array(was), Value::Array(now)) if was.len() == now.len() => {
            for (index, (was, now)) in was.iter().zip(now).enumerate() {
                missing(was, now, &format!("{at}[{index}]"), found);
            }
        }
        _ if was == now => {}
        _ => found.push(format!("{at}: was {was}, is {now}")),
    }
}

/// Each file in `objects` is named after the command whose output it is.
async fn compare(bench: &Bench, release: &Path, except: &[&str]) {
    let mut found = Vec::new();
    for (list, was) in files(&release.join("objects")).filter(|(list, _)| !except.contains(&list.as_str())) {
        let now = bench.typed(&format!("{} -o json", list.replace('-', " "))).await;
        missing(
            &serde_json::from_str(&was).unwrap(),
            &serde_json::from_str(&now).unwrap(),
            &list,
            &mut found,
        );
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// A stored cluster has fixed addresses, which the demo's cluster may have on this machine. All programs that this thread starts
/// afterwards are in the new namespace.
async fn enter_a_network_of_its_own() {
    // SAFETY: it takes no pointer.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "a network namespace");
    Cmd::new("ip").args(["link", "set", "lo", "up"]).run(Duration::from_secs(60)).await.unwrap();
}

/// The name without its extension, and the content, of each file.
fn files(folder: &Path) -> impl Iterator<Item = (String, String)> + use<> {
    fs::read_dir(folder).unwrap().map(|entry| {
        let path = entry.unwrap().path();
        (path.file_stem().unwrap().to_str().unwrap().to_owned(), fs::read_to_string(path).unwrap())
    })
}

async fn unpack(archive: PathBuf, into: &Path) {
    Cmd::new("tar").arg("-xzf").arg(archive).arg("-C").arg(into).run(Duration::from_secs(60)).await.unwrap();
}

/// A domain's lines, without those that libvirt would add by itself: the channel's controller, and the address that follows from a
/// drive's name.
fn hardware(domain: &str) -> Vec<&str> {
    const CONTROLLER: &str = r#"<controller type="virtio-serial" index="0"/>"#;
    let mut implied = None;
    let is_stated = |line: &&str| {
        let line = line.trim();
        if let Some(letter) = line.strip_prefix(r#"<target dev="sd"#).and_then(|rest| rest.bytes().next()) {
            let unit = letter - b'a';
            implied =
                Some(format!(r#"<address type="drive" controller="0" bus="0" target="0" unit="{unit}"/>"#));
        }
        !line.contains("<pvc:vm") && line != CONTROLLER && implied.as_deref() != Some(line)
    };
    let mut lines: Vec<&str> = domain.lines().filter(is_stated).collect();
    // With an address of its own, its place in the document does not matter.
    if let Some(start) = lines.iter().position(|line| line.trim() == CONTROLLER.replace("/>", ">")) {
        lines[start..].rotate_left(3);
    }
    lines
}

/// Guests find the same hardware and the same bytes.
async fn vms_are_the_same(bench: &Bench, format: u32) {
    let release = release(format);
    for (vm, was) in files(&release.join("domains")) {
        let dump = bench.typed(&format!("vm dump {vm}")).await;
        assert_eq!(hardware(&dump), hardware(&was), "{vm}");
    }
    // The stored nodes count as reachable before they have reported their new release.
    eventually("a higher feature level", bench.limit, async || {
        let status: Value = serde_json::from_str(&bench.typed("cluster status -o json").await).unwrap();
        (status["level"].as_u64() > Some(format.into())).then_some(())
    })
    .await;
    let home = bench.home().display().to_string();
    unpack(release.join("vm-export.tar.gz"), &bench.home()).await;
    bench.typed(&format!("vm import {home}/export --name imported")).await;
    for line in fs::read_to_string(release.join("volumes.sha256")).unwrap().lines() {
        let (sum, file) = line.split_once("  ").unwrap();
        bench.typed(&format!("storage volume export {} {home}/{file}", file.trim_end_matches(".img"))).await;
        let now = Cmd::new("sha256sum").arg(bench.home().join(file)).run(bench.limit).await.unwrap();
        assert!(now.stdout_text().starts_with(sum), "{file}");
    }
    bench.typed("vm snapshot roll-back web1 first").await;
}

/// Uses the disk that `vms_are_the_same` has exported.
async fn backups_are_restored_and_continued(bench: &Bench) {
    bench.typed("backup restore web1 --disk web1-root --as restored").await;
    let restored = bench.home().join("restored.img");
    bench.typed(&format!("storage volume export restored {}", restored.display())).await;
    assert!(fs::read(restored).unwrap() == fs::read(bench.home().join("web1-root.img")).unwrap());
    bench.typed("backup restore win1 --as win2").await;
    bench.typed("backup create web1").await;
    assert_eq!(bench.json("backup list web1").await["backups"].as_array().unwrap().len(), 2);
}

async fn the_audit_log_is_whole(bench: &Bench, release: &Path) {
    let export = bench.home().join("audit.jsonl");
    bench.typed(&format!("cluster audit --export {}", export.display())).await;
    let entries = |file: PathBuf| -> Vec<Value> {
        fs::read_to_string(file).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let now = entries(export);
    for was in entries(release.join("audit.jsonl")) {
        let is_same =
            |entry: &Value| was.as_object().unwrap().iter().all(|(key, value)| entry[key] == *value);
        assert!(now.iter().any(is_same), "{was} is gone");
    }
}

async fn is_opened_whole(format: u32) {
    // The clusters of all releases have the same name.
    let _alone = lock(NAME);
    let release = release(format);
    let bench = Bench::named(NAME.to_owned());
    bench.require_pvcd();
    unpack(release.join("local-cluster.tar.gz"), bench.state()).await;
    enter_a_network_of_its_own().await;
    bench.local(&["up"]).await;
    compare(&bench, &release, &[]).await;
    if format >= 2 {
        vms_are_the_same(&bench, format).await;
    }
    if format >= 3 {
        backups_are_restored_and_continued(&bench).await;
        the_audit_log_is_whole(&bench, &release).await;
    }
    bench.down().await;

    let bench = Bench::up(&["--hosts", "1"]).await;
    let backup = release.join("cluster.backup");
    bench.pvc(&["cluster", "restore", backup.to_str().expect("text"), "-y"]).await;
    compare(&bench, &release, &NOT_RESTORED).await;
    if format >= 3 {
        assert_eq!(bench.field("backup plan list", "/plans/0/spec/keep").await, "8w");
    }
    bench.down().await;
}

#[tokio::test]
async fn a_cluster_of_format_1_is_opened_whole() {
    is_opened_whole(1).await;
}

#[tokio::test]
async fn a_cluster_of_format_2_is_opened_whole() {
    is_opened_whole(2).await;
}

#[tokio::test]
async fn a_cluster_of_format_3_is_opened_whole() {
    is_opened_whole(3).await;
}
