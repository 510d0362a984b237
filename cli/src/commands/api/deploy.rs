//! `pvc api deploy`. The VM that answers is replaced last, and only when the other one reaches the cluster.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use pvc_identity::KeyPair;
use pvc_proto::v1::{
    CreateCertificateRequest, CreateRuleRequest, CreateVmRequest, Disk, Import, Nic, StartVmRequest, VmSpec,
    VolumeSpec,
};

use super::found::{self, DNS, Found, INSTANCE, OWN_CERTIFICATE, note};
use super::network::{self, Addresses, HTTPS};
use super::settings::Settings;
use super::{Deploy, NAME, VMS, store_web_address};
use crate::args::{Output, Wait};
use crate::call::request_id;
use crate::commands::storage::{image, image_build};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::upload::Source;
use crate::{follow, input, ready};

const MEMORY_MIB: u64 = 512;
/// Above the default, because administrators need the interface most when there is not room for all VMs.
const PRIORITY: u32 = 500;
/// The gateway renews its certificate.
const CERTIFICATE_SECONDS: u64 = 90 * 86_400;
const BOOTS_WITHIN: Duration = Duration::from_secs(600);
/// What the VM writes on its serial console. It repeats the second one every few seconds, with the reason.
const READY: &str = "pvc-api: ready";
const WAITING: &str = "pvc-api: waiting: ";
const WAITS_MAX: u32 = 20;

/// The options, completed by those of the last run.
struct Plan {
    address: Ipv4Addr,
    port: u32,
    dns: Vec<String>,
    own: Option<(String, String)>,
    pool: String,
}

pub async fn run(cx: &mut Context<'_>, asked: Deploy) -> Result<(), Failure> {
    let found = Found::read(cx).await?;
    if found.rule.as_ref().is_some_and(|rule| rule.spec != Some(found::rule_spec())) {
        return found::foreign(format!("rule/{NAME}"));
    }
    found.refuse_protected()?;
    let plan = Plan::of(&asked, &found)?;
    let image = asked.image_file.as_deref().map(Source::open).transpose()?;
    let addresses = network::provide(cx, &found, asked.subnet).await?;
    let deployed = open_and_replace(cx, &found, &plan, addresses, image).await;
    let cleaned = found::remove_unused(cx, found.network.is_none()).await;
    deployed.and(cleaned)?;
    tell(cx, "sign in with `pvc ui`, or add a user: pvc user add NAME --role admin");
    Ok(())
}

/// The new port forward comes first, because the cluster may refuse it. The old one stays until all has worked.
async fn open_and_replace(
    cx: &mut Context<'_>,
    found: &Found,
    plan: &Plan,
    addresses: Addresses,
    image: Option<Source>,
) -> Result<(), Failure> {
    let outside = Some(plan.address).filter(|address| Some(*address) != found.floating);
    let forward = network::open(cx, outside, plan.port, addresses.shared).await?;
    let before: Vec<&String> = found.forwards().map(|old| &old.name).collect();
    if let Err(failure) = replace_both(cx, found, plan, addresses, image).await {
        if !before.is_empty() && !before.contains(&&forward) {
            // If this fails too, the next run closes it.
            drop(network::close(cx, &forward).await);
        }
        return Err(failure);
    }
    for old in before.into_iter().filter(|old| **old != forward) {
        network::close(cx, old).await?;
    }
    store_web_address(cx, network::url(&plan.dns, plan.address, plan.port)).await
}

