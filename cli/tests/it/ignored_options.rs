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
