//! Installs the node's certificate in the places where libvirt and QEMU look for it. That is its certificate of the
//! migration CA. Until it has one, it is that of the cluster's CA.
//!
//! ```text
//! CA/cacert.pem                                   the CA that libvirtd trusts
//! libvirt/{server,client}cert.pem                 the host's certificate, for both ends of a connection
//! libvirt/private/{server,client}key.pem
//! libvirt/private/pvc.toml                        all three from the migration CA, in one file
//! qemu/ca-cert.pem                                the same for migration, NBD and VNC
//! qemu/{server,client}-{cert,key}.pem
//! qemu/dh-params.pem
//! ```
//! All paths are below `/etc/pki`. libvirtd runs as root and can read its own keys. Debian runs QEMU as the
//! user `libvirt-qemu`. QEMU must be able to read its keys, because every live migration fails without them.
//! These keys therefore belong to the group `libvirt-qemu`.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::unistd::{Group, Uid};
use pvc_identity::{Credentials, Secret};
use serde::{Deserialize, Serialize};

use crate::durable_file::{self, FileError};

/// The directory in which libvirt and QEMU look.
pub const PKI_DIR: &str = "/etc/pki";
/// The files with which libvirt calls another host, below that directory.
pub const CA_FILE: &str = "CA/cacert.pem";
pub const CLIENT_CERTIFICATE_FILE: &str = "libvirt/clientcert.pem";
pub const CLIENT_KEY_FILE: &str = "libvirt/private/clientkey.pem";

/// The group with which Debian's packages run QEMU.
const QEMU_GROUP: &str = "libvirt-qemu";

const CERTIFICATE_MODE: u32 = 0o644;
const KEY_MODE: u32 = 0o600;
const GROUP_KEY_MODE: u32 = 0o640;

const MIGRATION_FILE: &str = "libvirt/private/pvc.toml";

/// The group ffdhe2048 of RFC 7919. Without a file, QEMU searches for a prime before each incoming migration. On a slow or busy
/// host that can take so long that it counts as hung.
const DH_PARAMETERS: &str = "\
-----BEGIN DH PARAMETERS-----
MIIBCAKCAQEA//////////+t+FRYortKmq/cViAnPTzx2LnFg84tNpWp4TZBFGQz
+8yTnc4kmz75fS/jY2MMddj2gbICrsRhetPfHtXV/WVhJDP1H18GbtCFY2VVPe0a
87VXE15/V8k1mE8McODmi3fipona8+/och3xWKE2rec1MKzKT0g6eXq8CrGCsyT7
YdEIqUuyyOP7uWrat2DX9GgdT0Kj3jlN9K5W7edjcrsZCwenyO4KbXCeAvzhzffi
7MA0BM0oNC9hkXL+nOmFg/+OTxIy7vKBg8P+OxtMb61zO7X8vC7CIAXFjvGDfRaD
ssbzSibBsu/6iGtCOGEoXJf//////////wIBAg==
-----END DH PARAMETERS-----
";

/// What libvirt and QEMU show and trust, in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The cluster and the node.
    holder: String,
    pub key: String,
    pub certificate: String,
    pub roots: String,
}

impl Bundle {
    pub fn new(node: &Credentials, key: &Secret, certificate: String, roots: String) -> Self {
        Bundle { holder: holder(node), key: key.expose().to_owned(), certificate, roots }
    }

    /// The stored bundle of the migration CA. None: there is none for this node of this cluster.
    pub fn load(pki: &Path, node: &Credentials) -> Result<Option<Self>, FileError> {
        let text = durable_file::read_text_if_there(&pki.join(MIGRATION_FILE))?;
        Ok(text.and_then(|text| toml::from_str::<Self>(&text).ok()).filter(|own| own.holder == holder(node)))
    }

    /// From now on, [`lay_out`] installs this bundle.
    pub fn save(&self, pki: &Path) -> Result<(), FileError> {
        let text = toml::to_string(self).expect("texts can be written as TOML");
        durable_file::write(&pki.join(MIGRATION_FILE), text.as_bytes(), KEY_MODE)
    }

