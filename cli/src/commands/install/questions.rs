//! Completes the settings: by questions on a terminal, and otherwise by defaults. Disks and the floating address are
//! never chosen without a person.

use std::collections::BTreeSet;
use std::net::IpAddr;

use clap::ValueEnum as _;
use ipnet::IpNet;
use rand::distr::{Alphanumeric, SampleString as _};

use super::host::{Host, Survey};
use super::kept::Answers;
use super::plan::{self, CEPH, NONE, Plan};
use super::ssh::Input;
use crate::args::install::{Settings, VmNetwork, Web};
use crate::context::Context;
use crate::failure::{Exit, Failure};

/// Routers often have the very last addresses of a subnet.
const ROUTER_ADDRESSES: usize = 4;
const FLOATING_CANDIDATES: usize = 8;
const RANDOM_PASSWORD_CHARS: usize = 20;

pub fn is_interactive(cx: &Context<'_>) -> bool {
    cx.io.in_terminal && !cx.global.yes
}

/// Asks until `check` accepts the answer. Without a terminal, the default counts.
fn ask<T>(
    cx: &mut Context<'_>,
    answers: &mut Answers,
    question: &str,
    default: &str,
    check: impl Fn(&str) -> Result<T, Failure>,
) -> Result<String, Failure> {
    let earlier = answers.to(question).filter(|earlier| is_interactive(cx) && check(earlier).is_ok());
    let default = earlier.unwrap_or(default).to_owned();
    while is_interactive(cx) {
        let ended = || {
            Failure::new(Exit::Interrupted, "cluster", "the input has ended; only packages were installed")
        };
        let answer = cx.io.ask_line(&format!("{question} [{default}]: ")).ok_or_else(ended)?;
        let answer = if answer.is_empty() { default.clone() } else { answer };
        match check(&answer) {
            Ok(_) => return answers.keep(question, &answer).map(|()| answer),
            Err(failure) => cx.io.note(format!("  {}", failure.detail)),
        }
    }
    Ok(default)
}

pub async fn complete(
    cx: &mut Context<'_>,
    answers: &mut Answers,
    settings: &mut Settings,
    hosts: &[Host],
) -> Result<(), Failure> {
    let surveys: Vec<&Survey> = hosts.iter().map(|host| &host.survey).collect();
    if settings.name.is_none() {
        settings.name = Some(ask(cx, answers, "Name of the cluster", "pvc", plan::cluster_name)?);
    }
    if settings.cluster_network.is_none() {
        settings.cluster_network = Some(cluster_network(cx, answers, &surveys)?);
    }
    if settings.storage.is_none() {
        settings.storage = Some(storage(cx, answers, settings, &surveys)?);
    }
    if settings.storage.as_deref().is_some_and(|storage| storage.eq_ignore_ascii_case(CEPH)) {
        settings.disks = Some(disks(cx, answers, settings.disks.as_deref(), &surveys)?);
    }
    if settings.vm_network.is_none() && settings.layout.is_none() && settings.subnet.is_none() {
        settings.vm_network = Some(vm_network(cx, answers, &surveys)?);
    }
    if settings.floating_address.is_none() {
        settings.floating_address = Some(floating_address(cx, answers, settings, hosts, &surveys).await?);
    }
    let is_none = |setting: &Option<String>| setting.as_deref().is_none_or(plan::is_none);
    let is_ipv6 = |setting: &Option<String>| setting.as_deref().is_some_and(|text| text.contains(':'));
    let rules_out_vms = is_none(&settings.storage)
        || is_none(&settings.floating_address)
        || is_ipv6(&settings.floating_address)
        || is_ipv6(&settings.cluster_network);
    if is_interactive(cx) && rules_out_vms {
        settings.web.get_or_insert(Web::Coordinators);
    }
    bmcs(cx, answers, settings, &surveys)?;
    if settings.vm_network == Some(VmNetwork::Lan) {
        settings.subnet.get_or_insert_with(|| NONE.to_owned());
    }
    if settings.subnet.is_none() {
        settings.subnet =
            Some(plan::free_subnet(settings.bmcs.as_deref().unwrap_or_default(), &surveys).to_owned());
    }
    if settings.admin_password.is_none() {
        let typed = admin_password(cx)?;
        settings.generated_password = typed.is_empty().then(random_password);
        settings.admin_password = settings.generated_password.clone().or(Some(typed));
    }
    Ok(())
}

