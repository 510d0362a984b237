//! Finds what earlier runs of `pvc api deploy` have made, and removes it. Their settings are in the objects themselves.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use pvc_proto::v1::{
    DeleteNetworkRequest, DeleteRuleRequest, DeleteVmRequest, DeleteVolumeRequest, Forward,
    GetClusterStatusRequest, GetNetworkRequest, GetRuleRequest, GetVmGuestRequest, ListCertificatesRequest,
    ListVolumesRequest, Network, RevokeCertificateRequest, Rule, RuleKind, RuleSpec, RuleStrength,
    ShutdownVmRequest, Vm, VmPhase, Volume,
};

use super::network::{self, Addresses};
use super::{NAME, VMS};
use crate::call::request_id;
use crate::commands::storage::image;
use crate::commands::vm;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::show::words::name;
use crate::{follow, show};

/// Keys of the VMs' notes. An instance is a VM's name with a random suffix. It names the VM's volumes and certificate, so
/// that a new VM can be prepared while the old one runs.
pub const INSTANCE: &str = "instance";
pub const DNS: &str = "dns";
pub const OWN_CERTIFICATE: &str = "own-certificate";
const SUFFIX_DIGITS: usize = 8;

pub struct Found {
    pub network: Option<Network>,
    pub vms: Vec<Vm>,
    /// The affinity rule with our name. It may be somebody else's.
    pub rule: Option<Rule>,
    pub coordinators: Vec<String>,
    pub floating: Option<Ipv4Addr>,
    pub web_address: String,
}

impl Found {
    pub async fn read(cx: &mut Context<'_>) -> Result<Found, Failure> {
        let network = if_there(cx.call(GetNetworkRequest { name: NAME.to_owned(), consistency: 0 }).await)?;
        if network.as_ref().is_some_and(|network| Addresses::of(network).is_none()) {
            return foreign(format!("network/{NAME}"));
        }
        let mut vms = Vec::new();
        for name in VMS {
            let Some(vm) = if_there(vm::get(cx, name).await)? else { continue };
            if !vm.spec.as_ref().is_some_and(|spec| spec.admin_only) || note(&vm, INSTANCE).is_none() {
                return foreign(format!("vm/{name}"));
            }
            vms.push(vm);
        }
        let cluster = cx.call(GetClusterStatusRequest {}).await?;
        let settings = cluster.settings.unwrap_or_default();
        Ok(Found {
            network,
            vms,
            rule: if_there(cx.call(GetRuleRequest { name: NAME.to_owned(), consistency: 0 }).await)?,
            coordinators: cluster.members.into_iter().map(|member| member.address).collect(),
            floating: settings.floating_address.split('/').next().and_then(|address| address.parse().ok()),
            web_address: settings.web_address,
        })
    }

    pub fn vm(&self, wanted: &str) -> Option<&Vm> {
        self.vms.iter().find(|vm| name(vm.meta.as_ref()) == wanted)
    }

    /// The cluster would refuse the deletion too, but only after the VM's shutdown.
    pub fn refuse_protected(&self) -> Result<(), Failure> {
        let protected = self.vms.iter().find(|vm| vm.spec.as_ref().is_some_and(|spec| spec.protected));
        let Some(vm) = protected.map(|vm| name(vm.meta.as_ref())) else { return Ok(()) };
        let refused = Failure::new(Exit::Refused, format!("vm/{vm}"), "it is protected");
        Err(refused.rule("not-protected").help(format!("pvc vm modify {vm} --field protected=false")))
    }

    /// The VM with the settings of the last complete run.
    pub fn oldest(&self) -> Option<&Vm> {
        self.vms.iter().min_by_key(|vm| vm.meta.as_ref().and_then(|meta| Some(meta.create_time?.seconds)))
    }

    pub fn dns(&self) -> Vec<String> {
        let names = self.oldest().and_then(|vm| note(vm, DNS));
        names.unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }

    pub fn forward(&self) -> Option<&Forward> {
        self.forwards().next()
    }

    /// The port forwards that deployments have made.
    pub fn forwards(&self) -> impl Iterator<Item = &Forward> {
        self.network.iter().flat_map(|network| &network.forwards).filter(|one| network::is_own(one))
    }

    pub fn url(&self) -> Option<String> {
        let forward = self.forward()?;
        Some(network::url(&self.dns(), forward.address.parse().ok().or(self.floating)?, forward.port))
    }

    /// Whether the text names an instance that has no VM.
    fn is_unused(&self, text: &str) -> bool {
        is_instance(text) && !self.vms.iter().any(|vm| note(vm, INSTANCE) == Some(text))
    }

    async fn unused_volumes(&self, cx: &mut Context<'_>) -> Result<Vec<Volume>, Failure> {
        let list = ListVolumesRequest { name_filter: format!("^{NAME}-"), ..Default::default() };
        let mut volumes = cx.call(list).await?.volumes;
        volumes.retain(|volume| {
            let name = name(volume.meta.as_ref());
            let instance = name.strip_suffix("-root").or(name.strip_suffix("-settings"));
            volume.spec.as_ref().is_some_and(|spec| spec.admin_only)
                && instance.is_some_and(|text| self.is_unused(text))
        });
        Ok(volumes)
    }

