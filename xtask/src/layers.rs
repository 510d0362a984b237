//! Checks the rules of ARCHITECTURE.md: which crate may depend on which, which libraries may be used in only one place,
//! the maximum length of a source file, and that the decisions about commands import each other in one direction only.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::circles;

/// Folder, package, and our own packages that it may depend on. Tests may depend on all packages.
const CRATES: &[(&str, &str, &[&str])] = &[
    ("model", "pvc-model", &[]),
    ("raft-store", "raft-store", &[]),
    ("atomic-file", "pvc-atomic-file", &[]),
    ("identity", "pvc-identity", &["pvc-atomic-file"]),
    ("process", "pvc-process", &[]),
    ("host", "pvc-host", &["pvc-atomic-file", "pvc-identity", "pvc-process"]),
    ("proto", "pvc-proto", &["pvc-model"]),
    ("seed", "pvc-seed", &["pvc-model"]),
    ("import", "pvc-import", &["pvc-model", "pvc-proto"]),
    ("client", "pvc-client", &["pvc-atomic-file", "pvc-model", "pvc-proto", "pvc-identity"]),
    (
        "coordinator",
        "pvc-coordinator",
        &[
            "pvc-import",
            "pvc-atomic-file",
            "pvc-model",
            "pvc-proto",
            "pvc-identity",
            "pvc-client",
            "pvc-seed",
            "raft-store",
        ],
    ),
    ("network", "pvc-network", &["pvc-atomic-file", "pvc-model", "pvc-process"]),
    ("backup", "pvc-backup", &["pvc-model", "pvc-proto"]),
    (
        "node",
        "pvc-node",
        &[
            "pvc-import",
            "pvc-atomic-file",
            "pvc-model",
            "pvc-proto",
            "pvc-identity",
            "pvc-client",
            "pvc-process",
            "pvc-host",
            "pvc-network",
            "pvc-coordinator",
            "pvc-seed",
            "raft-store",
        ],
    ),
    ("gateway", "pvc-gateway", &["pvc-model", "pvc-proto", "pvc-identity", "pvc-client"]),
    (
        "cli",
        "pvc-cli",
        &[
            "pvc-import",
            "pvc-atomic-file",
            "pvc-model",
            "pvc-proto",
            "pvc-identity",
            "pvc-client",
            "pvc-process",
            "raft-store",
        ],
    ),
    (
        "bootstrap",
        "pvc-bootstrap",
        &[
            "pvc-model",
            "pvc-proto",
            "pvc-identity",
            "pvc-client",
            "pvc-process",
            "pvc-host",
            "pvc-seed",
            "raft-store",
        ],
    ),
    (
        "local",
        "pvc-local",
        &["pvc-proto", "pvc-identity", "pvc-client", "pvc-process", "pvc-host", "pvc-bootstrap"],
    ),
    (
        "chaos-tests",
        "pvc-chaos-tests",
        &[
            "pvc-model",
            "pvc-proto",
            "pvc-identity",
            "pvc-client",
            "pvc-process",
            "pvc-coordinator",
            "pvc-network",
            "pvc-node",
            "raft-store-server",
            "raft-store",
        ],
    ),
    ("raft-store-server", "raft-store-server", &["pvc-process", "raft-store"]),
    (
        "benches",
        "pvc-benches",
        &[
            "pvc-model",
            "pvc-proto",
            "pvc-identity",
            "pvc-client",
            "pvc-process",
            "pvc-host",
            "raft-store-server",
            "raft-store",
        ],
    ),
    ("workspace-hack", "workspace-hack", &[]),
    ("xtask", "xtask", &["pvc-cli", "pvc-gateway", "pvc-bootstrap", "pvc-local", "pvc-node", "pvc-host"]),
];

/// The name of a library in source code, and the only place that may use it.
const NAMED_ONLY_IN: &[(&str, &str)] = &[
    ("openraft", "raft-store/"),
    ("sled", "raft-store/"),
    ("lettre", "node/src/daemon/outside/"),
    ("ureq", "node/src/daemon/outside/"),
    ("raft_engine", "raft-store/"),
    ("virt", "node/src/hypervisor/libvirt/"),
    ("ipmi_rs", "node/src/power/"),
    ("libloading", "node/src/ceph/"),
    ("rtnetlink", "network/"),
    ("rustic_core", "backup/"),
    ("object_store", "backup/"),
];

