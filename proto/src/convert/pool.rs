//! Storage pools outside Ceph.

use pvc_model::pool::{PoolKind, PoolSpec};
use pvc_model::{Pool, Rejection};

use super::meta::{meta, subject};
use super::refuse::{FieldPath, WireEnum, wire_enum};
use crate::v1;

wire_enum!(v1::PoolKind, PoolKind, { Directory, LocalDirectory, LvmThin });

const PATH_BYTES_MAX: usize = 1024;

impl From<&Pool> for v1::Pool {
    fn from(pool: &Pool) -> Self {
        let spec = v1::PoolSpec {
            kind: v1::PoolKind::from(pool.spec.kind).into(),
            path: pool.spec.path.clone(),
            nodes: pool.spec.nodes.iter().map(ToString::to_string).collect(),
        };
        v1::Pool { meta: Some((&pool.meta).into()), spec: Some(spec) }
    }
}

impl TryFrom<&v1::Pool> for Pool {
    type Error = Rejection;

    fn try_from(wire: &v1::Pool) -> Result<Self, Rejection> {
        let subject = subject("pool", wire.meta.as_ref());
        let root = FieldPath::new(&subject);
        let at = root.field("spec");
        Ok(Pool {
            meta: meta(&root, wire.meta.as_ref())?,
            spec: pool_spec(&at, at.present(wire.spec.as_ref())?)?,
        })
    }
}

pub fn pool_spec(at: &FieldPath<'_>, wire: &v1::PoolSpec) -> Result<PoolSpec, Rejection> {
    let kind = PoolKind::from_wire(wire.kind, &at.field("kind"))?;
    Ok(PoolSpec {
        kind,
        path: path(&at.field("path"), kind, wire.path.trim())?,
        nodes: at.names("nodes", &wire.nodes)?,
    })
}

/// One spelling for each place, so that two pools at the same place are recognised.
fn path(at: &FieldPath<'_>, kind: PoolKind, text: &str) -> Result<String, Rejection> {
    at.at_most(text.len(), PATH_BYTES_MAX, "bytes")?;
    let mut parts: Vec<&str> = text.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    // A stored path is trimmed when it is read, so it must not end with a blank.
    while let Some(last) = parts.pop().map(str::trim_end) {
        if !matches!(last, "" | ".") {
            parts.push(last);
            break;
        }
    }
    let is_plain = !parts.is_empty() && !parts.contains(&"..") && !text.contains(char::is_control);
    if kind != PoolKind::LvmThin {
        let path = (is_plain && text.starts_with('/')).then(|| format!("/{}", parts.join("/")));
        return path.ok_or_else(|| at.refuse("path-absolute", "must be a directory such as /srv/vms"));
    }
    let is_name = |name: &str| {
        !name.starts_with('-') && name.chars().all(|c| c.is_ascii_alphanumeric() || "+_.-".contains(c))
    };
    match parts[..] {
        [group, pool] | ["dev", group, pool] if is_plain && is_name(group) && is_name(pool) => {
            Ok(format!("{group}/{pool}"))
        }
        _ => Err(at.refuse("bad-name", "must be a volume group and a thin pool in it, such as vg0/data")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_accepted_path_is_read_again_as_it_is() {
        let read = |path: &str| {
            let wire = v1::PoolSpec {
                kind: v1::PoolKind::Directory.into(),
                path: path.to_owned(),
                ..Default::default()
            };
            pool_spec(&FieldPath::new("pool/fast"), &wire).ok().map(|spec| spec.path)
        };
        for path in ["/srv/my vms", " /srv//my vms/. ", "/srv/my vms / /"] {
            assert_eq!(read(path).as_deref(), Some("/srv/my vms"), "{path}");
        }
        for path in ["/ /", "/ /.", "/srv/.. /"] {
            assert_eq!(read(path), None, "{path}");
        }
    }
}
