//! Checks that the stored data of a released version can be used: a cluster from its disks starts, and its backup can
//! be restored.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pvc_process::Cmd;
use serde_json::Value;

use crate::bench::{Bench, eventually, nothing_is_left};

/// The stored data contains this name.
const NAME: &str = "compat";

/// Lists that a restore into a cluster of one host leaves as they are.
const NOT_RESTORED: [&str; 5] = ["network-list", "network-peer-list", "node-list", "token-list", "user-list"];

pub fn release(format: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../compat/{format}"))
}

/// Fields that depend on the present state, not on the stored data.
const OF_NOW: [&str; 11] = [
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

/// The stored cluster has fixed addresses. The cluster of another test may use them now.
async fn up_when_its_addresses_are_free(bench: &Bench) {
    eventually("the addresses of the stored cluster", Duration::from_secs(600), async || {
        match bench.try_local(&["up"]).await {
            Ok(_) => Some(()),
            Err(error) if error.to_string().contains("are used by something else") => None,
            Err(error) => panic!("{error}"),
        }
    })
    .await;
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

/// Guests find the same hardware and the same bytes.
async fn vms_are_the_same(bench: &Bench, release: &Path) {
    for (vm, was) in files(&release.join("domains")) {
        let dump = bench.typed(&format!("vm dump {vm}")).await;
        let hardware: Vec<&str> = dump.lines().filter(|line| !line.contains("<pvc:vm")).collect();
        assert_eq!(hardware, was.lines().collect::<Vec<_>>(), "{vm}");
    }
    // The stored nodes count as reachable before they have reported their new release.
    eventually("a higher feature level", bench.limit, async || {
        let status: Value = serde_json::from_str(&bench.typed("cluster status -o json").await).unwrap();
        (status["level"].as_u64() > Some(2)).then_some(())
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

/// One test for all releases, because their clusters have the same name and addresses.
#[tokio::test]
async fn released_clusters_and_their_backups_are_opened_whole() {
    for format in [1, 2] {
        let (release, bench) = (release(format), Bench::named(NAME.to_owned()));
        bench.require_pvcd();
        unpack(release.join("local-cluster.tar.gz"), bench.state()).await;
        up_when_its_addresses_are_free(&bench).await;
        compare(&bench, &release, &[]).await;
        if format > 1 {
            vms_are_the_same(&bench, &release).await;
        }
        bench.local(&["down"]).await;

        bench.local(&["up", "--hosts", "1"]).await;
        let backup = release.join("cluster.backup");
        bench.pvc(&["cluster", "restore", backup.to_str().expect("text"), "-y"]).await;
        compare(&bench, &release, &NOT_RESTORED).await;
        bench.local(&["down"]).await;
        nothing_is_left(&bench);
    }
}
