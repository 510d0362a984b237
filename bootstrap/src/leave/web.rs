//! Undoes `pvc-bootstrap web` when the cluster ends. Otherwise the gateway goes on serving the cluster that this host has left.

use std::path::PathBuf;

use async_trait::async_trait;

use super::{Leaver, files, services};
use crate::durable_file;
use crate::step::{Finding, Step};

pub(super) struct Web;

/// The credentials and the configuration. None: there are none, or a person has set the gateway up.
fn own_files(leaver: &Leaver) -> anyhow::Result<Option<[PathBuf; 2]>> {
    let credentials = leaver.places.etc.join("api");
    let config = leaver.places.etc.join("api.toml");
    let text = durable_file::read_text_if_there(&config)?.unwrap_or_default();
    let table: toml::Table = toml::from_str(&text).unwrap_or_default();
    let is_own = table.get("credentials").and_then(toml::Value::as_str) == credentials.to_str();
    Ok((is_own && leaver.ends_cluster).then_some([credentials, config]))
}

#[async_trait]
impl Step<Leaver> for Web {
    fn name(&self) -> &'static str {
        "web interface"
    }

    async fn check(&self, leaver: &mut Leaver) -> anyhow::Result<Finding> {
        Ok(own_files(leaver)?.map_or(Finding::InPlace, |_| Finding::Missing("stopping pvc-api".to_owned())))
    }

    async fn act(&self, leaver: &mut Leaver) -> anyhow::Result<()> {
        // A pattern also matches nothing, if the package was removed.
        services::systemctl(&["stop", "pvc-api.service*"]).await?;
        own_files(leaver)?.into_iter().flatten().try_for_each(|path| files::remove(&path))
    }
}
