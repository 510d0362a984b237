//! The secrets of notifiers and of the OpenID provider, which are stored encrypted.

use pvc_identity::Secret;
use pvc_model::bmc::Sealed;
use pvc_model::command::{NotifierCommand, ProviderCommand};
use pvc_model::{Command, World};
use tonic::{Code, Status};

use super::caller::Caller;
use super::shared::Shared;
use crate::status;

pub(super) const PROVIDER: &str = "provider/oidc";

fn unusable(owner: &str, error: impl ToString) -> Status {
    status::of(Code::FailedPrecondition, "secrets-usable", owner, &error.to_string(), "", None)
}

pub(super) fn seal(shared: &Shared, owner: &str, text: &str) -> Result<Sealed, Status> {
    shared.vault.seal(owner, &Secret::new(text)).map(Sealed).map_err(|error| unusable(owner, error))
}

pub(super) fn open(shared: &Shared, owner: &str, sealed: &Sealed) -> Result<Secret, Status> {
    shared.vault.open(owner, &sealed.0).map_err(|error| unusable(owner, error))
}

/// Encrypts them with the CA's new key.
pub(super) async fn seal_anew(shared: &Shared, caller: &Caller, world: &World) -> Result<(), Status> {
    let anew = |owner: &str, old: &Sealed| {
        let new = shared
            .vault
            .seal_anew(owner, &old.0)
            .inspect_err(|error| tracing::warn!(owner, %error, "its secret can't be encrypted again"));
        Some((old.clone(), Sealed(new.ok()??)))
    };
    let of_notifiers = world.notifiers.iter().filter_map(|(name, notifier)| {
        let (old, new) = anew(&notifier.subject(), &notifier.secrets)?;
        Some(Command::Notifier { name: name.clone(), command: NotifierCommand::SealAnew { old, new }.into() })
    });
    let of_provider = world.providers.values().filter_map(|provider| anew(PROVIDER, &provider.secret));
    let of_provider =
        of_provider.map(|(old, new)| Command::Provider(ProviderCommand::SealAnew { old, new }.into()));
    for command in of_notifiers.chain(of_provider).collect::<Vec<_>>() {
        shared.submit(caller, command, "").await?;
    }
    Ok(())
}