    fn current(pki: &Path, node: &Credentials) -> Result<Self, FileError> {
        let of_cluster =
            || Self::new(node, node.key_pem(), node.short_chain_pem(), node.ca_bundle_pem().to_owned());
        Ok(Self::load(pki, node)?.unwrap_or_else(of_cluster))
    }
}

fn holder(node: &Credentials) -> String {
    format!("{}/{}", node.leaf().cluster_id, node.leaf().identity)
}

/// Mode and group of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Access {
    mode: u32,
    /// None: the group does not matter.
    group: Option<u32>,
}

impl Access {
    /// For QEMU's keys: QEMU's group can read them, if this host has that group. Only root can give files to
    /// a group.
    fn of_qemu_keys() -> Self {
        let group =
            if Uid::effective().is_root() { Group::from_name(QEMU_GROUP).ok().flatten() } else { None };
        match group {
            Some(group) => Access { mode: GROUP_KEY_MODE, group: Some(group.gid.as_raw()) },
            None => Access { mode: KEY_MODE, group: None },
        }
    }

    fn is_of(self, path: &Path) -> Result<bool, FileError> {
        let found = path.metadata().map_err(|source| FileError::new("look at", path, source))?;
        let mode = found.permissions().mode() & 0o7777;
        Ok(mode == self.mode && self.group.is_none_or(|group| found.gid() == group))
    }
}

/// All files with their content and access rights, in the order in which they are written.
/// `libvirt/servercert.pem` comes last, because libvirtd does not listen without it.
fn files(bundle: &Bundle) -> Vec<(&'static str, &str, Access)> {
    let (ca, key, certificate) = (&*bundle.roots, &*bundle.key, &*bundle.certificate);
    let public = Access { mode: CERTIFICATE_MODE, group: None };
    let of_root = Access { mode: KEY_MODE, group: None };
    let of_qemu = Access::of_qemu_keys();
    vec![
        (CA_FILE, ca, public),
        ("qemu/ca-cert.pem", ca, public),
        ("qemu/dh-params.pem", DH_PARAMETERS, public),
        ("qemu/server-key.pem", key, of_qemu),
        ("qemu/server-cert.pem", certificate, public),
        ("qemu/client-key.pem", key, of_qemu),
        ("qemu/client-cert.pem", certificate, public),
        (CLIENT_KEY_FILE, key, of_root),
        (CLIENT_CERTIFICATE_FILE, certificate, public),
        ("libvirt/private/serverkey.pem", key, of_root),
        ("libvirt/servercert.pem", certificate, public),
    ]
}

/// Whether the file exists with this content and these access rights.
fn is_in_place(path: &Path, content: &str, access: Access) -> Result<bool, FileError> {
    Ok(durable_file::read_text_if_there(path)?.as_deref() == Some(content) && access.is_of(path)?)
}

/// Writes a node's credentials to where libvirt and QEMU look, below `pki` (normally [`PKI_DIR`]). Files that
/// are already correct are not changed, so this function can be called at any time. Returns the files that it
/// has written. A running libvirtd continues to use the old certificate. After a change, it needs `virt-admin
/// server-update-tls libvirtd` or a restart.
pub fn lay_out(pki: &Path, credentials: &Credentials) -> Result<Vec<PathBuf>, FileError> {
    for (folder, mode) in [("CA", 0o755), ("libvirt", 0o755), ("libvirt/private", 0o700), ("qemu", 0o755)] {
        durable_file::make_directory(&pki.join(folder), mode)?;
    }
    let mut written = Vec::new();
    let bundle = Bundle::current(pki, credentials)?;
    for (name, content, access) in files(&bundle) {
        let path = pki.join(name);
        if !is_in_place(&path, content, access)? {
            durable_file::write_for_group(&path, content.as_bytes(), access.mode, access.group)?;
            written.push(path);
        }
    }
    Ok(written)
}