impl Plan {
    fn of(asked: &Deploy, found: &Found) -> Result<Plan, Failure> {
        if found.coordinators.iter().any(|address| address.starts_with('[')) {
            let refused =
                Failure::new(Exit::Refused, "cluster", "API VMs need coordinators with IPv4 addresses");
            return Err(refused.help("run the web interface on the coordinators: pvc-bootstrap web"));
        }
        let (forward, vm) = (found.forward(), found.oldest());
        let address =
            asked.address.or_else(|| forward?.address.parse().ok()).or(found.floating).ok_or_else(|| {
                Failure::usage("cluster", "it has no floating IPv4 address")
                    .help("give an unused address of the site: --address")
            })?;
        let own = asked.tls_cert.as_deref().zip(asked.tls_key.as_deref());
        let own = own
            .map(|(chain, key)| Ok::<_, Failure>((pem(chain, "CERTIFICATE")?, pem(key, "PRIVATE KEY")?)))
            .transpose()?;
        if own.is_none() && vm.is_some_and(|vm| note(vm, OWN_CERTIFICATE).is_some()) {
            let again = Failure::usage("cluster", "its API VMs show a certificate of yours");
            return Err(again.help("give --tls-cert and --tls-key again, or run `pvc api remove` first"));
        }
        let dns = asked.dns.iter().map(|name| name.trim().trim_end_matches('.').to_ascii_lowercase());
        let dns = dns.filter(|name| !name.is_empty() && name != "none");
        let pool = asked.pool.clone().or_else(|| Some(vm?.spec.as_ref()?.disks.first()?.pool.clone()));
        Ok(Plan {
            address,
            port: asked.port.map(u32::from).or(forward.map(|forward| forward.port)).unwrap_or(HTTPS),
            dns: if asked.dns.is_empty() { found.dns() } else { dns.collect() },
            own,
            pool: pool.unwrap_or_default(),
        })
    }
}

fn pem(file: &Path, label: &str) -> Result<String, Failure> {
    let text = input::file(file)?;
    if text.contains(&format!("{label}-----")) && !text.contains("ENCRYPTED") {
        return Ok(text);
    }
    let detail = format!("it has no {} in PEM format, without a password", label.to_lowercase());
    Err(Failure::usage(file.display().to_string(), detail))
}

async fn replace_both(
    cx: &mut Context<'_>,
    found: &Found,
    plan: &Plan,
    addresses: Addresses,
    image: Option<Source>,
) -> Result<(), Failure> {
    // This is quick, and finds wrong names and pools before the image is built.
    let instances = VMS.map(found::new_instance);
    for (index, instance) in instances.iter().enumerate() {
        upload_settings(cx, found, plan, addresses, index, instance).await?;
    }
    let image = match image {
        Some(image) => image,
        None => image_build::from_packages(&format!("image/{NAME}"), &["api-image"])?,
    };
    keep_apart(cx).await?;
    let order = if found.is_active(cx, VMS[0]).await { [1, 0] } else { [0, 1] };
    for index in order {
        let (vm, instance) = (VMS[index], &instances[index]);
        tell(cx, &format!("vm/{vm}: uploading its disk"));
        upload(cx, &format!("{instance}-root"), &image, &plan.pool).await?;
        let mut spec = spec_of(plan, instance, [addresses.vms[index], addresses.shared]);
        if let Some(old) = found.vm(vm).and_then(|old| old.spec.as_ref()) {
            // The other VM and the coordinators remember the MAC address.
            spec.nics[0].mac = old.nics.first().map(|nic| nic.mac.clone()).unwrap_or_default();
            (spec.vcpus, spec.memory_mib) = (old.vcpus, old.memory_mib);
            tell(cx, &format!("vm/{vm}: removing the old one"));
            found::remove_vm(cx, vm).await?;
        }
        tell(cx, &format!("vm/{vm}: starting"));
        start(cx, vm, spec).await?;
    }
    Ok(())
}

async fn upload_settings(
    cx: &mut Context<'_>,
    found: &Found,
    plan: &Plan,
    addresses: Addresses,
    index: usize,
    instance: &str,
) -> Result<(), Failure> {
    let failed = |detail: String| Failure::new(Exit::Other, format!("service/{instance}"), detail);
    let key = KeyPair::generate().map_err(|error| failed(error.to_string()))?;
    let request = CreateCertificateRequest {
        name: instance.to_owned(),
        csr_pem: key.csr_pem().map_err(|error| failed(error.to_string()))?,
        lifetime_seconds: CERTIFICATE_SECONDS,
        service: true,
        server_names: plan.dns.iter().cloned().chain([plan.address.to_string()]).collect(),
        request_id: request_id(),
    };
    let signed = cx.call(request).await?;
    let key = key.pem();
    let settings = Settings {
        index,
        addresses,
        coordinators: &found.coordinators,
        ca: &signed.ca_pem,
        certificate: &signed.certificate_pem,
        key: key.expose(),
        own: plan.own.as_ref(),
    };
    let volume = format!("{instance}-settings");
    upload(cx, &volume, &Source::of_bytes(&volume, &settings.disk()?)?, &plan.pool).await?;
    let spec = image::get(cx, &volume).await?.spec.unwrap_or_default();
    if spec.node.is_empty() {
        return Ok(());
    }
    let detail = "it is local, so a VM in it can't start elsewhere when its host dies";
    Err(Failure::usage(format!("pool/{}", spec.pool), detail)
        .help("choose another one with --pool, or use pvc-bootstrap web"))
}

