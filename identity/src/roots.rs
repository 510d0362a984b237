//! The folder of the CA on a coordinator, also while the CA is being rolled from one root to the next.
//!
//! ```text
//! root.pem     the root that signs, then the others that are trusted
//! root.key     the key of the root that signs
//! others.key   the keys of the others; only while there are any
//! ```
//! What never happens here: a moment at which a key that is still needed is in no file.

use std::fs;
use std::io;
use std::path::Path;

use rustls::pki_types::{CertificateDer, pem::PemObject as _};

use crate::ca::{Ca, CaError, read_key};
use crate::durable_file::{self, SECRET_MODE};
use crate::key::KeyPair;
use crate::pin::CaPin;
use crate::secret::Secret;

const CERTIFICATES: &str = "root.pem";
const KEY: &str = "root.key";
const OTHER_KEYS: &str = "others.key";

pub(crate) const CERTIFICATE_END: &str = "-----END CERTIFICATE-----";
pub(crate) const KEY_END: &str = "-----END PRIVATE KEY-----";

/// The CA's roots, the one that signs first.
#[derive(Debug, Clone)]
pub struct Roots(Vec<Root>);

#[derive(Debug, Clone)]
struct Root {
    pin: CaPin,
    cert_pem: String,
    /// None: it is trusted, and this coordinator can't sign with it.
    key_pem: Option<Secret>,
}

