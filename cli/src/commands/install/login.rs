//! Becomes root on each host. The password for sudo is asked once, and again only for a host that refuses it.
//!
//! What must never happen here: the password is in an argument or a file, or reaches another program than sudo.

use std::collections::BTreeMap;

use pvc_identity::Secret;

use super::findings::Findings;
use super::ssh::{Input, Ssh, ToRoot};
use crate::args::install::Login;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::input;

const TRIES: usize = 3;

pub async fn connect_all(
    cx: &mut Context<'_>,
    destinations: &[String],
    login: &Login,
) -> Result<Vec<Ssh>, Failure> {
    let text = login.sudo_password_file.as_deref().map(input::file).transpose()?;
    let mut password = text.map(|text| Secret::new(pvc_model::written::first_line(&text)));
    let mut findings = Findings::default();
    let mut connections = Vec::new();
    for destination in destinations {
        connections.extend(findings.take(connect(cx, destination, &mut password).await));
    }
    findings.refuse("nothing was changed")?;
    let mut systems = BTreeMap::new();
    for ssh in &connections {
        let identity = ["cat", "/proc/sys/kernel/random/boot_id", "/proc/sys/kernel/hostname"];
        if let Some(same) = systems.insert(ssh.run(&identity, Input::None).await?, &ssh.destination) {
            return Err(Failure::usage("hosts", format!("{same} and {} are the same host", ssh.destination)));
        }
    }
    Ok(connections)
}

/// `password`: the last one that has worked.
async fn connect(
    cx: &mut Context<'_>,
    destination: &str,
    password: &mut Option<Secret>,
) -> Result<Ssh, Failure> {
    let mut ssh = Ssh::connect(destination).await?;
    let Err(mut refusal) = try_root(&ssh).await else { return Ok(ssh) };
    // The words of sudo, and of sudo-rs.
    if !["password is required", "authentication is required"]
        .iter()
        .any(|words| refusal.detail.contains(words))
    {
        return Err(
            refusal.help("log in as root; or on the host, as root: apt-get install sudo; adduser USER sudo")
        );
    }
    let mut known = password.clone();
    for _ in 0..TRIES {
        let tried = match known.take() {
            Some(known) => known,
            None if cx.io.in_terminal => {
                Secret::new(cx.io.ask_secret(&format!("Password for sudo on {destination}: "))?)
            }
            None => break,
        };
        ssh.to_root = ToRoot::SudoWithPassword(tried.clone());
        match try_root(&ssh).await {
            Ok(()) => {
                *password = Some(tried);
                return Ok(ssh);
            }
            Err(failure) => refusal = failure,
        }
    }
    Err(refusal
        .help("log in as root, or give the password of a user who may use sudo: --sudo-password-file FILE"))
}

async fn try_root(ssh: &Ssh) -> Result<(), Failure> {
    if ssh.run(&["wc", "-c"], Input::None).await?.trim() == "0" {
        return Ok(());
    }
    Err(Failure::new(Exit::Refused, ssh.subject(), "its sudo does not read the password"))
}