/// Prints nothing, because a volume is only a step here.
async fn upload(cx: &mut Context<'_>, volume: &str, file: &Source, pool: &str) -> Result<(), Failure> {
    let import = Some(Import { raw: true, ..Import::default() });
    let spec = VolumeSpec { pool: pool.to_owned(), import, admin_only: true, ..VolumeSpec::default() };
    let before = (cx.global.quiet, cx.global.output);
    (cx.global.quiet, cx.global.output) = (true, Output::Table);
    let added = image::add_file(cx, volume, file, spec, Wait { wait: true, no_wait: false }).await;
    (cx.global.quiet, cx.global.output) = before;
    added.map_err(|failure| match failure.exit {
        // The usual help is about `pvc image`.
        Exit::Interrupted => failure.help("run the command again"),
        _ => failure,
    })
}

async fn keep_apart(cx: &mut Context<'_>) -> Result<(), Failure> {
    let spec = Some(found::rule_spec());
    match cx.call(CreateRuleRequest { name: NAME.to_owned(), spec, request_id: request_id() }).await {
        Err(taken) if taken.rule == "name-taken" => Ok(()),
        created => created.map(drop),
    }
}

fn spec_of(plan: &Plan, instance: &str, addresses: [Ipv4Addr; 2]) -> VmSpec {
    let disk = |suffix, read_only| Disk {
        volume: format!("{instance}-{suffix}"),
        pool: plan.pool.clone(),
        read_only,
        ..Disk::default()
    };
    let addresses = addresses.map(|address| address.to_string()).to_vec();
    let own = if plan.own.is_some() { "yes" } else { "" };
    let notes = [(INSTANCE, instance), (DNS, &plan.dns.join(" ")), (OWN_CERTIFICATE, own)];
    let notes = notes.into_iter().filter(|(_, value)| !value.is_empty());
    VmSpec {
        vcpus: 1,
        memory_mib: MEMORY_MIB,
        disks: vec![disk("root", false), disk("settings", true)],
        nics: vec![Nic { network: NAME.to_owned(), addresses, ..Nic::default() }],
        tags: vec![NAME.to_owned()],
        meta: notes.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        priority: Some(PRIORITY),
        shutdown_grace_seconds: 30,
        admin_only: true,
        ..VmSpec::default()
    }
}

/// Returns when the new VM's gateway reaches the cluster.
async fn start(cx: &mut Context<'_>, vm: &str, spec: VmSpec) -> Result<(), Failure> {
    cx.call(CreateVmRequest {
        name: vm.to_owned(),
        spec: Some(spec),
        request_id: request_id(),
        ..Default::default()
    })
    .await?;
    let task = cx
        .call(StartVmRequest { name: vm.to_owned(), node: String::new(), request_id: request_id() })
        .await?;
    follow::succeeded(cx, task).await?;
    let mut waits = 0;
    let outcome = |line: &str| match line.split_once(WAITING) {
        Some((_, why)) => {
            waits += 1;
            (waits == WAITS_MAX).then(|| Err(why.trim().to_owned()))
        }
        None => line.contains(READY).then_some(Ok(())),
    };
    ready::line(cx, vm, BOOTS_WITHIN, "its gateway is ready", outcome).await?.map_err(|why| {
        let failed =
            Failure::new(Exit::TaskFailed, format!("vm/{vm}"), format!("its gateway does not work: {why}"));
        failed.help("correct that, and deploy again; `pvc api status` shows the other VM")
    })
}

fn tell(cx: &mut Context<'_>, text: &str) {
    if !cx.global.quiet {
        cx.io.note(text);
    }
}
