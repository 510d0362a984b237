//! Where Ceph's monitors and OSDs listen.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;
use serde_json::json;

use super::{Ceph, CephError};

#[derive(Clone, Debug, Default)]
pub struct Listeners {
    pub monitors: BTreeMap<String, IpAddr>,
    /// By number. An OSD that never ran has none.
    pub osds: BTreeMap<u32, IpAddr>,
}

#[derive(Deserialize)]
struct Listener {
    #[serde(default)]
    name: String,
    #[serde(default)]
    osd: u32,
    public_addrs: Endpoints,
}

#[derive(Deserialize)]
struct Endpoints {
    addrvec: Vec<Endpoint>,
}

#[derive(Deserialize)]
struct Endpoint {
    addr: String,
}

impl Listener {
    fn address(&self) -> Option<IpAddr> {
        Some(self.public_addrs.addrvec.first()?.addr.parse::<SocketAddr>().ok()?.ip())
    }
}

impl Ceph<'_> {
    pub async fn listeners(&self) -> Result<Listeners, CephError> {
        #[derive(Deserialize)]
        struct Map {
            #[serde(alias = "mons", alias = "osds")]
            all: Vec<Listener>,
        }
        let monitors = self.ask::<Map>(json!({"prefix": "mon dump"})).await?.all;
        let osds = self.ask::<Map>(json!({"prefix": "osd dump"})).await?.all;
        Ok(Listeners {
            monitors: monitors.iter().filter_map(|it| Some((it.name.clone(), it.address()?))).collect(),
            osds: osds.iter().filter_map(|it| Some((it.osd, it.address()?))).collect(),
        })
    }

    /// The monitor restarts itself at the new address.
    pub async fn move_monitor(&self, name: &str, to: IpAddr) -> Result<(), CephError> {
        let [v2, v1] = [3300, 6789].map(|port| SocketAddr::new(to, port));
        self.tell(json!({"prefix": "mon set-addrs", "name": name, "addrs": format!("[v2:{v2},v1:{v1}]")}))
            .await
    }
}
