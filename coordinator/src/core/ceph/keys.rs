//! The keys of a Ceph cluster. PVC makes them itself, so that a new cluster can begin with them.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pvc_identity::Secret;

/// Length of the secret in a key.
const SECRET_BYTES: usize = 16;

pub struct CephKeys {
    /// For the hosts' disks.
    pub client: Secret,
    /// For everything. Only of a cluster that PVC runs. So is the next one.
    pub admin: Option<Secret>,
    /// For monitors among themselves.
    pub monitor: Option<Secret>,
    /// The LUKS keys of encrypted OSDs, by their uuid.
    pub disks: BTreeMap<String, Secret>,
}

impl CephKeys {
    /// New keys. `random`: different for each.
    pub fn generate(now_seconds: u32, mut random: impl FnMut() -> [u8; SECRET_BYTES]) -> Self {
        let mut key = || {
            // Ceph's format: type 1, the time in seconds and nanoseconds, the length, and the secret.
            let length = u16::try_from(SECRET_BYTES).unwrap_or(u16::MAX);
            let head = [&1_u16.to_le_bytes()[..], &now_seconds.to_le_bytes(), &[0; 4], &length.to_le_bytes()];
            Secret::new(STANDARD.encode([&head.concat()[..], &random()].concat()))
        };
        CephKeys { client: key(), admin: Some(key()), monitor: Some(key()), disks: BTreeMap::new() }
    }

    /// One text, which is encrypted as a whole.
    pub fn text(&self) -> Secret {
        let others = [("admin", &self.admin), ("monitor", &self.monitor)];
        let others = others.into_iter().filter_map(|(name, key)| Some((name, key.as_ref()?)));
        let lines = [("client", &self.client)].into_iter().chain(others);
        let disks = self.disks.iter().map(|(uuid, key)| format!("disk {uuid} {}\n", key.expose()));
        Secret::new(
            lines.map(|(name, key)| format!("{name} {}\n", key.expose())).chain(disks).collect::<String>(),
        )
    }

    /// None: the text is not ours.
    pub fn read(text: &Secret) -> Option<Self> {
        let key = |name: &str| {
            let mut lines = text.expose().lines().filter_map(|line| line.split_once(' '));
            lines.find(|(found, _)| *found == name).map(|(_, key)| Secret::new(key))
        };
        let disks = text.expose().lines().filter_map(|line| line.strip_prefix("disk ")?.split_once(' '));
        let disks = disks.map(|(uuid, key)| (uuid.to_owned(), Secret::new(key))).collect();
        Some(CephKeys { client: key("client")?, admin: key("admin"), monitor: key("monitor"), disks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_cephs_format_and_are_read_again() {
        let mut number = 0;
        let keys = CephKeys::generate(0x0102_0304, || {
            number += 1;
            [number; SECRET_BYTES]
        });
        let bytes = STANDARD.decode(keys.client.expose()).unwrap();
        assert_eq!(bytes[..12], [1, 0, 4, 3, 2, 1, 0, 0, 0, 0, 16, 0]);
        assert_eq!(bytes[12..], [1; SECRET_BYTES]);
        let read = CephKeys::read(&keys.text()).unwrap();
        assert_eq!(read.client.expose(), keys.client.expose());
        assert_ne!(read.admin.unwrap().expose(), read.monitor.unwrap().expose());
        assert!(CephKeys::read(&Secret::new("nothing")).is_none());
    }
}