/// Those in which each host has another address. On the link to its own BMC, each one may have the same.
pub fn common_subnets(surveys: &[&Survey]) -> Vec<IpNet> {
    let mut subnets: Vec<IpNet> = surveys[0].addresses.iter().map(|address| address.subnet()).collect();
    subnets.retain(|subnet| {
        let addresses = surveys.iter().filter_map(|survey| survey.address_in(*subnet)).map(|own| own.address);
        BTreeSet::from_iter(addresses).len() == surveys.len()
    });
    subnets.dedup();
    subnets
}

fn has_default_route(survey: &Survey, subnet: IpNet) -> bool {
    survey.address_in(subnet).is_some_and(|address| address.default_route)
}

/// The IPv4 network that all hosts are in. Of several, the one with the default route.
pub fn site_subnet(surveys: &[&Survey]) -> Option<IpNet> {
    let ipv4 = common_subnets(surveys).into_iter().filter(|subnet| subnet.addr().is_ipv4());
    ipv4.min_by_key(|subnet| !has_default_route(surveys[0], *subnet))
}

fn vm_network(
    cx: &mut Context<'_>,
    answers: &mut Answers,
    surveys: &[&Survey],
) -> Result<VmNetwork, Failure> {
    let Some(site) = site_subnet(surveys) else { return Ok(VmNetwork::Nat) };
    let parse = |text: &str| {
        VmNetwork::from_str(text, true).map_err(|_| Failure::usage("--vm-network", "must be nat or lan"))
    };
    let question =
        format!("Network of the VMs: nat for one of their own, or lan for {site} with its DHCP server");
    parse(&ask(cx, answers, &question, "nat", parse)?)
}

fn cluster_network(
    cx: &mut Context<'_>,
    answers: &mut Answers,
    surveys: &[&Survey],
) -> Result<String, Failure> {
    let mut subnets = common_subnets(surveys);
    // A second network is meant for the traffic between the hosts.
    subnets.sort_by_key(|subnet| (subnet.addr().is_ipv6(), has_default_route(surveys[0], *subnet)));
    let names: Vec<String> = subnets.iter().map(IpNet::to_string).collect();
    match &names[..] {
        [] => Err(Failure::new(Exit::Refused, "hosts", "they have no subnet in common")
            .help("for hosts in several subnets, use `pvc-bootstrap init` and `join` on them")),
        [only] => Ok(only.clone()),
        [first, ..] => {
            let question = format!("Network between the hosts: {}", names.join(" or "));
            ask(cx, answers, &question, first, |text| plan::addresses(text, surveys))
        }
    }
}

fn storage(
    cx: &mut Context<'_>,
    answers: &mut Answers,
    settings: &Settings,
    surveys: &[&Survey],
) -> Result<String, Failure> {
    let has_used = |survey: &Survey| is_interactive(cx) && !survey.used_disks.is_empty();
    let has_disks = settings.disks.is_some()
        || surveys.iter().any(|survey| !survey.empty_disks.is_empty() || has_used(survey));
    let is_everywhere =
        |directory: &&String| surveys.iter().all(|survey| survey.shared_directories.contains(directory));
    let shared = surveys[0].shared_directories.iter().find(is_everywhere).map_or(NONE, String::as_str);
    ask(
        cx,
        answers,
        "Storage for VMs: ceph, a shared directory, or none",
        if has_disks { CEPH } else { shared },
        plan::storage,
    )
}

/// Returns a list of NODE:DEVICE, so that a later run uses no other disks.
pub fn disks(
    cx: &mut Context<'_>,
    answers: &mut Answers,
    given: Option<&str>,
    surveys: &[&Survey],
) -> Result<String, Failure> {
    let answer = match given {
        Some(given) => given.to_owned(),
        None if is_interactive(cx) => {
            for survey in surveys {
                let disks: Vec<String> =
                    survey.empty_disks.iter().map(|disk| survey.describe(&disk.path)).collect();
                cx.io.note(format!(
                    "Empty disks of {}: {}",
                    survey.hostname,
                    if disks.is_empty() { NONE.to_owned() } else { disks.join(", ") }
                ));
                for disk in &survey.used_disks {
                    cx.io.note(format!("  and {}: {}", survey.describe(&disk.path), disk.obstacle));
                }
            }
            ask(
                cx,
                answers,
                "Disks for Ceph: all (the empty ones), or a list of DEVICE and NODE:DEVICE",
                "all",
                |text| plan::disks(text, surveys),
            )?
        }
        None => {
            return Err(Failure::usage("--disks", "Ceph takes only disks that you name")
                .help("--disks all takes all empty ones"));
        }
    };
    let disks = plan::disks(&answer, surveys)?;
    let list: Vec<String> = disks.iter().map(|(node, device)| format!("{node}:{device}")).collect();
    Ok(if list.is_empty() { NONE.to_owned() } else { list.join(",") })
}

