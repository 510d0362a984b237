//! Keeps the certificate of libvirt and QEMU current. It is from the migration CA, which changes when a node is removed and when the
//! cluster's CA is rolled. A call waits at the leader, so all hosts change within a moment.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pvc_client::Coordinators;
use pvc_host::libvirt_pki::{self, Bundle};
use pvc_identity::{Credentials, KeyPair, Secret, TlsStore};
use pvc_process::{Cmd, RealRunner, Runner};
use pvc_proto::internal::v1::migration_service_client::MigrationServiceClient;
use pvc_proto::internal::v1::{CertifyRequest, CertifyResponse};
use tokio::sync::Notify;

const RELOAD_DEADLINE: Duration = Duration::from_secs(30);
/// One attempt gets a quarter of this. That must be longer than the leader waits for a change.
const CALL_TIMEOUT: Duration = Duration::from_secs(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// There while libvirtd runs.
const LIBVIRT_ADMIN: &str = "/run/libvirt/libvirt-admin-sock";

/// `renewed` announces new credentials of the node. `shared` gets them when libvirt has reached the same step of a roll.
pub(super) async fn keep(
    pki: PathBuf,
    tls: Arc<TlsStore>,
    cluster: Coordinators,
    renewed: Arc<Notify>,
    shared: Arc<Mutex<Option<Credentials>>>,
) -> Infallible {
    // For hosts that an earlier release has set up.
    if let Err(error) = pvc_host::libvirt_uuid::ensure(&pki) {
        tracing::warn!(%error, "libvirt keeps the UUID of the firmware");
    }
    // An earlier daemon may have died between writing the files and reloading libvirtd.
    let mut loaded = share(&pki, &tls.credentials(), !Path::new(LIBVIRT_ADMIN).exists()).await;
    let mut known = None;
    loop {
        let credentials = tls.credentials();
        let response = tokio::select! {
            response = fetch(&pki, &cluster, &credentials, known.take()) => response,
            () = renewed.notified() => continue,
        };
        known = response.inspect_err(|error| tracing::debug!(%error, "no migration certificate")).ok();
        loaded = share(&pki, &credentials, loaded).await;
        // A leader of an earlier release refuses the call. The node's own certificate is the right one then.
        let is_current = known.is_some() || matches!(Bundle::load(&pki, &credentials), Ok(None));
        if loaded && is_current {
            *shared.lock() = Some(credentials);
        }
        if known.is_none() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Requests the certificate, and stores it if it is new.
async fn fetch(
    pki: &Path,
    cluster: &Coordinators,
    node: &Credentials,
    known: Option<CertifyResponse>,
) -> anyhow::Result<CertifyResponse> {
    let stored = Bundle::load(pki, node)?;
    // QEMU can read this key, so it is not the node's own.
    let key =
        stored.as_ref().map_or_else(KeyPair::generate, |own| KeyPair::from_pem(&Secret::new(&own.key)))?;
    let name = node.leaf().identity.name().to_owned();
    let mut request = tonic::Request::new(CertifyRequest { node: name, csr_pem: key.csr_pem()?, known });
    request.set_timeout(CALL_TIMEOUT);
    let response = MigrationServiceClient::new(cluster.clone()).certify(request).await?.into_inner();
    let bundle = Bundle::new(node, &key.pem(), response.certificate_pem.clone(), response.roots_pem.clone());
    if !bundle.certificate.is_empty() && stored.as_ref() != Some(&bundle) {
        bundle.save(pki)?;
    }
    Ok(response)
}

/// Gives libvirt and qemu the certificate. Guests and connections that are there do not notice. `is_told`: libvirtd knows what
/// lies there. The answer: whether it knows it now.
async fn share(pki: &Path, credentials: &Credentials, is_told: bool) -> bool {
    match libvirt_pki::lay_out(pki, credentials) {
        Ok(written) if written.is_empty() && is_told => return true,
        Ok(_) => {}
        Err(error) => {
            tracing::error!(%error, "libvirt's copies of the certificate could not be written");
            return false;
        }
    }
    reload(&RealRunner, crate::systemd::runs()).await
}

/// Returns whether libvirtd uses the certificate, or will at its start.
async fn reload(runner: &dyn Runner, has_systemd: bool) -> bool {
    let update = Cmd::new("virt-admin").args(["server-update-tls", "libvirtd"]);
    let Err(error) = runner.run(update.clone(), RELOAD_DEADLINE).await else {
        tracing::info!("libvirt has the new certificate");
        return true;
    };
    if !has_systemd {
        tracing::warn!(%error, "libvirt did not load the new certificate; it does when it is restarted");
        return !Path::new(LIBVIRT_ADMIN).exists();
    }
    // libvirtd does not start with a certificate that has ended, and systemd has given up on it and its sockets by now.
    let reset = Cmd::new("systemctl").args(["reset-failed", "libvirtd.service"]);
    // The service pulls in only its local sockets.
    let start = Cmd::new("systemctl").args(["start", "libvirtd-tls.socket", "libvirtd.service"]);
    // The start also succeeds if libvirtd still runs with the old certificate.
    for command in [reset, start, update] {
        if let Err(error) = runner.run(command, RELOAD_DEADLINE).await {
            tracing::warn!(%error, "libvirtd does not have the new certificate yet");
            return false;
        }
    }
    tracing::info!("libvirtd runs with the new certificate");
    true
}

#[cfg(test)]
mod tests {
    use pvc_process::ReplayingRunner;

    use super::reload;

    #[tokio::test]
    async fn a_certificate_is_loaded_only_when_libvirtd_says_so() {
        for (code, is_loaded) in [(0, true), (1, false)] {
            let recording = format!(
                "$ virt-admin server-update-tls libvirtd\n= 1\n\
                 $ systemctl reset-failed libvirtd.service\n= 0\n\
                 $ systemctl start libvirtd-tls.socket libvirtd.service\n= 0\n\
                 $ virt-admin server-update-tls libvirtd\n= {code}\n"
            );
            let runner = ReplayingRunner::new(recording.parse().expect("a recording"));
            assert_eq!(reload(&runner, true).await, is_loaded);
            assert_eq!(runner.left(), [""; 0]);
        }
    }
}
