//! Renews certificates automatically. Each program asks the cluster for a new certificate at about 70 % of
//! the lifetime of the old one. The daemon and the gateway use the same loop.
//!
//! A node can't use its certificate any more after it has expired, for example after weeks without power. In
//! this case, a coordinator signs a new certificate itself. A hypervisor requests a new certificate for the
//! key that the cluster knows, without showing a certificate.
//!
//! The old key and certificate stay on the disk and in use until the new ones are known to work. If a renewal
//! fails or is interrupted at any point, it is simply tried again later. What must never happen here: a key
//! leaves its host, or the identity changes.

use std::convert::Infallible;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pvc_identity::{
    CaError, CaPin, ConnectError, Credentials, CredentialsError, KeyError, KeyPair, PinnedCa, TlsError,
    TlsStore,
};
use pvc_proto::internal::v1::join_service_client::JoinServiceClient;
use pvc_proto::internal::v1::{ReadmitRequest, RenewRequest, RenewResponse};
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::authority;
use crate::coordinators::Coordinators;
use crate::dial::Trust;
use crate::error::{CallError, with_sources};

/// The first pause between two attempts. It grows up to [`BACK_OFF_MAX`]. It also applies between two
/// renewals, so that a certificate that is due again at once, for example because of a wrong clock, does not
/// cause a flood of requests.
const BACK_OFF_FIRST: Duration = Duration::from_secs(5);
const BACK_OFF_MAX: Duration = Duration::from_secs(600);
/// The longest sleep. The time is checked again after it, because clocks can be set and hosts can be
/// suspended. When a clock that was ahead is corrected, the certificate is invalid until then.
const LOOK_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// The pause between two attempts while the certificate is not valid, because nothing else works until it is
/// renewed.
const BACK_OFF_URGENT: Duration = Duration::from_secs(5);

