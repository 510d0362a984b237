//! Options that would be ignored are refused. clap waives `requires` if the required option conflicts with a given one.

use crate::home::Home;

async fn assert_conflict(home: &Home, line: &str) {
    let ran = home.pvc(&Vec::from_iter(line.split(' '))).await;
    assert!(ran.exit == 2 && ran.err.contains("cannot be used with"), "{line}: {ran:?}");
}

#[tokio::test]
async fn the_options_of_a_rehearsal_start_no_real_restore() {
    let home = Home::new();
    for start in ["--start", "--instant"] {
        for option in ["--text=login", "--command=true", "--within=1m", "--hold=1h"] {
            assert_conflict(&home, &format!("cluster restore --from vault --yes {start} {option}")).await;
        }
    }
}

#[tokio::test]
async fn only_mail_has_a_name_for_ehlo() {
    let home = Home::new();
    for verb in ["add", "modify"] {
        for kind in ["--webhook", "--heartbeat"] {
            assert_conflict(&home, &format!("notify {verb} ops {kind} https://hook.test/a --ehlo b")).await;
        }
    }
}

#[tokio::test]
async fn only_a_bucket_is_undeleted() {
    let line = "backup repository add vault --directory /srv/vault --key-file key --undelete";
    assert_conflict(&Home::new(), line).await;
}

#[tokio::test]
async fn an_empty_value_does_not_widen_a_restore() {
    let home = Home::new();
    for option in ["--disk", "--cluster"] {
        let ran = home.pvc(&["backup", "restore", "web1", "--replace", "--yes", option, ""]).await;
        assert!(ran.exit == 2 && ran.err.contains("a value is required"), "{option}: {ran:?}");
    }
}

/// No cluster is asked.
async fn assert_refused(line: &str, says: &str) {
    let ran = Home::new().pvc(&Vec::from_iter(line.split(' '))).await;
    assert!(ran.exit == 2 && ran.err.contains(says), "{line}: {ran:?}");
}

#[tokio::test]
async fn an_empty_value_selects_no_other_data_and_no_other_node() {
    for line in [
        "storage volume export data data.raw --snapshot=",
        "storage volume clone data copy --snapshot=",
        "cluster restore --from vault --yes --cluster=",
        "cluster restore --from vault --yes --at=",
        "cluster restore --from vault --yes --state=",
        "token join --node=",
        "vm list --node=",
        "storage volume list --pool=",
        "network list --vm=",
        "affinity list --vm=",
        "node primary ",
        "node secondary ",
    ] {
        assert_refused(line, "a value is required").await;
    }
    for line in ["backup restore --replace --yes web1@", "backup test web1@", "backup files ls web1@"] {
        assert_refused(line, "@latest").await;
    }
}

#[tokio::test]
async fn an_empty_value_does_not_shorten_a_retention() {
    for option in ["--keep", "--copy-keep"] {
        assert_refused(&format!("backup plan modify nightly {option}="), "backups could expire").await;
    }
}

#[tokio::test]
async fn a_token_has_its_own_end() {
    assert_conflict(&Home::new(), "login --token-file token --expires 1h").await;
}

#[tokio::test]
async fn the_question_before_a_replacement_names_the_disk_that_is_overwritten() {
    assert_refused("storage osd replace 3 /dev/sdd --overwrite", "all data on /dev/sdd").await;
}

#[tokio::test]
async fn the_version_follows_the_output_format() {
    let home = Home::new();
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(home.pvc(&["version"]).await.out, format!("pvc {version}\n"));
    let ran = home.pvc(&["version", "-o", "json"]).await;
    let shown: serde_json::Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(shown["version"], version);
}
