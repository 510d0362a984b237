//! Mutual TLS for ZooKeeper's client. That crate's own TLS would bring a second crypto library into `pvcd`. The tunnel costs
//! the client one more hop on the loopback device.

use std::time::Duration;

use anyhow::Result;
use pvc_identity::{Alpn, Credentials, ExpectedPeer, TlsStore};
use tokio::io::copy_bidirectional;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

const CONNECT: Duration = Duration::from_secs(10);

/// Dropping it closes it.
pub struct Tunnel {
    /// Takes one plain connection at a time.
    pub address: String,
    _task: JoinSet<Result<()>>,
}

impl Tunnel {
    pub async fn to(endpoint: &str, credentials: &Credentials) -> Result<Self> {
        let (tls, endpoint) =
            (TlsStore::new(credentials.clone(), jiff::Timestamp::now())?, endpoint.to_owned());
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, mut task) = (listener.local_addr()?.to_string(), JoinSet::new());
        task.spawn(async move {
            loop {
                let (mut near, _) = listener.accept().await?;
                near.set_nodelay(true)?;
                // The client sees a failure as a closed connection.
                if let Ok(mut far) = tls.connect(&endpoint, &ExpectedPeer::AnyNode, Alpn::H2, CONNECT).await {
                    drop(copy_bidirectional(&mut near, &mut far).await);
                }
            }
        });
        Ok(Tunnel { address, _task: task })
    }
}
