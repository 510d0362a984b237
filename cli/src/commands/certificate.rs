//! `pvc certificate`.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use pvc_identity::{Credentials, KeyPair};
use pvc_proto::v1::{
    CreateCertificateRequest, ListCertificatesRequest, ListCertificatesResponse, RevokeCertificateRequest,
    TokenKind,
};

use super::api::is_instance;
use super::authority;
use crate::args::certificate::CertificateCommand;
use crate::call::request_id;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::show;
use crate::show::words::time;

/// Whoever has deployed an API VM may have kept its key, so its certificate is revoked like the others.
const API_VM_WARNING: &str = "\n    The web interface and the HTTP API of this VM need it. `pvc api deploy` replaces the VM and its certificate.";

pub async fn run(cx: &mut Context<'_>, command: CertificateCommand) -> Result<(), Failure> {
    match command {
        CertificateCommand::List { identity } => {
            let identity = identity.unwrap_or_default();
            let reply = cx.call(ListCertificatesRequest { identity, consistency: 0 }).await?;
            let names = || show::certificate::names(&reply.certificates);
            cx.reply(&reply, |colour| show::certificate::table(&reply.certificates, colour), names)
        }
        CertificateCommand::Create { name, out, expires } => create(cx, &name, &out, expires.as_secs()).await,
        CertificateCommand::Renew => {
            let until = authority::renew_own(cx).await?.strftime("%Y-%m-%d %H:%M:%SZ").to_string();
            cx.done(&until, &until, format!("your certificate is valid until {until}"))
        }
        CertificateCommand::Revoke { who, made } if who.contains('/') => revoke_all(cx, &who, made).await,
        CertificateCommand::Revoke { made: true, who } => {
            let detail = "--revoke-issued: this works only with a name, because it revokes everything that this person or service has created";
            Err(Failure::usage(format!("certificate/{who}"), detail).help("use the name, as in admin/alice"))
        }
        CertificateCommand::Revoke { who, .. } => {
            let subject = format!("certificate/{who}");
            cx.confirm(
                &subject,
                &format!("certificate {who} is revoked; callers with it are refused at once"),
            )?;
            let request = RevokeCertificateRequest {
                serial: who.clone(),
                request_id: request_id(),
                ..Default::default()
            };
            let reply = cx.call(request).await?;
            cx.done(&reply, &who, format!("{subject} revoked"))
        }
    }
}

/// Revokes all certificates of an administrator or service. What they have created for others stays valid by default.
/// It is listed, and can be revoked in the same step.
async fn revoke_all(cx: &mut Context<'_>, who: &str, mut with_made: bool) -> Result<(), Failure> {
    let request = ListCertificatesRequest { identity: who.to_owned(), consistency: 0 };
    let known = cx.call(request).await?;
    // It is revoked anyway, because root on a coordinator can sign certificates that the cluster has never seen.
    if known.certificates.iter().all(|certificate| certificate.serial.is_empty()) {
        cx.io.note(format!("warning: the cluster knows no certificate of {who}; see `pvc certificate list`"));
    }
    let made = made_lines(&known);
    let what = format!("all certificates of {who} are revoked; callers with them are refused at once");
    let also = match (made.is_empty(), with_made) {
        (true, _) => String::new(),
        (false, true) => format!("\nWhat {who} has created is revoked too:\n{made}"),
        (false, false) => format!("\nWhat {who} has created stays valid:\n{made}"),
    };
    cx.confirm(who, &format!("{what}{also}"))?;
    if !made.is_empty() && !with_made && !cx.global.yes {
        with_made = cx.io.ask(&format!("Also revoke what {who} has created?"));
    }
    let request = RevokeCertificateRequest {
        identity: who.to_owned(),
        made: with_made,
        request_id: request_id(),
        ..Default::default()
    };
    let reply = cx.call(request).await?;
    let left = if made.is_empty() || with_made {
        String::new()
    } else {
        format!(
            "\nWhat {who} has created is still valid:\n{made}To revoke it: pvc certificate revoke {who} --revoke-issued"
        )
    };
    cx.done(&reply, who, format!("{who} revoked{left}"))
}

/// Lists what an administrator, a service or a token has created for others, one item per line.
pub(super) fn made_lines(known: &ListCertificatesResponse) -> String {
    let tokens = known.made_tokens.iter().map(|token| {
        let name = token.meta.as_ref().map(|meta| meta.name.as_str()).unwrap_or_default();
        let kind = if token.kind() == TokenKind::Join { "join token" } else { "API token" };
        format!("  {kind} {name}, until {}\n", time(token.expire_time.as_ref()))
    });
    let certificates = known.made_certificates.iter().map(|one| {
        let until = time(one.expire_time.as_ref());
        let is_of_api_vm = one.identity.strip_prefix("service/").is_some_and(is_instance);
        let warning = if is_of_api_vm { API_VM_WARNING } else { "" };
        format!("  certificate {} for {}, until {until}{warning}\n", one.serial, one.identity)
    });
    tokens.chain(certificates).collect()
}

async fn create(cx: &mut Context<'_>, name: &str, out: &Path, seconds: u64) -> Result<(), Failure> {
    let subject = out.display().to_string();
    if out.join("node.pem").exists() {
        return Err(Failure::usage(subject, "--out: the directory already holds a certificate")
            .rule("folder-must-be-free")
            .help("choose another directory"));
    }
    let failed = |detail: String| Failure::new(Exit::Other, &subject, detail);
    // Create the folder before the certificate is signed. Otherwise a valid certificate could exist that is stored
    // nowhere.
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(out)
        .map_err(|error| failed(format!("--out: the directory can't be created: {error}")))?;
    let key = KeyPair::generate().map_err(|error| failed(error.to_string()))?;
    let csr_pem = key.csr_pem().map_err(|error| failed(error.to_string()))?;
    let request = CreateCertificateRequest {
        name: name.to_owned(),
        csr_pem,
        lifetime_seconds: seconds,
        request_id: request_id(),
        ..Default::default()
    };
    let reply = cx.call(request).await?;
    Credentials::new(reply.certificate_pem.as_str(), key.pem(), reply.ca_pem.as_str())
        .and_then(|credentials| credentials.save(out))
        .map_err(|error| failed(error.to_string()))?;
    let until = time(reply.certificate.as_ref().and_then(|made| made.expire_time.as_ref()));
    let sentence = format!(
        "admin/{name} has a certificate until {until}, in {subject}\n\
         Bring the directory to its owner, who uses it by: pvc connection add NAME --address HOST:PORT --credentials FOLDER"
    );
    cx.done(&reply, name, sentence)
}

#[cfg(test)]
mod tests {
    use pvc_proto::v1::Certificate;

    use super::*;

    #[test]
    fn the_certificate_of_an_api_vm_is_listed_with_a_warning() {
        let lines = |identity: &str| {
            let certificate = Certificate { identity: identity.to_owned(), ..Default::default() };
            made_lines(&ListCertificatesResponse {
                made_certificates: vec![certificate],
                ..Default::default()
            })
        };
        assert!(lines("service/pvc-api-1-0123abcd").contains("`pvc api deploy`"));
        assert!(!lines("service/monitor").contains("pvc api deploy"));
    }
}