/// Why a certificate was not renewed. The old one stays in use.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error("could not create a new key")]
    Key(#[from] KeyError),
    #[error("the cluster did not sign a new certificate")]
    Refused(#[source] CallError),
    #[error("this coordinator could not sign its own certificate")]
    Sign(#[from] CaError),
    #[error(transparent)]
    Ended(CredentialsError),
    #[error("the CA that signed the old certificate can't be used")]
    Trust(#[from] ConnectError),
    #[error("the new certificate can't be read")]
    Unreadable(#[source] CredentialsError),
    #[error("the new certificate can't be used")]
    Unusable(#[from] TlsError),
    #[error("the new certificate is valid until {new}, no longer than the old one ({old})")]
    NoLonger { old: Timestamp, new: Timestamp },
    #[error("the new certificate could not be stored")]
    Save(#[source] CredentialsError),
    #[error("the writing of the new certificate was interrupted")]
    BrokenOff(#[source] tokio::task::JoinError),
}

/// Signs a certificate for the key of the held one, with the CA on this host. The key stays, so that the cluster still
/// recognises a host that it has removed. None: the host has no CA. Only coordinators have it.
pub type OwnAuthority =
    Box<dyn Fn(&Credentials, Timestamp) -> Option<Result<Credentials, CaError>> + Send + Sync>;

/// Whose certificate it is: where it is kept, where it is used, and whom its holder asks.
pub(crate) struct Holder {
    pub dir: PathBuf,
    pub store: Arc<TlsStore>,
    pub coordinators: Coordinators,
}

/// Renews once, now: makes a key, has it signed, writes both to `dir` durably, and takes them into use.
pub async fn renew(dir: &Path, store: &Arc<TlsStore>, coordinators: &Coordinators) -> Result<(), RenewError> {
    let (dir, store, coordinators) = (dir.to_owned(), Arc::clone(store), coordinators.clone());
    renew_with(&Holder { dir, store, coordinators }, None).await
}

pub(crate) async fn renew_with(holder: &Holder, authority: Option<&OwnAuthority>) -> Result<(), RenewError> {
    let coordinators = &holder.coordinators;
    let (held, now) = (holder.store.credentials(), Timestamp::now());
    if is_good(&held, now) {
        let key = KeyPair::generate()?;
        let request =
            RenewRequest { csr_pem: key.csr_pem()?, certificate_pem: held.cert_chain_pem().to_owned() };
        let answer = JoinServiceClient::new(coordinators.clone()).renew(request).await;
        let new = taken(answer, &key)?;
        // Of another root it is worth having, whatever its dates.
        if new.not_after() <= held.not_after() && new.signed_by() == held.signed_by() {
            return Err(RenewError::NoLonger { old: held.not_after(), new: new.not_after() });
        }
        return exchange(holder, new).await;
    }
    let new = match authority.and_then(|sign| sign(&held, now)) {
        // The clock may have been wrong before. Peers check certificates by the present time, so the new one
        // begins now.
        Some(signed) => signed?,
        None => come_back(&held, coordinators, now).await?,
    };
    exchange(holder, new).await
}

/// Whether peers accept the certificate, by this host's clock.
fn is_good(held: &Credentials, now: Timestamp) -> bool {
    held.check_valid(now).is_ok() && now < held.not_after()
}

/// Gets a new certificate for the same key. The coordinators are verified only by their CA.
async fn come_back(
    held: &Credentials,
    coordinators: &Coordinators,
    now: Timestamp,
) -> Result<Credentials, RenewError> {
    match held.check_valid(now) {
        Ok(()) => readmit(held, coordinators).await,
        // All others need a new certificate from an administrator.
        Err(error) if !held.leaf().identity.is_node() => Err(RenewError::Ended(error)),
        // Either the clocks were ahead when it was signed, or this one is behind. Then no coordinator's certificate is valid here.
        Err(error @ CredentialsError::NotYetValid { .. }) => {
            readmit(held, coordinators).await.map_err(|_| RenewError::Ended(error))
        }
        Err(_) => readmit(held, coordinators).await,
    }
}

async fn readmit(held: &Credentials, coordinators: &Coordinators) -> Result<Credentials, RenewError> {
    let key = held.key()?;
    let request =
        ReadmitRequest { csr_pem: key.csr_pem()?, certificate_pem: held.cert_chain_pem().to_owned() };
    let mut refused = None;
    for pin in held.pins() {
        match ask_back(pin, coordinators, &request).await? {
            Ok(answer) => return taken(Ok(answer), &key),
            Err(status) => refused = Some(status),
        }
    }
    let refused = refused.unwrap_or_else(|| tonic::Status::internal("no CA is trusted here"));
    Err(RenewError::Refused(refused.into()))
}

async fn ask_back(
    pin: CaPin,
    coordinators: &Coordinators,
    request: &ReadmitRequest,
) -> Result<Result<tonic::Response<RenewResponse>, tonic::Status>, ConnectError> {
    let pinned = coordinators.trusting(Trust::Pinned(Arc::new(PinnedCa::new(pin)?)));
    Ok(JoinServiceClient::new(pinned).readmit(request.clone()).await)
}

fn taken(
    answer: Result<tonic::Response<RenewResponse>, tonic::Status>,
    key: &KeyPair,
) -> Result<Credentials, RenewError> {
    let answer = answer.map_err(|status| RenewError::Refused(status.into()))?.into_inner();
    Credentials::new(answer.certificate_pem, key.pem(), answer.ca_pem).map_err(RenewError::Unreadable)
}

/// Writes new credentials and takes them into use.
pub(crate) async fn exchange(holder: &Holder, new: Credentials) -> Result<(), RenewError> {
    let Holder { dir, store, coordinators } = holder;
    let now = Timestamp::now();
    store.check(&new, now)?;
    let (kept, dir) = (new.clone(), dir.clone());
    tokio::task::spawn_blocking(move || kept.save(&dir))
        .await
        .map_err(RenewError::BrokenOff)?
        .map_err(RenewError::Save)?;
    store.reload(new, now)?;
    coordinators.reconnect();
    Ok(())
}

/// Keeps the certificate in `dir` and in `store` valid as long as this future is polled. `on_renewed` is
/// called after each renewal, so that the caller can renew other connections that began with the old
/// certificate, and programs that have copies of the files.
pub async fn renew_forever(
    dir: PathBuf,
    store: Arc<TlsStore>,
    coordinators: Coordinators,
    on_renewed: impl Fn() + Send + Sync + 'static,
) -> Infallible {
    keep_good(dir, store, coordinators, None, on_renewed).await
}

/// Like [`renew_forever`], for a host that may have the CA.
pub async fn keep_good(
    dir: PathBuf,
    store: Arc<TlsStore>,
    coordinators: Coordinators,
    authority: Option<OwnAuthority>,
    on_renewed: impl Fn() + Send + Sync + 'static,
) -> Infallible {
    let own = Arc::clone(&store);
    keep_settled(dir, store, coordinators, authority, move || Some(own.credentials()), on_renewed).await
}

/// Like [`keep_good`], for a host on which others have copies of the credentials: `settled` tells those that all of them use by
/// now; None: they are being exchanged.
pub async fn keep_settled(
    dir: PathBuf,
    store: Arc<TlsStore>,
    coordinators: Coordinators,
    authority: Option<OwnAuthority>,
    settled: impl Fn() -> Option<Credentials>,
    on_renewed: impl Fn() + Send + Sync + 'static,
) -> Infallible {
    let holder = Holder { dir, store: Arc::clone(&store), coordinators };
    let renewing = Mutex::new(());
    let is_urgent = || !is_good(&store.credentials(), Timestamp::now());
    let due = |jitter| if is_urgent() { Timestamp::MIN } else { store.credentials().renew_at(jitter) };
    let keeping = keep(Timestamp::now, due, is_urgent, || async {
        let _alone = renewing.lock().await;
        match renew_with(&holder, authority.as_ref()).await {
            Ok(()) => {
                tracing::info!(identity = %store.leaf().identity, until = %store.leaf().not_after, "renewed the certificate");
                on_renewed();
                true
            }
            Err(error) => {
                let (error, until) = (with_sources(&error), store.leaf().not_after);
                tracing::warn!(%error, %until, "could not renew the certificate; trying again");
                false
            }
        }
    });
    tokio::select! {
        never = keeping => never,
        never = authority::follow(&holder, settled, &renewing, &on_renewed) => never,
    }
}

/// Calls `attempt` whenever the time `due` has come. `attempt` returns whether it was successful. `due` gets
/// a random number from -1.0 to 1.0. If `is_urgent` is true, attempts are repeated every few seconds.
async fn keep<F: Future<Output = bool>>(
    now: impl Fn() -> Timestamp,
    due: impl Fn(f64) -> Timestamp,
    is_urgent: impl Fn() -> bool,
    mut attempt: impl FnMut() -> F,
) -> Infallible {
    let mut jitter = draw();
    let mut failures = 0;
    loop {
        let left = Duration::try_from(due(jitter).duration_since(now())).unwrap_or_default();
        if !left.is_zero() {
            sleep(left.min(LOOK_AGAIN_AFTER)).await;
            continue;
        }
        if attempt().await {
            failures = 0;
            jitter = draw();
        } else {
            failures += 1;
        }
        let most = if is_urgent() { BACK_OFF_URGENT } else { BACK_OFF_MAX };
        sleep(back_off(failures).min(most).mul_f64(0.75 + 0.25 * draw())).await;
    }
}

fn draw() -> f64 {
    rand::random::<f64>() * 2.0 - 1.0
}

fn back_off(failures: u32) -> Duration {
    BACK_OFF_FIRST.saturating_mul(1 << failures.saturating_sub(1).min(8)).min(BACK_OFF_MAX)
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;

    const LIFETIME: Duration = Duration::from_secs(7 * 86_400);

    /// Runs the loop for `span` of virtual time with certificates that are valid for a week. `succeeds`
    /// decides for each attempt, by its number, whether it is successful. Returns the times of the attempts,
    /// and the times at which certificates were issued.
    async fn tries(span: Duration, succeeds: impl Fn(usize) -> bool) -> (Vec<Duration>, Vec<Duration>) {
        let (start, began) = (Instant::now(), Timestamp::now());
        let made = Mutex::new(vec![Duration::ZERO]);
        let tried = Mutex::new(Vec::new());
        let due = |jitter: f64| {
            let made = *made.lock().last().expect("one is there from the start");
            began + made + LIFETIME.mul_f64(0.70 + 0.05 * jitter)
        };
        let attempt = || async {
            tried.lock().push(start.elapsed());
            let good = succeeds(tried.lock().len());
            if good {
                made.lock().push(start.elapsed());
            }
            good
        };
        let _ = tokio::time::timeout(span, keep(|| began + start.elapsed(), due, || false, attempt)).await;
        (tried.into_inner(), made.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn each_certificate_is_renewed_in_time_and_once() {
        let (tried, made) = tries(LIFETIME * 10, |_| true).await;
        assert_eq!(tried.len(), made.len() - 1);
        assert!((13..=15).contains(&tried.len()), "{tried:?}");
        for pair in made.windows(2) {
            let age = (pair[1] - pair[0]).as_secs_f64() / LIFETIME.as_secs_f64();
            assert!((0.65..0.7501).contains(&age), "renewed at {age} of its lifetime");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_that_is_away_is_asked_again_and_again_and_less_and_less() {
        // The cluster is away for a day and a half. The certificate is valid for two more days.
        let (tried, made) = tries(LIFETIME, |number| number > 200).await;
        assert_eq!(made.len(), 2, "it came back in time");
        let pauses: Vec<_> = tried.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(pauses[0] < Duration::from_secs(15), "the first pause was {:?}", pauses[0]);
        assert!(pauses.iter().all(|pause| *pause <= BACK_OFF_MAX));
        assert!(pauses[20..].iter().all(|pause| *pause >= BACK_OFF_MAX / 2));
    }
}