async fn floating_address(
    cx: &mut Context<'_>,
    answers: &mut Answers,
    settings: &Settings,
    hosts: &[Host],
    surveys: &[&Survey],
) -> Result<String, Failure> {
    if !is_interactive(cx) {
        return Ok(NONE.to_owned());
    }
    let site = site_subnet(surveys);
    let last =
        site.iter().flat_map(|subnet| subnet.hosts().rev()).skip(ROUTER_ADDRESSES).take(FLOATING_CANDIDATES);
    let candidates: Vec<IpAddr> =
        last.filter(|address| plan::floating(&address.to_string(), surveys).is_ok()).collect();
    let default = unused(&hosts[0], &candidates).await?.into_iter().next().unwrap_or_else(|| NONE.to_owned());
    let purpose =
        if settings.web.is_none_or(|web| web == Web::Vms) { "the web interface" } else { "port forwards" };
    let question = format!("Address for {purpose}, which nothing else uses or gets by DHCP");
    ask(cx, answers, &question, &default, |text| plan::floating(text, surveys))
}

async fn unused(host: &Host, addresses: &[IpAddr]) -> Result<Vec<String>, Failure> {
    let texts: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    let words: Vec<&str> =
        ["pvc-bootstrap", "unused"].into_iter().chain(texts.iter().map(String::as_str)).collect();
    Ok(host
        .ssh
        .run(&words, Input::None)
        .await?
        .lines()
        .filter(|line| texts.iter().any(|text| text == line))
        .map(str::to_owned)
        .collect())
}

/// A cluster that exists may have the address itself.
pub async fn refuse_used_address(plan: &Plan, hosts: &[Host]) -> Result<(), Failure> {
    let Some(floating) = plan.floating.as_ref().filter(|_| hosts[0].survey.member.is_none()) else {
        return Ok(());
    };
    if unused(&hosts[0], &[floating.address.addr()]).await?.is_empty() {
        return Err(Failure::usage(
            "--floating-address",
            format!("another machine answers at {}", floating.address.addr()),
        ));
    }
    Ok(())
}

fn bmcs(
    cx: &mut Context<'_>,
    answers: &mut Answers,
    settings: &mut Settings,
    surveys: &[&Survey],
) -> Result<(), Failure> {
    let found = surveys
        .iter()
        .filter_map(|survey| Some(format!("{}={}", survey.hostname, survey.bmc.as_ref()?.address)));
    let list = settings.bmcs.get_or_insert_with(|| Vec::from_iter(found).join(","));
    if plan::bmcs(list, surveys)?.is_empty() {
        return Ok(());
    }
    if settings.bmc_user.is_none() {
        settings.bmc_user = Some(bmc_user(cx, answers, surveys)?);
    }
    if settings.bmc_password.is_none() {
        settings.bmc_password = Some(bmc_password(cx)?);
    }
    Ok(())
}

pub fn bmc_user(cx: &mut Context<'_>, answers: &mut Answers, surveys: &[&Survey]) -> Result<String, Failure> {
    let found = surveys.iter().find_map(|survey| survey.bmc.as_ref()?.user.as_deref());
    ask(cx, answers, "User on the BMCs", found.unwrap_or("ADMIN"), |_| Ok(()))
}

pub fn bmc_password(cx: &mut Context<'_>) -> Result<String, Failure> {
    secret(cx, "Password on the BMCs (empty: set them later): ")
}

fn admin_password(cx: &mut Context<'_>) -> Result<String, Failure> {
    loop {
        let typed = secret(cx, "Password for the user admin of the web interface (empty: a random one): ")?;
        match plan::admin_password(&typed) {
            Err(failure) if !typed.is_empty() => cx.io.note(format!("  {}", failure.detail)),
            _ => return Ok(typed),
        }
    }
}

fn random_password() -> String {
    Alphanumeric.sample_string(&mut rand::rng(), RANDOM_PASSWORD_CHARS)
}

fn secret(cx: &mut Context<'_>, question: &str) -> Result<String, Failure> {
    Ok(if is_interactive(cx) { cx.io.ask_secret(question)? } else { String::new() })
}
