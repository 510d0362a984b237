//! Checks that each crate's tests use the libraries as the whole workspace does, so that cargo compiles them once.

use std::collections::BTreeSet;
use std::process::Command;

/// The lines of `cargo tree`: packages with their features.
#[expect(
    clippy::disallowed_methods,
    reason = "xtask does not depend on pvc-process, and nextest sets the deadline"
)]
fn packages(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--prefix", "none", "--format", "{p} [{f}]"])
        // Without a target, the tree merges packages of build scripts with those of programs.
        .args(["--target", "host-tuple"])
        .args(selection)
        .current_dir(crate::root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

fn name(line: &str) -> &str {
    line.split(' ').next().unwrap()
}

#[test]
fn all_debug_builds_have_the_same_features() {
    let whole = packages(&["--workspace"]);
    let members = packages(&["--workspace", "--depth", "0"]);
    let mut selections: Vec<_> = members.iter().map(|member| vec!["--package", name(member)]).collect();
    selections.push(vec!["--workspace", "--edges", "no-dev"]);
    for selection in selections {
        let selected = packages(&selection);
        let differing: BTreeSet<_> = selected.difference(&whole).map(|line| name(line)).collect();
        let needed: Vec<_> = whole.iter().filter(|line| differing.contains(name(line))).collect();
        assert!(needed.is_empty(), "for {selection:?}, workspace-hack/Cargo.toml needs {needed:#?}");
    }
}
