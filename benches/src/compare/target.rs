//! A client for each system, with the operations that are measured. Each client is one connection, as a
//! program would use it. The generator distributes its clients over the servers.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use async_trait::async_trait;
use bytes::Bytes;

use etcd_client::{Certificate, ConnectOptions, Identity, TlsOptions};
use pvc_client::Trust;
use pvc_identity::Credentials;

use super::ensemble::System;

#[async_trait]
pub trait Conn: Send {
    /// Creates a key. It is no error if the key exists already.
    async fn create(&mut self, key: &str, value: &[u8]) -> Result<()>;
    /// Overwrites a key. Returns when the change is replicated and durable.
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()>;
    /// Like `put`, with the records that `pvcd` stores for it: see [`Records`].
    async fn transact(&mut self, _key: &str, _value: &[u8]) -> Result<()> {
        bail!("this system is not compared by transactions")
    }
    /// A linearizable read. Returns the length of the value. For ZooKeeper it is sync and read, which is the
    /// closest equivalent.
    async fn get_lin(&mut self, key: &str) -> Result<usize>;
    /// Reads the value that this server has, which may be old.
    async fn get_local(&mut self, key: &str) -> Result<usize>;
    /// Watches one key. This client can't be used for anything else afterwards.
    async fn watch(self: Box<Self>, key: &str) -> Result<Box<dyn Watching>>;
}

#[async_trait]
pub trait Watching: Send {
    /// Returns at the next change of the key.
    async fn next(&mut self) -> Result<()>;
}

/// What `pvcd` stores when a VM's note changes, in about the same sizes.
struct Records {
    vm: Vec<u8>,
    /// An event, and the ID of the request, with their keys.
    new: [(String, Vec<u8>); 2],
}

impl Records {
    const VM_BYTES: usize = 480;
    const EVENT_BYTES: usize = 200;
    const REPLY_BYTES: usize = 40;

    fn of(note: &[u8]) -> Records {
        let filled = |bytes| note.iter().copied().cycle().take(bytes).collect();
        let id = pvc_client::request_id();
        let new =
            [(format!("e{id}"), filled(Self::EVENT_BYTES)), (format!("r{id}"), filled(Self::REPLY_BYTES))];
        Records { vm: filled(Self::VM_BYTES), new }
    }
}

const CONNECT: Duration = Duration::from_secs(2);

/// How clients connect to a system.
#[derive(Clone)]
pub struct Clients {
    pub system: System,
    /// The address of each server, as HOST:PORT.
    pub endpoints: Vec<String>,
    /// The credentials for `pvcd`.
    pub trust: Option<Trust>,
    /// Those for etcd and ZooKeeper with TLS.
    pub credentials: Option<Credentials>,
}

impl Clients {
    pub async fn etcd(&self, endpoint: &str) -> Result<etcd_client::Client> {
        let mut options = ConnectOptions::new().with_connect_timeout(CONNECT);
        if let Some(credentials) = &self.credentials {
            let identity = Identity::from_pem(credentials.cert_chain_pem(), credentials.key_pem().expose());
            options = options.with_tls(
                TlsOptions::new()
                    .ca_certificate(Certificate::from_pem(credentials.ca_bundle_pem()))
                    .identity(identity),
            );
        }
        Ok(etcd_client::Client::connect([endpoint], Some(options)).await?)
    }

    /// Connects a client to the server with the index `at`, which wraps around at the end of the list.
    /// Clients of our systems send their writes to the leader that a server names, like our client library.
    pub async fn connect(&self, at: usize) -> Result<Box<dyn Conn>> {
        let at = at % self.endpoints.len();
        let endpoint = &self.endpoints[at];
        Ok(match self.system {
            System::Zookeeper | System::ZookeeperTls => {
                Box::new(zookeeper::Conn::new(endpoint, self.credentials.as_ref()).await?)
            }
            System::Etcd | System::EtcdTls => Box::new(etcd::Conn(self.etcd(endpoint).await?)),
            System::Bare => Box::new(bare::Conn::new(endpoint).await?),
            System::Pvcd => {
                let trust = self.trust.as_ref().ok_or_else(|| anyhow!("no credentials"))?;
                let mut endpoints = self.endpoints.clone();
                endpoints.rotate_left(at);
                Box::new(super::target_pvcd::Conn::new(&endpoints, trust))
            }
        })
    }
}

mod etcd {
    use super::*;
    use etcd_client::{Client, GetOptions, Txn, TxnOp, WatchStream};

    pub struct Conn(pub Client);

    impl Conn {
        async fn get(&mut self, key: &str, options: Option<GetOptions>) -> Result<usize> {
            Ok(self.0.get(key, options).await?.kvs().first().map_or(0, |kv| kv.value().len()))
        }
    }

    #[async_trait]
    impl super::Conn for Conn {
        async fn create(&mut self, key: &str, value: &[u8]) -> Result<()> {
            self.put(key, value).await
        }

        async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
            self.0.put(key, value, None).await?;
            Ok(())
        }

        async fn transact(&mut self, key: &str, value: &[u8]) -> Result<()> {
            let Records { vm, new } = Records::of(value);
            let puts = new
                .into_iter()
                .chain([(key.to_owned(), vm)])
                .map(|(key, value)| TxnOp::put(key, value, None));
            self.0.txn(Txn::new().and_then(Vec::from_iter(puts))).await?;
            Ok(())
        }

        async fn get_lin(&mut self, key: &str) -> Result<usize> {
            self.get(key, None).await
        }

        async fn get_local(&mut self, key: &str) -> Result<usize> {
            self.get(key, Some(GetOptions::new().with_serializable())).await
        }

