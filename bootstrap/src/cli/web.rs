//! `pvc-bootstrap web`: runs `pvc-api` with the web interface on this coordinator. If all coordinators do, it is always at
//! the floating address.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use pvc_client::request_id;
use pvc_model::feature;
use pvc_proto::v1::{GetClusterStatusRequest, UpdateClusterRequest};

use crate::call::call;
use crate::daemon_config::DaemonConfig;
use crate::found::{Places, ServiceCertificate, brief_admin};
use crate::wizard::tell;
use crate::{durable_file, tool};

const PORT: u16 = 7370;
const LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub struct WebArgs {
    /// DNS name under which browsers reach the cluster. Can be repeated [default: only its addresses]
    #[arg(long, value_name = "NAME")]
    dns: Vec<String>,
}

impl WebArgs {
    pub async fn run(self) -> anyhow::Result<()> {
        ensure!(tool::is_root(), "this needs root: run it with sudo");
        ensure!(Path::new("/usr/bin/pvc-api").exists(), "install the packages pvc-api and pvc-web first");
        let places = Places::default();
        let config = durable_file::read_text_if_there(&places.configuration())?;
        let config: DaemonConfig = toml::from_str(&config.context("this host is in no cluster")?)?;
        ensure!(config.ca_dir.is_some(), "run this on a coordinator");
        let admin = brief_admin(&places, &format!("web-{}", config.node), &[config.listen.to_string()])?;
        let status = call(&admin, GetClusterStatusRequest {}, LIMIT).await?;
        let settings = status.settings.unwrap_or_default();
        let floating: Option<IpAddr> =
            settings.floating_address.split('/').next().and_then(|ip| ip.parse().ok());

        // A further coordinator serves the name that the others have.
        let common_name = dns_name(&settings.web_address).filter(|_| settings.web_on_coordinators);
        let dns_names = self.dns.iter().cloned().chain(common_name);
        let certificate = ServiceCertificate {
            name: "api".to_owned(),
            out: places.etc.join("api"),
            dns_names: dns_names.chain([config.node, "localhost".to_owned()]).collect(),
            ip_addresses: floating.into_iter().chain([config.listen.ip()]).collect(),
            authority: places.authority(),
        };
        certificate.issue()?;
        let credentials = certificate.out.to_string_lossy();
        tool::run("chown", &["-R", "pvc-api:", &credentials], LIMIT).await?;

        let file = places.etc.join("api.toml");
        let old = durable_file::read_text_if_there(&file)?.unwrap_or_default();
        let mut table: toml::Table =
            toml::from_str(&old).with_context(|| format!("{} is not TOML", file.display()))?;
        let coordinators: Vec<String> = status.members.into_iter().map(|member| member.address).collect();
        table.insert("coordinators".into(), coordinators.into());
        table.insert("credentials".into(), credentials.as_ref().into());
        if certificate.ip_addresses.iter().any(IpAddr::is_ipv6) {
            table.entry("listen").or_insert(format!("[::]:{PORT}").into());
        }
        durable_file::write(&file, table.to_string().as_bytes(), 0o644)?;
        tool::run("systemctl", &["restart", "pvc-api"], LIMIT).await?;

        let address = match self.dns.first() {
            Some(name) => format!("https://{name}:{PORT}"),
            None if !settings.web_address.is_empty() => settings.web_address,
            None => format!("https://{}", SocketAddr::new(certificate.ip_addresses[0], PORT)),
        };
        let request = UpdateClusterRequest {
            web_address: Some(address.clone()),
            web_on_coordinators: (status.level >= feature::SITE_CHOICES).then_some(true),
            request_id: request_id(),
            ..Default::default()
        };
        call(&admin, request, LIMIT).await?;
        tell(&format!("The web interface is at {address}. Browsers must trust {credentials}/ca.pem."));
        tell("Sign in with `pvc ui`, or add a user: pvc user add NAME --role admin");
        Ok(())
    }
}

/// None: the address has an IP address, or another port than that of the coordinators.
fn dns_name(web_address: &str) -> Option<String> {
    let host = web_address.strip_circumfix("https://", &format!(":{PORT}"))?;
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_err().then(|| host.to_owned())
}