impl Roots {
    /// Reads the folder.
    pub fn load(dir: &Path) -> Result<Self, CaError> {
        let path = dir.join(CERTIFICATES);
        let ca_pem = fs::read_to_string(&path).map_err(|source| CaError::Read { path, source })?;
        let others = match read_key(&dir.join(OTHER_KEYS)) {
            Err(CaError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => String::new(),
            read => read?,
        };
        Self::parse(&ca_pem, &Secret::new(read_key(&dir.join(KEY))?), &Secret::new(others))
    }

    /// Puts them together from what [`Roots::ca_pem`], [`Roots::key_pem`] and [`Roots::other_keys_pem`] told.
    pub fn parse(ca_pem: &str, key_pem: &Secret, other_keys_pem: &Secret) -> Result<Self, CaError> {
        let keys: Vec<Secret> = [key_pem, other_keys_pem]
            .into_iter()
            .flat_map(|text| pieces(text.expose(), KEY_END))
            .map(Secret::new)
            .collect();
        let mut roots: Vec<Root> = Vec::new();
        for cert_pem in pieces(ca_pem, CERTIFICATE_END) {
            let cert = CertificateDer::from_pem_slice(cert_pem.as_bytes())
                .map_err(|_| CaError::NotOurs("it is not a PEM certificate"))?;
            let pin = CaPin::of_certificate(&cert).map_err(|_| CaError::NotOurs("it has no public key"))?;
            let fits = |key: &&Secret| KeyPair::from_pem(key).is_ok_and(|key| key.fits(&cert));
            let key_pem = keys.iter().find(fits).cloned();
            roots.push(Root { pin, cert_pem, key_pem });
        }
        match roots.first() {
            None => Err(CaError::NotOurs("it is not a PEM certificate")),
            Some(Root { key_pem: None, .. }) => Err(CaError::KeyMismatch),
            Some(_) => Ok(Self(roots)),
        }
    }

    /// Writes the folder. Cut off anywhere, it can be read, and has either order.
    pub fn save(&self, dir: &Path) -> Result<(), CaError> {
        let write = |name: &str, content: &str, mode| {
            let path = dir.join(name);
            durable_file::write(&path, content, mode).map_err(|source| CaError::Write { path, source })
        };
        // Until the end the folder has all keys, those before and those from now on.
        let before = Self::load(dir).map(|roots| roots.all_keys()).unwrap_or_default();
        let all = before + &self.all_keys();
        write(OTHER_KEYS, &all, SECRET_MODE)?;
        write(CERTIFICATES, &self.ca_pem(), durable_file::PUBLIC_MODE)?;
        write(KEY, self.key_pem().expose(), SECRET_MODE)?;
        match self.other_keys_pem().expose() {
            "" => forget_other_keys(dir),
            others => write(OTHER_KEYS, others, SECRET_MODE),
        }
    }

    pub(crate) fn all_keys(&self) -> String {
        self.0.iter().filter_map(|root| root.key_pem.as_ref()).map(Secret::expose).collect()
    }

    /// All that are trusted, the one that signs first.
    pub fn ca_pem(&self) -> String {
        self.0.iter().map(|root| root.cert_pem.as_str()).collect()
    }

    pub fn key_pem(&self) -> Secret {
        self.0.first().and_then(|root| root.key_pem.clone()).unwrap_or_else(|| Secret::new(""))
    }

    pub fn other_keys_pem(&self) -> Secret {
        Secret::new(Self(self.0.iter().skip(1).cloned().collect()).all_keys())
    }

    /// Fingerprints, that of the one that signs first.
    pub fn pins(&self) -> Vec<CaPin> {
        self.0.iter().map(|root| root.pin).collect()
    }

    /// The CA as it signs now.
    pub fn ca(&self) -> Result<Ca, CaError> {
        Ca::from_pem(&self.ca_pem(), &self.key_pem())
    }

    /// One of the roots by itself; None: its key is not here.
    pub fn alone(&self, pin: CaPin) -> Option<Result<Ca, CaError>> {
        let root = self.0.iter().find(|root| root.pin == pin)?;
        Some(Ca::from_pem(&root.cert_pem, root.key_pem.as_ref()?))
    }

    /// Trusts another one beside them.
    #[must_use]
    pub fn with(mut self, other: &Ca) -> Self {
        self.0.retain(|root| root.pin != other.pin());
        let (cert_pem, key_pem) = (other.cert_pem().to_owned(), Some(other.key_pem().clone()));
        self.0.push(Root { pin: other.pin(), cert_pem, key_pem });
        self
    }

    /// The same roots, of which this one signs. None: it is not among them, or its key is not here.
    pub fn signing_by(&self, pin: CaPin) -> Option<Self> {
        let (mut first, others): (Vec<Root>, Vec<Root>) =
            self.0.iter().cloned().partition(|root| root.pin == pin);
        first.first()?.key_pem.as_ref()?;
        first.extend(others);
        Some(Self(first))
    }

    /// This root alone. None: it is not among them, or its key is not here.
    pub fn only(&self, pin: CaPin) -> Option<Self> {
        let mut roots = self.signing_by(pin)?;
        roots.0.truncate(1);
        Some(roots)
    }
}

/// A key that fits this certificate, among those beside the one that signs: the roots were exchanged, and a crash came before
/// their keys were.
pub(crate) fn key_beside(key_path: &Path, cert_pem: &str) -> Option<Secret> {
    let others = fs::read_to_string(key_path.with_file_name(OTHER_KEYS)).ok()?;
    let cert = CertificateDer::from_pem_slice(cert_pem.as_bytes()).ok()?;
    let keys = pieces(&others, KEY_END).into_iter().map(Secret::new);
    keys.into_iter().find(|key| KeyPair::from_pem(key).is_ok_and(|key| key.fits(&cert)))
}

/// A folder that is given a new root alone has no use for the keys of others.
pub(crate) fn forget_other_keys(dir: &Path) -> Result<(), CaError> {
    let path = dir.join(OTHER_KEYS);
    match fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(CaError::Write { path, source }),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The parts of a PEM text, each with its last line.
pub(crate) fn pieces(text: &str, end: &str) -> Vec<String> {
    let mut pieces: Vec<String> = Vec::new();
    let mut piece = String::new();
    for line in text.lines() {
        if piece.is_empty() && line.trim().is_empty() {
            continue;
        }
        piece.push_str(line);
        piece.push('\n');
        if line.trim() == end {
            pieces.push(std::mem::take(&mut piece));
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;

    fn ca() -> Ca {
        Ca::create("c-1", Timestamp::now()).unwrap()
    }

    /// The folder of one root, as a release wrote it.
    fn released(dir: &Path, ca: &Ca) {
        ca.save(&dir.join(CERTIFICATES), &dir.join(KEY)).unwrap();
    }

    #[test]
    fn a_folder_that_was_never_rolled_stays_as_it_is_byte_by_byte() {
        let dir = tempfile::tempdir().unwrap();
        released(dir.path(), &ca());
        let read = || [CERTIFICATES, KEY].map(|name| fs::read(dir.path().join(name)).unwrap());
        let before = read();
        Roots::load(dir.path()).unwrap().save(dir.path()).unwrap();
        assert_eq!(read(), before);
        assert!(!dir.path().join(OTHER_KEYS).exists());
    }

    #[test]
    fn roots_are_added_exchanged_and_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = (ca(), ca());
        released(dir.path(), &old);
        let load = || Roots::load(dir.path()).unwrap();
        load().with(&new).save(dir.path()).unwrap();
        assert_eq!(load().pins(), [old.pin(), new.pin()]);
        assert_eq!(load().ca().unwrap().pin(), old.pin());
        load().signing_by(new.pin()).unwrap().save(dir.path()).unwrap();
        assert_eq!(load().pins(), [new.pin(), old.pin()]);
        let now = Ca::load(&dir.path().join(CERTIFICATES), &dir.path().join(KEY)).unwrap();
        assert_eq!(now.pin(), new.pin());
        assert!(load().alone(old.pin()).unwrap().is_ok(), "what it has sealed is opened still");
        load().only(new.pin()).unwrap().save(dir.path()).unwrap();
        assert_eq!(load().pins(), [new.pin()]);
        assert!(!dir.path().join(OTHER_KEYS).exists(), "the old key is nowhere");
        assert!(load().signing_by(old.pin()).is_none());
    }

    #[test]
    fn an_exchange_that_was_cut_off_anywhere_leaves_a_ca() {
        let (old, new) = (ca(), ca());
        for cut in 0..=3 {
            let dir = tempfile::tempdir().unwrap();
            released(dir.path(), &old);
            let before = Roots::load(dir.path()).unwrap().with(&new);
            before.save(dir.path()).unwrap();
            let after = before.signing_by(new.pin()).unwrap();
            let steps = [
                (OTHER_KEYS, before.all_keys() + &after.all_keys()),
                (CERTIFICATES, after.ca_pem()),
                (KEY, after.key_pem().expose().to_owned()),
            ];
            for (name, text) in &steps[..cut] {
                fs::write(dir.path().join(name), text).unwrap();
            }
            let signs = if cut < 2 { old.pin() } else { new.pin() };
            let ca = Ca::load(&dir.path().join(CERTIFICATES), &dir.path().join(KEY)).unwrap();
            assert_eq!(ca.pin(), signs, "cut after {cut}");
            let roots = Roots::load(dir.path()).unwrap();
            assert!(roots.alone(old.pin()).is_some() && roots.alone(new.pin()).is_some(), "cut after {cut}");
            roots.only(new.pin()).unwrap().save(dir.path()).unwrap();
            assert_eq!(Roots::load(dir.path()).unwrap().pins(), [new.pin()]);
        }
    }
}
