//! One mail, by lettre.

use std::time::Duration;

use lettre::Address;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::ClientId;
use pvc_coordinator::outside::{Envelope, OutsideAnswer, OutsideError, OutsideRequest};
use tokio::time::{sleep, timeout};

use super::{CONNECT_TIMEOUT, certificates, first_hop};

/// Servers delay their greeting to detect spam, and scan a message before they accept it.
const MAIL_TIMEOUT: Duration = Duration::from_secs(120);
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Before each further attempt for recipients that the server has deferred. Greylisting takes some minutes.
const DEFERRAL_PAUSES: [Duration; 6] = [
    Duration::from_secs(15),
    Duration::from_secs(30),
    Duration::from_secs(60),
    Duration::from_secs(300),
    Duration::from_secs(900),
    Duration::from_secs(3600),
];
const TLS_PORT: &str = "465";

pub(super) async fn send(
    request: &OutsideRequest,
    envelope: &Envelope,
    host: &str,
) -> Result<OutsideAnswer, OutsideError> {
    let Accepted { status, deferred } = attempt(request, envelope, host).await?;
    if !deferred.is_empty() {
        // The others have the mail, and their next ones must not wait.
        tokio::spawn(repeat(request.clone(), Envelope { to: deferred, ..envelope.clone() }, host.to_owned()));
    }
    Ok(OutsideAnswer { status, body: Vec::new() })
}

struct Accepted {
    /// The server's last code.
    status: u16,
    /// The recipients that it has refused for now.
    deferred: Vec<String>,
}

async fn repeat(request: OutsideRequest, mut envelope: Envelope, host: String) {
    for pause in DEFERRAL_PAUSES {
        sleep(pause).await;
        match attempt(&request, &envelope, &host).await {
            Ok(accepted) if accepted.deferred.is_empty() => return,
            Ok(accepted) => envelope.to = accepted.deferred,
            Err(_) => {}
        }
    }
    tracing::warn!(recipients = ?envelope.to, "the mail server has deferred a notification for too long");
}

async fn attempt(
    request: &OutsideRequest,
    envelope: &Envelope,
    host: &str,
) -> Result<Accepted, OutsideError> {
    let session = async {
        let mut connection = connect(request, envelope, host).await?;
        let accepted =
            transfer(&mut connection, envelope, request.body.as_deref().unwrap_or_default()).await?;
        drop(timeout(QUIT_TIMEOUT, connection.quit()).await);
        Ok(accepted)
    };
    let late = || {
        OutsideError::failed(format_args!(
            "the mail server has not answered for {} s",
            MAIL_TIMEOUT.as_secs()
        ))
    };
    timeout(MAIL_TIMEOUT, session).await.map_err(|_| late())?
}

async fn connect(
    request: &OutsideRequest,
    envelope: &Envelope,
    host: &str,
) -> Result<AsyncSmtpConnection, OutsideError> {
    let (scheme, rest) = request.url.split_once("://").unwrap_or_default();
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let hello = Some(path.trim_end_matches('/')).filter(|name| !name.is_empty()).unwrap_or(host);
    let hello = ClientId::Domain(hello.to_owned());
    let address = first_hop(&format!("{scheme}://{authority}"), "");
    let (server, port) = address.rsplit_once(':').unwrap_or_default();
    let mut tls = TlsParameters::builder(server.trim_matches(['[', ']']).to_owned());
    for certificate in certificates(request.ca_pem.as_bytes()) {
        tls = tls.add_root_certificate(
            Certificate::from_der(certificate.der().to_vec()).map_err(OutsideError::failed)?,
        );
    }
    let tls = tls.build_native().map_err(OutsideError::failed)?;
    let begins_with_tls = scheme == "smtps" || port == TLS_PORT && envelope.needs_tls;
    let wrapper = begins_with_tls.then(|| tls.clone());
    let connection =
        AsyncSmtpConnection::connect_tokio1(&address, Some(CONNECT_TIMEOUT), &hello, wrapper, None).await;
    let mut connection = connection.map_err(OutsideError::failed)?;
    if envelope.needs_tls && !begins_with_tls {
        if !connection.can_starttls() {
            return Err(OutsideError::failed("the mail server offers no STARTTLS"));
        }
        connection.starttls(tls, &hello).await.map_err(OutsideError::failed)?;
    }
    // A server that knows this host may offer no login at all.
    let mechanisms = [Mechanism::Plain, Mechanism::Login];
    let offered = connection.server_info().get_auth_mechanism(&mechanisms);
    if let Some((user, password)) =
        request.login.clone().filter(|_| offered.is_some() && connection.is_encrypted())
    {
        let login = connection.auth(&mechanisms, &Credentials::new(user, password)).await;
        login.map_err(|error| OutsideError::failed(format_args!("the login was refused: {error}")))?;
    }
    Ok(connection)
}

async fn transfer(
    connection: &mut AsyncSmtpConnection,
    envelope: &Envelope,
    mail: &[u8],
) -> Result<Accepted, OutsideError> {
    let parse = |address: &str| {
        address.parse::<Address>().map_err(|error| OutsideError::failed(format_args!("{address}: {error}")))
    };
    let refused = |address: &str, error| OutsideError::failed(format_args!("{address} was refused: {error}"));
    let sender = connection.command(Mail::new(Some(parse(&envelope.from)?), Vec::new())).await;
    sender.map_err(|error| refused(&envelope.from, error))?;
    let mut refusals = Vec::new();
    let mut deferred = Vec::new();
    for recipient in &envelope.to {
        let answer = connection.command(Rcpt::new(parse(recipient)?, Vec::new())).await;
        let Err(error) = answer else { continue };
        tracing::warn!(recipient, %error, "the mail server has refused a recipient");
        if error.is_transient() {
            deferred.push(recipient.clone());
        }
        refusals.push(refused(recipient, error));
    }
    if !refusals.is_empty() && (envelope.needs_all || refusals.len() == envelope.to.len()) {
        return Err(refusals.remove(0));
    }
    connection.command(Data).await.map_err(OutsideError::failed)?;
    match connection.message(mail).await {
        Ok(answer) => Ok(Accepted { status: answer.code().into(), deferred }),
        Err(error) if error.is_permanent() => {
            Err(OutsideError::Content(format!("the message was refused: {error}")))
        }
        Err(error) => Err(OutsideError::failed(error)),
    }
}
