//! Runs the calls of `view`, one at a time for each guest.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use pvc_model::{Name, Uid};
use tokio::time::timeout;
use virt::domain::Domain;

use super::connection::Connection;
use super::qmp::REQUEST;
use super::threads::CallError;
use super::{LOCK_TIMEOUT, Libvirt, find, view};
use crate::hypervisor::{HypervisorError, ViewOrder, ViewedDisk, Views};

impl Libvirt {
    async fn alone<T: Send + 'static>(
        &self,
        guest: Uid,
        call: impl FnOnce(&Domain) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, HypervisorError> {
        let busy = |_| HypervisorError::Refused {
            request: REQUEST,
            detail: "they are being changed or migrated".to_owned(),
        };
        let lock = timeout(LOCK_TIMEOUT, self.lock_of(guest).write_owned()).await.map_err(busy)?;
        let call = move |c: &Arc<Connection>| {
            let _lock = lock;
            call(&find(c, guest)?)
        };
        self.threads.run(REQUEST, self.terms(self.config.long_deadline, true), call).await
    }
}

#[async_trait]
impl Views for Libvirt {
    async fn prepare(&self, guest: Uid, order: &ViewOrder) -> Result<bool, HypervisorError> {
        let (key, order) = ((guest, order.name.clone()), order.clone());
        {
            let mut views = self.views.lock();
            if views.iter().filter(|(other, _)| *other != guest).count() >= view::VIEWS_MAX {
                return Ok(false);
            }
            views.insert(key.clone());
        }
        let is_prepared = self.alone(guest, move |domain| view::prepare(domain, &order)).await?;
        if !is_prepared {
            self.views.lock().remove(&key);
        }
        Ok(is_prepared)
    }

    async fn open(&self, guest: Uid, order: &ViewOrder) -> Result<Vec<u64>, HypervisorError> {
        let order = order.clone();
        // A filter that the device does not use must not stay.
        let open = move |domain: &Domain| {
            view::open(domain, &order).inspect_err(|_| drop(view::close(domain, None)))
        };
        self.alone(guest, open).await
    }

    async fn disk(
        &self,
        guest: Uid,
        view: &Name,
        volume: Uid,
        file: &Path,
    ) -> Result<Option<ViewedDisk>, HypervisorError> {
        let (view, file) = (view.clone(), file.to_owned());
        let look = move |c: &Arc<Connection>| view::disk(&find(c, guest)?, &view, volume, &file);
        match self.ask(REQUEST, look).await {
            Err(HypervisorError::NoSuchGuest { .. }) => Ok(None),
            found => found,
        }
    }

    async fn keep_bases(
        &self,
        guest: Uid,
        repository: &Name,
        views: Vec<String>,
    ) -> Result<(), HypervisorError> {
        let repository = repository.clone();
        self.alone(guest, move |domain| view::keep_bitmaps(domain, &repository, &views)).await
    }

    fn retain(&self, is_wanted: &dyn Fn(Uid, &Name) -> bool) {
        let unwanted: Vec<(Uid, Name)> =
            self.views.lock().extract_if(|(guest, view)| !is_wanted(*guest, view)).collect();
        for (guest, view) in unwanted {
            let (threads, views, lock) = (self.threads.clone(), self.views.clone(), self.lock_of(guest));
            let terms = self.terms(self.config.long_deadline, true);
            tokio::spawn(async move {
                let (lock, name) = (lock.write_owned().await, view.clone());
                let close = move |c: &Arc<Connection>| {
                    let _lock = lock;
                    view::close(&find(c, guest)?, Some(&name))
                };
                match threads.run(REQUEST, terms, close).await {
                    Ok(()) | Err(HypervisorError::NoSuchGuest { .. }) => {}
                    Err(error) => {
                        tracing::warn!(%guest, %error, "a view of its disks is closed later");
                        views.lock().insert((guest, view));
                    }
                }
            });
        }
    }
}
