//! An operation is one request. Finds commands of `pvc` and actions of the web interface that send several changing ones.

use std::collections::BTreeSet;
use std::path::Path;

/// The file, the methods, and why the server can't do it alone.
const EXCEPTIONS: &[(&str, &str, &str)] = &[
    ("cli/src/commands/api/deploy.rs", "CreateVm StartVm", INSTALLER),
    ("cli/src/commands/api/found.rs", "DeleteNetwork DeleteRule RevokeCertificate", INSTALLER),
    ("cli/src/commands/api/found.rs", "DeleteVm ShutdownVm", INSTALLER),
    ("cli/src/commands/enrollment.rs", "CloseEnrollment OpenEnrollment", "it sends only one of them"),
    ("cli/src/commands/backups/cluster.rs", "PlanClusterRestore RestoreFromRepository", PLAN),
    ("cli/src/commands/backups/restore.rs", "DeleteBackups PlanBackupDeletion", PLAN),
    ("cli/src/commands/backups/restore.rs", "PlanRestore RestoreBackup", PLAN),
    ("cli/src/commands/cluster_import.rs", "ImportCluster PlanClusterImport", PLAN),
    ("cli/src/commands/layout.rs", "ApplyLayout PlanLayout", PLAN),
    ("cli/src/commands/storage/image.rs", "CancelTask DeleteVolume", FILES),
    ("webui/src/actions/room.ts", "MigrateVm StartVm", COMPLETE),
    ("webui/src/actions/vm-copy.ts", "ExportVm FinishExport", FILES),
    ("webui/src/actions/vm-copy.ts", "ImportVm UploadFirmwareFile", FILES),
    ("webui/src/actions/vm-create.ts", "CreateVm StartVm", COMPLETE),
    ("webui/src/files/volume.ts", "CancelTask CreateVolume DeleteVolume", FILES),
];
const INSTALLER: &str = "an installer that needs root, and creates the HTTP API";
const PLAN: &str = "the plan changes nothing; it is a POST for its body";
const FILES: &str = "only the client has the files";
const COMPLETE: &str = "each request is an operation of its own, and leaves nothing temporary";

/// A function, or one arm of a `match`, or a declaration in TypeScript.
fn parts(text: &str) -> Vec<String> {
    let code = text.split("#[cfg(test)]").next().unwrap_or_default();
    let mut parts = vec![String::new()];
    for line in code.lines() {
        let is_arm = line.contains("Command::") && line.contains("=>");
        if is_arm || line.contains(" action(") || line.starts_with(|c: char| c.is_ascii_alphabetic()) {
            parts.push(String::new());
        }
        parts.last_mut().unwrap().push_str(line);
    }
    parts.retain(|part| !part.starts_with("use ") && !part.starts_with("import "));
    parts
}

fn find(path: &Path, name: &str, found: &mut BTreeSet<(String, String)>) {
    if path.is_dir() {
        for entry in std::fs::read_dir(path).unwrap().map(Result::unwrap) {
            find(&entry.path(), &format!("{name}/{}", entry.file_name().display()), found);
        }
        return;
    }
    let changing = || {
        pvc_proto::methods().iter().filter(|it| it.public && it.http.is_some_and(|rule| rule.verb != "GET"))
    };
    for part in parts(&std::fs::read_to_string(path).unwrap()) {
        let words: BTreeSet<&str> = part.split(|c: char| !c.is_alphanumeric()).collect();
        let is_sent = |it: &&pvc_proto::Method| {
            words.contains(it.input.rsplit('.').next().unwrap()) && name.ends_with(".rs")
                || part.contains(&format!("call('{}'", it.name))
        };
        let methods: BTreeSet<&str> = changing().filter(is_sent).map(|it| it.name).collect();
        if methods.len() > 1 {
            found.insert((name.to_owned(), Vec::from_iter(methods).join(" ")));
        }
    }
}

#[test]
fn no_client_sends_several_changing_requests() {
    let mut found = BTreeSet::new();
    for directory in ["cli/src/commands", "webui/src/actions", "webui/src/files"] {
        find(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(directory), directory, &mut found);
    }
    let allowed =
        EXCEPTIONS.iter().map(|(file, methods, _)| ((*file).to_owned(), (*methods).to_owned())).collect();
    assert_eq!(found, allowed, "make it a method of the server; a long operation is a task");
}
