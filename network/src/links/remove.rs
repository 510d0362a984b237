//! Removes devices that are no longer wanted, in the background and one by one. Each removal takes about 30 ms, in
//! which the kernel can't change other devices.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::names::{Role, is_ours, role};
use crate::netlink::{Netlink, NetlinkError, said};

/// The devices are read again after this many removals.
const GROUP: usize = 16;

#[derive(Default)]
pub(super) struct Remover {
    queue: Arc<Mutex<VecDeque<(u32, String)>>>,
    task: Option<JoinHandle<()>>,
}

impl Remover {
    /// Replaces the list of devices to remove. A device that only the old list had is not removed any more. Returns the
    /// names of the new ones.
    pub(super) fn ask(&mut self, leaving: Vec<(u32, String)>) -> Vec<String> {
        let mut queue = self.queue.lock();
        let new = leaving.iter().filter(|device| !queue.contains(device));
        let new: Vec<String> = new.map(|(_, name)| name.clone()).collect();
        *queue = leaving.into();
        let idle = self.task.as_ref().is_none_or(JoinHandle::is_finished);
        if idle && !queue.is_empty() {
            let queue = self.queue.clone();
            self.task = Some(tokio::spawn(async move {
                if let Err(error) = work(&queue).await {
                    tracing::warn!(
                        %error,
                        "could not remove the devices of networks that this host does not need any more"
                    );
                }
            }));
            return new;
        }
        // The task is already running. The device that it is removing now is no longer in the queue, but still in this
        // list.
        if idle { new } else { Vec::new() }
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

async fn work(queue: &Mutex<VecDeque<(u32, String)>>) -> Result<(), NetlinkError> {
    let netlink = Netlink::open()?;
    loop {
        // Read the devices again: since the request a guest may have been connected, or somebody may have created the
        // device again.
        let devices = netlink.devices().await?;
        for _ in 0..GROUP {
            let Some((index, name)) = queue.lock().pop_front() else { return Ok(()) };
            let Some(device) = devices.iter().find(|device| device.index == index) else { continue };
            let in_use = role(device).is_none_or(|(role, _)| role == Role::Bridge)
                && devices.iter().any(|port| port.master == Some(index) && !is_ours(port));
            if device.name != name || !is_ours(device) || in_use {
                continue;
            }
            match netlink.handle.link().del_ifindex(index).execute().await {
                Ok(()) => {
                    tracing::info!(device = name, "removed: this host does not need its network any more")
                }
                Err(error) => tracing::warn!(device = name, error = said(&error), "can't be removed"),
            }
        }
    }
}
