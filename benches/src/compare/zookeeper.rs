//! The configuration of a ZooKeeper server.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Result;
use pvc_identity::Credentials;

use super::ensemble::{HOSTS, System, address};

/// Where the server answers `srvr`.
pub fn plain_port(system: System) -> u16 {
    system.port() + u16::from(system == System::ZookeeperTls)
}

/// The values are from ZooKeeper's own sample configuration. `maxClientCnxns` is an exception: its default of
/// 60 would refuse some clients, because all of them have the same address. Credentials are saved beside `data`.
pub fn config(data: &Path, own: Ipv4Addr, credentials: Option<&Credentials>) -> Result<String> {
    let system = if credentials.is_some() { System::ZookeeperTls } else { System::Zookeeper };
    let (port, data_dir) = (plain_port(system), data.display());
    let mut config = format!(
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data_dir}\nclientPort={port}\nclientPortAddress={own}\n\
         maxClientCnxns=0\nadmin.enableServer=false\n4lw.commands.whitelist=srvr\n"
    );
    for host in 1..=HOSTS {
        config += &format!("server.{host}={}:{}:{}\n", address(host), port + 700, port + 1700);
    }
    let Some(credentials) = credentials else { return Ok(config) };
    let (keys, ca) = (data.with_file_name("keys.pem"), data.with_file_name("ca.pem"));
    std::fs::write(&keys, [credentials.key_pem().expose(), credentials.cert_chain_pem()].concat())?;
    std::fs::write(&ca, credentials.ca_bundle_pem())?;
    config += &format!(
        "secureClientPort={}\nsslQuorum=true\nserverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n",
        system.port()
    );
    for side in ["ssl", "ssl.quorum"] {
        config += &format!(
            "{side}.keyStore.location={}\n{side}.trustStore.location={}\n{side}.hostnameVerification=false\n\
             {side}.protocol=TLSv1.3\n{side}.enabledProtocols=TLSv1.3\n{side}.ciphersuites=TLS_AES_256_GCM_SHA384\n",
            keys.display(),
            ca.display()
        );
    }
    Ok(config)
}