        async fn watch(mut self: Box<Self>, key: &str) -> Result<Box<dyn super::Watching>> {
            let stream = self.0.watch(key, None).await?;
            Ok(Box::new(Watching(stream)))
        }
    }

    struct Watching(WatchStream);

    #[async_trait]
    impl super::Watching for Watching {
        async fn next(&mut self) -> Result<()> {
            loop {
                match self.0.message().await? {
                    Some(message) if !message.events().is_empty() => return Ok(()),
                    Some(_) => {}
                    None => bail!("the watch ended"),
                }
            }
        }
    }
}

mod zookeeper {
    use super::*;
    use zookeeper_client::{Acls, AddWatchMode, Client, CreateMode, Error, PersistentWatcher};

    use crate::compare::tunnel::Tunnel;

    pub struct Conn(Client, #[expect(dead_code, reason = "it is kept open")] Option<Tunnel>);

    impl Conn {
        pub async fn new(endpoint: &str, credentials: Option<&Credentials>) -> Result<Self> {
            let tunnel = match credentials {
                Some(credentials) => Some(Tunnel::to(endpoint, credentials).await?),
                None => None,
            };
            let endpoint = tunnel.as_ref().map_or(endpoint, |tunnel| &tunnel.address);
            let client = Client::connector()
                .with_session_timeout(Duration::from_secs(20))
                .with_connection_timeout(CONNECT)
                .with_fail_eagerly()
                .connect(endpoint)
                .await?;
            Ok(Conn(client, tunnel))
        }
    }

    #[async_trait]
    impl super::Conn for Conn {
        async fn create(&mut self, key: &str, value: &[u8]) -> Result<()> {
            let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
            match self.0.create(&format!("/{key}"), value, &options).await {
                Ok(_) | Err(Error::NodeExists) => Ok(()),
                Err(error) => Err(error.into()),
            }
        }

        async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
            self.0.set_data(&format!("/{key}"), value, None).await?;
            Ok(())
        }

        async fn transact(&mut self, key: &str, value: &[u8]) -> Result<()> {
            let Records { vm, new } = Records::of(value);
            let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
            let mut writer = self.0.new_multi_writer();
            writer.add_set_data(&format!("/{key}"), &vm, None)?;
            for (key, value) in new {
                writer.add_create(&format!("/{key}"), &value, &options)?;
            }
            writer.commit().await?;
            Ok(())
        }

        async fn get_lin(&mut self, key: &str) -> Result<usize> {
            let path = format!("/{key}");
            // Both calls are pipelined in one session, because the server answers in order.
            let (synced, got) = tokio::join!(self.0.sync(&path), self.0.get_data(&path));
            synced?;
            Ok(got?.0.len())
        }

        async fn get_local(&mut self, key: &str) -> Result<usize> {
            Ok(self.0.get_data(&format!("/{key}")).await?.0.len())
        }

        async fn watch(self: Box<Self>, key: &str) -> Result<Box<dyn super::Watching>> {
            let watcher = self.0.watch(&format!("/{key}"), AddWatchMode::Persistent).await?;
            Ok(Box::new(Watching(watcher, *self)))
        }
    }

    /// The session exists as long as its client.
    struct Watching(PersistentWatcher, #[expect(dead_code, reason = "keeps the session")] Conn);

    #[async_trait]
    impl super::Watching for Watching {
        async fn next(&mut self) -> Result<()> {
            self.0.changed().await;
            Ok(())
        }
    }
}

mod bare {
    use super::*;
    use raft_store_server::client::{Client, ClientError, Watching as BareWatching};
    use raft_store_server::talk::{Name, Read, Watch, Why};

    const COLLECTION: &str = "bench";

    pub struct Conn {
        /// The server that was assigned to this client.
        own: Client,
        /// The leader. Set after the client's own server has said that it does not lead.
        leader: Option<Client>,
    }

    impl Conn {
        pub async fn new(endpoint: &str) -> Result<Self> {
            Ok(Conn { own: Client::connect(endpoint, CONNECT).await?, leader: None })
        }

        async fn get(&mut self, key: &str, local: bool) -> Result<usize> {
            let keys = vec![Name::new(COLLECTION, key)];
            let values = self.own.read(Read { keys, local }).await?;
            Ok(values.values.first().map_or(0, |value| value.value.len()))
        }
    }

    #[async_trait]
    impl super::Conn for Conn {
        async fn create(&mut self, key: &str, value: &[u8]) -> Result<()> {
            self.put(key, value).await
        }

        async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
            loop {
                let client = self.leader.as_mut().unwrap_or(&mut self.own);
                let put = client.put(Name::new(COLLECTION, key), Bytes::copy_from_slice(value)).await;
                match put {
                    Ok(_) => return Ok(()),
                    Err(ClientError::Failed(failed)) if failed.why() == Why::NotLeader => {
                        if self.leader.take().is_some() || failed.leader.is_empty() {
                            bail!("the leader has changed: {}", failed.text);
                        }
                        self.leader = Some(Client::connect(&failed.leader, CONNECT).await?);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }

        async fn get_lin(&mut self, key: &str) -> Result<usize> {
            self.get(key, false).await
        }

        async fn get_local(&mut self, key: &str) -> Result<usize> {
            self.get(key, true).await
        }

        async fn watch(self: Box<Self>, key: &str) -> Result<Box<dyn super::Watching>> {
            let watch = Watch { collection: COLLECTION.into(), prefix: key.into(), from: None };
            let mut watching = self.own.watch(watch).await?;
            // The first bookmark shows that the watch has begun.
            watching.next().await?;
            Ok(Box::new(Watching(watching)))
        }
    }

    struct Watching(BareWatching);

    #[async_trait]
    impl super::Watching for Watching {
        async fn next(&mut self) -> Result<()> {
            while self.0.next().await?.events.is_empty() {}
            Ok(())
        }
    }
}
