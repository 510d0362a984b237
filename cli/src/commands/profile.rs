//! `pvc profile`.

use pvc_proto::convert::keep_root_disk;
use pvc_proto::v1::{
    CreateProfileRequest, DeleteProfileRequest, Disk, GetProfileRequest, ListProfilesRequest, Profile,
    ProfileSpec, UpdateProfileRequest, VmSpec, WatchProfilesRequest,
};
use serde_json::Value as Json;

use crate::args::guest::GuestFlags;
use crate::args::profile::{ProfileCommand, ProfileList, Settings};
use crate::call::request_id;
use crate::context::Context;
use crate::failure::Failure;
use crate::input::{self, Given};
use crate::listing::{self, Listing};
use crate::show;
use crate::spec::{self, Form};

const PROFILE: Form = Form {
    message: "pvc.v1.ProfileSpec",
    must_be_yaml: "profile-must-be-yaml",
    must_fit: "profile-must-fit",
    help: "a profile has the fields description, vm, variables and required",
};
/// Stands for the name of the VM.
const NAME: &str = "${name}";

pub async fn run(cx: &mut Context<'_>, command: ProfileCommand) -> Result<(), Failure> {
    match command {
        ProfileCommand::Add(settings) => {
            let name = settings.name.clone();
            let spec = put_into(cx, &settings, ProfileSpec::default())?;
            let request =
                CreateProfileRequest { name: name.clone(), spec: Some(spec), request_id: request_id() };
            let profile = cx.call(request).await?;
            cx.done(&profile, &name, format!("profile/{name} added"))
        }
        ProfileCommand::Modify(settings) => {
            let name = settings.name.clone();
            let old = get(cx, &name).await?;
            let spec = put_into(cx, &settings, old.spec.unwrap_or_default())?;
            let request = UpdateProfileRequest {
                update_mask: None,
                name: name.clone(),
                spec: Some(spec),
                expected_revision: old.meta.map_or(0, |meta| meta.revision),
                request_id: request_id(),
            };
            let profile = cx.call(request).await?;
            cx.done(&profile, &name, format!("profile/{name} changed; the VMs made with it stay as they are"))
        }
        ProfileCommand::List(list) => listing::run(cx, &list, list.watch).await,
        ProfileCommand::Info { name } => {
            let profile = get(cx, &name).await?;
            let page = show::profile::page(&profile)?;
            cx.reply(&profile, |_| page, || vec![name])
        }
        ProfileCommand::Remove { name } => {
            let request =
                DeleteProfileRequest { name: name.clone(), expected_revision: 0, request_id: request_id() };
            let reply = cx.call(request).await?;
            cx.done(&reply, &name, format!("profile/{name} removed"))
        }
    }
}

/// Puts the given settings into a profile.
fn put_into(
    cx: &mut Context<'_>,
    settings: &Settings,
    mut profile: ProfileSpec,
) -> Result<ProfileSpec, Failure> {
    if let Some(path) = &settings.file {
        let Given { text, origin } = input::read(cx, path)?;
        let json = spec::read_form(&text, &origin, &PROFILE)?;
        profile = serde_json::from_value(Json::Object(json))
            .map_err(|error| Failure::usage(&origin, error.to_string()).rule(PROFILE.must_fit))?;
    }
    if let Some(description) = &settings.description {
        profile.description.clone_from(description);
    }
    for variable in &settings.variables {
        match variable.split_once('=') {
            Some((name, value)) => {
                profile.required.retain(|required| required != name);
                profile.variables.insert(name.to_owned(), value.to_owned());
            }
            None => {
                profile.variables.remove(variable);
                if !profile.required.contains(variable) {
                    profile.required.push(variable.clone());
                }
            }
        }
    }
    let vm: &mut VmSpec = profile.vm.get_or_insert_default();
    let mut guest = settings.guest.clone();
    if !guest.cdrom.is_empty() {
        vm.disks.retain(|disk| !disk.cdrom);
    }
    let old_disks = vm.disks.clone();
    spec::flags::apply(&settings.spec, vm)?;
    keep_root_disk(NAME, &old_disks, &mut vm.disks);
    change_root(&mut guest, &mut vm.disks);
    if let Some(cloud_init) = vm.cloud_init.as_mut().filter(|_| !guest.ssh_key.is_empty()) {
        cloud_init.ssh_keys.clear();
    }
    spec::guest::require_image(&guest)?;
    spec::guest::apply(cx, NAME, &guest, vm)?;
    Ok(profile)
}

fn is_root(disk: &Disk) -> bool {
    disk.volume == spec::guest::root_volume(NAME)
}

/// If there is a root disk from an image, takes the options for it out of `guest`, and applies them.
fn change_root(guest: &mut GuestFlags, disks: &mut Vec<Disk>) {
    if guest.image.is_some() {
        disks.retain(|disk| !is_root(disk) || !disk.image.is_empty());
    }
    let Some(root) = disks.iter_mut().find(|disk| is_root(disk) && !disk.image.is_empty()) else { return };
    if let Some(image) = guest.image.take() {
        root.image = image;
        root.image_snapshot.clear();
    }
    if let Some(pool) = guest.pool.take() {
        root.pool = pool;
    }
    root.create_bytes = guest.size.take().unwrap_or(root.create_bytes);
}

pub(super) async fn get(cx: &mut Context<'_>, name: &str) -> Result<Profile, Failure> {
    cx.call(GetProfileRequest { name: name.to_owned(), consistency: 0 }).await
}

impl Listing for ProfileList {
    type Request = ListProfilesRequest;
    type Watch = WatchProfilesRequest;

    fn request(&self) -> ListProfilesRequest {
        let name_filter = self.limit.clone().unwrap_or_default();
        ListProfilesRequest { name_filter, ..Default::default() }
    }

    fn watch(&self, start_revision: u64) -> Option<WatchProfilesRequest> {
        let name_filter = self.limit.clone().unwrap_or_default();
        Some(WatchProfilesRequest { name_filter, start_revision })
    }

    fn table(profiles: &[&Profile], colour: bool) -> String {
        show::profile::table(profiles, colour)
    }
}
