//! The second disk of an API VM: a tar archive with its name, addresses and keys. The VM unpacks it at its first start.
//!
//! A seed disk for cloud-init would not do, because everybody who sees a VM can read its user-data.

use std::io;

use super::VMS;
use super::network::{Addresses, PORT};

/// The smallest volume.
const DISK_BYTES: usize = 1 << 20;
const CREDENTIALS: &str = "etc/pvc/api";

pub struct Settings<'a> {
    /// Which of the two VMs.
    pub index: usize,
    pub addresses: Addresses,
    pub coordinators: &'a [String],
    /// The gateway's identity, as PEM.
    pub ca: &'a str,
    pub certificate: &'a str,
    pub key: &'a str,
    /// Another certificate for browsers, and its key.
    pub own: Option<&'a (String, String)>,
}

impl Settings<'_> {
    pub fn disk(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(Vec::new());
        let mut add = |path: &str, mode: u32, text: &str| {
            let mut header = tar::Header::new_ustar();
            header.set_size(text.len() as u64);
            header.set_mode(mode);
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, path, text.as_bytes())
        };
        add("etc/hostname", 0o644, &format!("{}\n", VMS[self.index]))?;
        add("etc/systemd/network/10-pvc.network", 0o644, &self.network())?;
        add("etc/keepalived/keepalived.conf", 0o644, &self.keepalived())?;
        add("etc/pvc/api.toml", 0o644, &self.gateway()?)?;
        let own =
            self.own.into_iter().flat_map(|(chain, key)| [("own.pem", chain.as_str()), ("own.key", key)]);
        let identity = [("ca.pem", self.ca), ("node.pem", self.certificate), ("node.key", self.key)];
        for (name, text) in identity.into_iter().chain(own) {
            add(&format!("{CREDENTIALS}/{name}"), 0o600, text)?;
        }
        let mut disk = archive.into_inner()?;
        disk.resize(disk.len().next_multiple_of(DISK_BYTES), 0);
        Ok(disk)
    }

    /// The MTU is small enough for every cluster network.
    fn network(&self) -> String {
        let Addresses { subnet, router, vms, .. } = self.addresses;
        let (own, prefix) = (vms[self.index], subnet.prefix_len());
        format!(
            "[Match]
Name=eth0
[Link]
MTUBytes=1280
[Network]
Address={own}/{prefix}
Gateway={router}
LinkLocalAddressing=no
IPv6AcceptRA=no
"
        )
    }

    /// A VM that comes back leaves the address where it is, because a change ends all open consoles.
    fn keepalived(&self) -> String {
        let Addresses { shared, vms, .. } = self.addresses;
        let (own, other) = (vms[self.index], vms[1 - self.index]);
        format!(
            r#"global_defs {{
    enable_script_security
    script_user nobody nogroup
}}
vrrp_script gateway {{
    script "/usr/bin/curl -ksf https://127.0.0.1:{PORT}/healthz"
    interval 5
    fall 2
}}
vrrp_instance api {{
    interface eth0
    virtual_router_id 1
    state BACKUP
    nopreempt
    garp_master_refresh 10
    unicast_src_ip {own}
    unicast_peer {{
        {other}
    }}
    virtual_ipaddress {{
        {shared}/32
    }}
    track_script {{
        gateway
    }}
}}
"#
        )
    }

    fn gateway(&self) -> io::Result<String> {
        // A list of texts is the same in JSON and TOML.
        let coordinators = serde_json::to_string(self.coordinators)?;
        let mut text = format!("coordinators = {coordinators}\ncredentials = \"/{CREDENTIALS}\"\n");
        if self.own.is_some() {
            text += &format!("tls_cert = \"/{CREDENTIALS}/own.pem\"\ntls_key = \"/{CREDENTIALS}/own.key\"\n");
        }
        Ok(text)
    }
}
