//! The question before a VM or a volume loses data.
//!
//! What must never happen here: the answer counts for another object that has got the name while the question was open.

use pvc_proto::v1::Meta;

use super::storage::volume;
use super::vm;
use crate::context::Context;
use crate::failure::{Exit, Failure};

/// `subject` is such as "vm/web1" or "volume/data@old". Returns the object's revision for `expected_revision`; 0 with `-y`.
pub async fn confirm(cx: &mut Context<'_>, subject: &str, what: &str) -> Result<u64, Failure> {
    if !cx.asks() {
        return cx.confirm(subject, what).map(|()| 0);
    }
    let before = meta(cx, subject).await?;
    cx.confirm(subject, what)?;
    let after = meta(cx, subject).await?;
    if after.uid != before.uid {
        let detail = "it was renamed, removed or replaced since the question; nothing was changed";
        return Err(
            Failure::new(Exit::Conflict, subject, detail).help("check it, and give the command again")
        );
    }
    Ok(after.revision)
}

/// Empty if the object does not exist.
async fn meta(cx: &mut Context<'_>, subject: &str) -> Result<Meta, Failure> {
    let name = subject.split(['/', '@']).nth(1).unwrap_or_default();
    let found = if subject.starts_with("vm/") {
        vm::get(cx, name).await.map(|vm| vm.meta)
    } else {
        volume::get(cx, name).await.map(|volume| volume.meta)
    };
    match found {
        Err(failure) if failure.exit == Exit::NotFound => Ok(Meta::default()),
        found => found.map(Option::unwrap_or_default),
    }
}