/// A folder whose files may not import each other in circles.
const DECISIONS: &str = "model/src/command";

/// Maximum length of a source file, in lines.
const LINES_MAX: usize = 700;

pub fn check(root: &Path) -> Result<()> {
    let mut broken = imports(root)?;
    for file in source_files(root)? {
        let text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        let shown = file.strip_prefix(root).unwrap_or(&file).display().to_string();
        // Skip this crate, because it contains the names as strings.
        if !shown.starts_with("xtask/") {
            broken.extend(names(&shown, &text));
        }
        let lines = text.lines().count();
        if lines > LINES_MAX {
            broken.push(format!(
                "{shown} has {lines} lines, more than {LINES_MAX}: give its parts files of their own"
            ));
        }
    }
    for circle in circles::find(&root.join(DECISIONS), "command")? {
        broken.push(format!("{DECISIONS}: files import each other in a circle: {circle}"));
    }
    if broken.is_empty() {
        println!("layers: {} crates, all arrows kept", CRATES.len());
        return Ok(());
    }
    bail!("the layers are not kept:\n  {}", broken.join("\n  "))
}

fn imports(root: &Path) -> Result<Vec<String>> {
    let mut broken = Vec::new();
    let ours: Vec<&str> = CRATES.iter().map(|(_, package, _)| *package).collect();
    for (dir, _, allowed) in CRATES {
        let path = root.join(dir).join("Cargo.toml");
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let manifest: toml::Table = text.parse().with_context(|| path.display().to_string())?;
        let dependencies = manifest.get("dependencies").and_then(|d| d.as_table());
        for name in dependencies.into_iter().flatten().map(|(name, _)| name.as_str()) {
            if ours.contains(&name) && !allowed.contains(&name) {
                broken.push(format!("{dir} imports {name}; it may import {allowed:?}"));
            }
        }
    }
    Ok(broken)
}

/// Finds libraries that a file uses although they belong to another place.
fn names(shown: &str, text: &str) -> Vec<String> {
    let mut broken = Vec::new();
    for (library, home) in NAMED_ONLY_IN {
        if shown.starts_with(home) || !text.contains(library) {
            continue;
        }
        let uses = |line: &&str| {
            let code = line.split("//").next().unwrap_or("");
            code.contains(&format!("use {library}::"))
                || code.contains(&format!("use {library};"))
                || code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').any(|word| {
                    word.starts_with(&format!("{library}::")) || word.starts_with(&format!("::{library}::"))
                })
        };
        if let Some(line) = text.lines().filter(|line| line.contains(library)).find(uses) {
            broken.push(format!("{shown} names {library}, which only {home} may: {}", line.trim()));
        }
    }
    broken
}

fn source_files(root: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut folders: Vec<PathBuf> = CRATES.iter().map(|(dir, ..)| root.join(dir)).collect();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layers_are_kept() {
        check(&crate::root()).expect("all arrows are kept");
    }

    #[test]
    fn a_broken_layer_is_found() {
        let found = |file: &str, text: &str| names(file, text).len();
        assert_eq!(found("cli/src/a.rs", "use openraft::Raft;"), 1);
        assert_eq!(found("node/src/agent/a.rs", "let c = virt::connect::Connect::open(uri);"), 1);
        assert_eq!(found("node/src/hypervisor/libvirt/a.rs", "use virt::domain::Domain;"), 0);
        assert_eq!(found("cli/src/a.rs", "// sled::Db is not for us\nlet virt_type = 1; recoiled::x();"), 0);
    }

    #[test]
    fn a_wrong_import_is_found() {
        let folder = tempfile::tempdir().expect("a folder");
        for (dir, package, _) in CRATES {
            let path = folder.path().join(dir);
            fs::create_dir(&path).expect("made");
            let wrong = if *dir == "model" { "raft-store = { workspace = true }" } else { "" };
            let text = format!("[package]\nname = \"{package}\"\n[dependencies]\n{wrong}\n");
            fs::write(path.join("Cargo.toml"), text).expect("written");
        }
        fs::create_dir_all(folder.path().join(DECISIONS)).expect("made");
        let error = check(folder.path()).expect_err("model imports raft-store").to_string();
        assert!(error.contains("model imports raft-store; it may import []"), "{error}");
    }
}