/// The files below `pki` that [`lay_out`] has written for the same cluster and node, also with an older certificate.
pub fn laid_out(pki: &Path, credentials: &Credentials) -> Result<Vec<PathBuf>, FileError> {
    let bundle = Bundle::current(pki, credentials)?;
    let read = |name: &str| durable_file::read_text_if_there(&pki.join(name));
    let ours = match (read("libvirt/servercert.pem")?, read("libvirt/private/serverkey.pem")?, read(CA_FILE)?)
    {
        (Some(certificate), Some(key), Some(ca)) => Credentials::new(certificate, Secret::new(key), ca)
            .is_ok_and(|found| {
                let (found, own) = (found.leaf(), credentials.leaf());
                found.cluster_id == own.cluster_id && found.identity == own.identity
            }),
        _ => false,
    };
    let mut found = Vec::new();
    for (name, content, _) in files(&bundle) {
        if let Some(text) = read(name)?
            && (ours || text == content)
        {
            found.push(pki.join(name));
        }
    }
    found.extend(Bundle::load(pki, credentials)?.map(|_| pki.join(MIGRATION_FILE)));
    Ok(found)
}

/// The first file below `pki` that has other content or access rights than it should. `None`: all files are
/// correct.
pub fn first_difference(pki: &Path, credentials: &Credentials) -> Result<Option<PathBuf>, FileError> {
    let bundle = Bundle::current(pki, credentials)?;
    for (name, content, access) in files(&bundle) {
        let path = pki.join(name);
        if !is_in_place(&path, content, access)? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use jiff::Timestamp;
    use pvc_identity::{Ca, KeyPair, LeafSpec};

    use super::*;

    fn credentials() -> Credentials {
        let ca = Ca::create("0190b5a0-0000-7000-8000-000000000001", Timestamp::now()).unwrap();
        let key = KeyPair::generate().unwrap();
        let leaf = LeafSpec::node("hv1", []).unwrap();
        let chain = ca.sign(&key.csr_pem().unwrap(), &leaf, Timestamp::now()).unwrap();
        Credentials::new(chain, key.pem(), ca.cert_pem()).unwrap()
    }

    fn access(path: &Path) -> (u32, u32) {
        let found = fs::metadata(path).unwrap();
        (found.permissions().mode() & 0o7777, found.gid())
    }

    #[test]
    fn qemu_s_group_reads_qemu_s_keys_and_no_others() {
        let pki = tempfile::tempdir().unwrap();
        lay_out(pki.path(), &credentials()).unwrap();
        let group = Group::from_name(QEMU_GROUP).unwrap().filter(|_| Uid::effective().is_root());
        let own = access(pki.path()).1;
        let expected = group.map_or((0o600, own), |group| (0o640, group.gid.as_raw()));
        for key in ["qemu/server-key.pem", "qemu/client-key.pem"] {
            assert_eq!(access(&pki.path().join(key)), expected, "{key}");
        }
        for key in ["libvirt/private/serverkey.pem", "libvirt/private/clientkey.pem"] {
            assert_eq!(access(&pki.path().join(key)), (0o600, own), "{key}");
        }
    }

    #[test]
    fn only_files_of_the_same_node_are_found_again() {
        let pki = tempfile::tempdir().unwrap();
        let (first, second) = (credentials(), credentials());
        assert!(laid_out(pki.path(), &first).unwrap().is_empty());
        lay_out(pki.path(), &first).unwrap();
        assert_eq!(laid_out(pki.path(), &second).unwrap().len(), 11, "the certificate was renewed");
        fs::write(pki.path().join("CA/cacert.pem"), "of somebody else").unwrap();
        assert_eq!(laid_out(pki.path(), &first).unwrap().len(), 10);
        assert_eq!(laid_out(pki.path(), &second).unwrap(), [pki.path().join("qemu/dh-params.pem")]);
    }

    #[test]
    fn keys_with_other_rights_are_laid_out_again() {
        let pki = tempfile::tempdir().unwrap();
        let credentials = credentials();
        assert_eq!(lay_out(pki.path(), &credentials).unwrap().len(), 11);
        assert!(lay_out(pki.path(), &credentials).unwrap().is_empty());
        let key = pki.path().join("qemu/server-key.pem");
        fs::set_permissions(&key, fs::Permissions::from_mode(0o400)).unwrap();
        assert_eq!(first_difference(pki.path(), &credentials).unwrap(), Some(key.clone()));
        assert_eq!(lay_out(pki.path(), &credentials).unwrap(), [key]);
        assert_eq!(first_difference(pki.path(), &credentials).unwrap(), None);
    }
}
