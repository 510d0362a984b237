//! Recognises the exports and backups of the Python PVC's VMs. Their disks are in formats that only `rbd` reads.

use pvc_model::Rejection;
use serde_json::Value;

/// The way to import such a file. None: it is something else.
pub(super) fn recognised(text: &str) -> Option<Rejection> {
    let export: Value = serde_json::from_str(text).ok()?;
    export.get("vm_detail")?;
    let read = if export.get("incremental_parent").is_some_and(Value::is_string) {
        "in the directory of its full export: rbd import --export-format 2 POOL.IMAGE.rbdimg POOL/IMAGE\n\
         then here: rbd import-diff POOL.IMAGE.rbddiff POOL/IMAGE"
    } else {
        "for each disk: rbd import --export-format 2 POOL.IMAGE.rbdimg POOL/IMAGE"
    };
    let help = format!(
        "{read}\nthen, with the old cluster's backup: pvc cluster import old.json --vm NAME\n\
         or, for a disk alone: pvc storage volume adopt POOL/IMAGE"
    );
    Some(
        Rejection::invalid(
            "export-of-python-pvc",
            "backup",
            "it is an export of the Python PVC, whose disks only rbd can read",
        )
        .help(help),
    )
}

/// For a JSON file that is given as a VM's descriptor.
pub(crate) fn refusal(text: &str) -> Rejection {
    recognised(text).unwrap_or_else(|| {
        crate::unreadable("it does not describe a VM")
            .help("for a backup of a Python PVC: pvc cluster import FILE")
    })
}
