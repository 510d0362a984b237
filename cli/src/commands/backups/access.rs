//! Reads the location and the secrets of a repository. Keys come from files or a terminal, never from arguments.

use std::path::Path;

use pvc_proto::v1::{RepositorySpec, S3Credentials};

use crate::args::repository::S3;
use crate::context::Context;
use crate::failure::Failure;
use crate::input;

pub(super) fn spec(location: String, s3: &S3) -> Result<RepositorySpec, Failure> {
    let ca_pem = s3.s3_ca.as_deref().map(input::file).transpose()?.unwrap_or_default();
    Ok(RepositorySpec {
        location,
        region: s3.region.clone().unwrap_or_default(),
        ca_pem,
        ..Default::default()
    })
}

pub(super) fn secret(
    cx: &mut Context<'_>,
    what: &str,
    option: &str,
    file: Option<&Path>,
) -> Result<String, Failure> {
    let stdin = file == Some(Path::new("-"));
    let read = input::password(
        cx,
        "repository",
        &format!("The repository's {what}: "),
        input::Secret { file: file.filter(|_| !stdin), stdin },
    );
    read.map_err(|failure| match failure.rule.as_str() {
        "password-needed" => Failure::usage("repository", format!("its {what} is missing"))
            .rule("key-needed")
            .help(format!("use {option} FILE")),
        _ => failure,
    })
}

pub(super) fn credentials(cx: &mut Context<'_>, s3: &S3) -> Result<Option<S3Credentials>, Failure> {
    let Some(access_key) = s3.access_key.clone() else { return Ok(None) };
    let secret_key = secret(cx, "S3 secret key", "--secret-key-file", s3.secret_key_file.as_deref())?;
    Ok(Some(S3Credentials { access_key, secret_key }))
}
