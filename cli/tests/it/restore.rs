//! Tests the command line of `pvc cluster restore`.

use crate::home::Home;

#[tokio::test]
async fn a_file_is_not_restored_with_the_options_of_a_repository() {
    let home = Home::new();
    let file = home.write("cluster.pvc", "");
    for option in
        ["--dry-run", "--rehearse", "--tag=web", "--at=2026-12-01", "--hold=1h", "--pool=a=b", "--start"]
    {
        let ran = home.pvc(&["cluster", "restore", &file, option, "--yes"]).await;
        assert!(ran.exit == 2 && ran.err.contains("cannot be used with"), "{option}: {ran:?}");
    }
}