    /// Whether the VM says that it has the shared address.
    pub async fn is_active(&self, cx: &mut Context<'_>, vm: &str) -> bool {
        let Some(addresses) = self.network.as_ref().and_then(Addresses::of) else { return false };
        if self.vm(vm).is_none_or(|vm| !matches!(show::vm::phase(vm), VmPhase::Running | VmPhase::Migrating))
        {
            return false;
        }
        let guest = cx.call(GetVmGuestRequest { name: vm.to_owned() }).await.unwrap_or_default();
        let shared = addresses.shared.to_string();
        let mut all = guest.devices.iter().flat_map(|device| &device.addresses);
        all.any(|address| address.split('/').next() == Some(&shared))
    }
}

pub fn foreign<T>(subject: String) -> Result<T, Failure> {
    let taken = Failure::new(Exit::Conflict, subject, "it was not made by `pvc api deploy`");
    Err(taken.rule("name-taken").help("give it another name"))
}

/// Keeps the VMs apart. Only a preference, so that both run even if one node is left.
pub fn rule_spec() -> RuleSpec {
    RuleSpec {
        kind: RuleKind::Apart.into(),
        strength: RuleStrength::Should.into(),
        tag: NAME.to_owned(),
        ..RuleSpec::default()
    }
}

pub fn note<'v>(vm: &'v Vm, key: &str) -> Option<&'v str> {
    vm.spec.as_ref()?.meta.get(key).map(String::as_str)
}

pub fn if_there<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Err(missing) if missing.exit == Exit::NotFound => Ok(None),
        other => other.map(Some),
    }
}

pub fn new_instance(vm: &str) -> String {
    format!("{vm}-{}", &blake3::hash(request_id().as_bytes()).to_hex()[..SUFFIX_DIGITS])
}

pub fn is_instance(text: &str) -> bool {
    let (vm, suffix) = text.rsplit_once('-').unwrap_or_default();
    VMS.contains(&vm)
        && suffix.len() == SUFFIX_DIGITS
        && suffix.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// The VM shuts down, so that it hands the shared address over. Its volumes stay.
pub async fn remove_vm(cx: &mut Context<'_>, vm: &str) -> Result<(), Failure> {
    match cx.call(ShutdownVmRequest { name: vm.to_owned(), grace_seconds: 0, request_id: request_id() }).await
    {
        Err(failure) if failure.rule == "vm-must-run" => {}
        task => follow::succeeded(cx, task?).await?,
    }
    let task = cx
        .call(DeleteVmRequest { name: vm.to_owned(), request_id: request_id(), ..Default::default() })
        .await?;
    follow::succeeded(cx, task).await
}

/// Deletes the volumes and revokes the certificates of instances that have no VM, also those of an interrupted run.
/// Without any VM, the affinity rule goes too, and with `network` the network and its firewall rules.
pub async fn remove_unused(cx: &mut Context<'_>, network: bool) -> Result<(), Failure> {
    let found = Found::read(cx).await?;
    let certificates = cx.call(ListCertificatesRequest::default()).await?.certificates;
    let valid = certificates.into_iter().filter(|one| one.revoke_time.is_none());
    for identity in valid.map(|one| one.identity).collect::<BTreeSet<_>>() {
        if identity.strip_prefix("service/").is_some_and(|text| found.is_unused(text)) {
            cx.call(RevokeCertificateRequest { identity, request_id: request_id(), ..Default::default() })
                .await?;
        }
    }
    for meta in found.unused_volumes(cx).await?.into_iter().filter_map(|volume| volume.meta) {
        image::discard(cx, &meta.name, &meta.uid).await;
    }
    if found.vms.is_empty() && found.rule.is_some_and(|rule| rule.spec == Some(rule_spec())) {
        if_there(
            cx.call(DeleteRuleRequest {
                name: NAME.to_owned(),
                expected_revision: 0,
                request_id: request_id(),
            })
            .await,
        )?;
    }
    if found.vms.is_empty() && network {
        if_there(
            cx.call(DeleteNetworkRequest {
                name: NAME.to_owned(),
                expected_revision: 0,
                request_id: request_id(),
            })
            .await,
        )?;
    }
    Ok(())
}

/// Waits for the volumes that [`remove_unused`] has left, and fails with the reason why one of them stays.
pub async fn require_volumes_gone(cx: &mut Context<'_>) -> Result<(), Failure> {
    let found = Found::read(cx).await?;
    for volume in found.unused_volumes(cx).await? {
        let running = volume.status.unwrap_or_default().task;
        if !running.is_empty() {
            if_there(follow::to_its_end(cx, &running).await)?;
        }
        let name = volume.meta.unwrap_or_default().name;
        let request = DeleteVolumeRequest { name, expected_revision: 0, request_id: request_id() };
        if let Some(task) = if_there(cx.call(request).await)? {
            follow::succeeded(cx, task).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_others_are_no_instances() {
        assert!(VMS.iter().all(|vm| is_instance(&new_instance(vm))));
        for other in
            ["api", "pvc-api", "pvc-api-1", "pvc-api-1-mybackup", "pvc-api-3-0123abcd", "pvc-api-1-abc"]
        {
            assert!(!is_instance(other), "{other}");
        }
    }
}
