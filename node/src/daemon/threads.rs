//! The threads of a coordinator. Each kind of work has its own, so that Raft and heartbeats never wait for plans, lists or users.
//! The daemon's main runtime serves the nodes, watches over them, and runs the agent.

use std::io;
use std::num::NonZero;
use std::sync::Arc;

use pvc_identity::{Alpn, TlsConnection};
use tokio::runtime::{Builder, Handle, Runtime};

const API_THREADS_MAX: usize = 8;

/// The threads end with the last clone.
#[derive(Clone)]
pub struct Threads {
    pub main: Handle,
    /// The store, and its connections to other coordinators.
    pub raft: Handle,
    /// The commit pipeline.
    pub decisions: Handle,
    /// Calls of users, and controllers that may wait.
    pub api: Handle,
    /// TLS handshakes, which show what a connection is for.
    pub listener: Handle,
    /// What adds and removes the primary's addresses. Nothing here may wait for a disk.
    pub primary: Handle,
    /// These three write files, and stand still while the system disk hangs.
    pub frr: Handle,
    pub dhcp: Handle,
    pub dns: Handle,
    _runtimes: Arc<Runtimes>,
}

struct Runtimes(Vec<Runtime>);

impl Drop for Runtimes {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Runtime::shutdown_background);
    }
}

impl Threads {
    /// A hypervisor has only the main runtime.
    pub fn start(is_coordinator: bool) -> io::Result<Self> {
        let (main, mut runtimes) = (Handle::current(), Runtimes(Vec::new()));
        let mut start = |name: &str, count: usize| {
            if !is_coordinator {
                return Ok(main.clone());
            }
            let runtime =
                Builder::new_multi_thread().thread_name(name).worker_threads(count).enable_all().build()?;
            let handle = runtime.handle().clone();
            runtimes.0.push(runtime);
            io::Result::Ok(handle)
        };
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Ok(Threads {
            api: start("api", cores.clamp(2, API_THREADS_MAX))?,
            raft: start("raft", 1)?,
            decisions: start("decisions", 1)?,
            listener: start("listener", 1)?,
            // The plan of many networks must not delay the removal of the floating address.
            primary: start("primary", 2)?,
            frr: start("frr", 1)?,
            dhcp: start("dhcp", 1)?,
            dns: start("dns", 1)?,
            main,
            _runtimes: Arc::new(runtimes),
        })
    }

    /// The runtimes that serve connections.
    pub fn servers(&self) -> [&Handle; 3] {
        [&self.raft, &self.main, &self.api]
    }

    /// Which of [`Threads::servers`] serves this connection. Only a node can choose.
    pub fn server_of(connection: &TlsConnection) -> usize {
        match connection.peer_identity().is_some_and(|peer| peer.identity.is_node()) {
            true if connection.speaks(Alpn::Raft) => 0,
            true if !connection.speaks(Alpn::Users) => 1,
            _ => 2,
        }
    }
}
