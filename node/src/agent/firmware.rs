//! A VM's firmware state goes with it from host to host. libvirt writes the TPM's state in a directory of the host. The agent saves
//! it in the VM's pool soon after each change and when the guest has ended, and copies it to the host where the VM starts. The guest
//! writes its UEFI variables directly in the pool if that is a directory. Otherwise they take the same way as the TPM's state.
//! While the VM is off, only the pool has its state.

mod gather;
mod leftovers;
mod memory;
#[cfg(test)]
mod tests;
mod work;

use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pvc_model::vm::TpmPlace;
use pvc_model::{Name, Uid, Vm};
use ring::digest::{SHA256, digest};

use super::volumes::Pools;
use crate::storage::{StatePart, StorageDriver, StorageError};

pub(super) use gather::gather;
pub(super) use leftovers::Leftovers;
pub(super) use memory::FirmwareMemory;

/// Which state of the VM was written last on this host: it is newer than the pool's as long as that is the present one.
const MARK: &str = "pvc-epoch";

/// The TPM versions, and the file in which each stores its state.
const TPM_FILES: [(StatePart, &str); 2] =
    [(StatePart::Tpm12, "tpm1.2/tpm-00.permall"), (StatePart::Tpm2, "tpm2/tpm2-00.permall")];

/// Where libvirt keeps what guests' firmware remembers, on this host.
#[derive(Clone, Debug)]
pub struct Places {
    /// The states of TPMs, by uuid.
    pub tpms: PathBuf,
    /// UEFI variables: of VMs without disks by uuid, and as the first version had them, by name.
    pub variables: PathBuf,
}

impl Places {
    pub fn of_libvirt() -> Self {
        Places { tpms: "/var/lib/libvirt/swtpm".into(), variables: "/var/lib/libvirt/qemu/nvram".into() }
    }
}

/// The stored firmware state of one VM.
pub struct Firmware {
    vm: Uid,
    name: Name,
    /// What `MARK` holds where the state on this host is the VM's present one.
    mark: String,
    created_ms: u64,
    has_tpm: bool,
    was_started: bool,
    /// Of its first disk; None: it has no disk, and what it remembers stays on the host.
    pool: Option<Arc<dyn StorageDriver>>,
    /// Where its first disk may have been before.
    other_pools: Vec<Arc<dyn StorageDriver>>,
    former_places: Vec<FormerPlace>,
    places: Places,
}

/// Where the cluster knows that the VM's first disk was.
struct FormerPlace {
    place: TpmPlace,
    /// None: this host does not have it.
    pool: Option<Arc<dyn StorageDriver>>,
}

impl Firmware {
    /// `pool`: of the VM's first disk.
    pub fn of(vm: &Vm, places: &Places, pools: &Pools, pool: Option<&Name>) -> Self {
        let epoch = vm.placement.as_ref().map_or(0, |placement| placement.epoch);
        let others = pools.iter().filter(|(name, _)| Some(*name) != pool);
        let former = |place: &TpmPlace| {
            let is_here = vm.placement.as_ref().is_some_and(|placement| place.is_on(&placement.node));
            FormerPlace { place: place.clone(), pool: pools.get(&place.pool).filter(|_| is_here).cloned() }
        };
        Firmware {
            vm: vm.uid(),
            name: vm.meta.name.clone(),
            // A VM that is defined again, or restored from a backup, may have the same UUID and count its placements anew.
            mark: format!("{epoch} {} {}", vm.meta.created.0, vm.confirmed),
            created_ms: vm.meta.created.0,
            has_tpm: pvc_model::storage::has_tpm(vm),
            was_started: vm.boot_generation > 1,
            pool: pool.and_then(|pool| pools.get(pool)).cloned(),
            other_pools: others.map(|(_, pool)| pool.clone()).collect(),
            former_places: vm.former_tpm_places.iter().map(former).collect(),
            places: places.clone(),
        }
    }

    /// Call this before a start. It copies the VM's newest firmware state to this host, wherever the VM ran last.
    pub async fn bring(&self) -> Result<(), StorageError> {
        let Some(pool) = &self.pool else { return Ok(()) };
        self.follow_disk(&**pool).await?;
        if pool.holds_variables()
            && let Some((old, path)) = self.variables_here()
        {
            if pool.state(self.vm, StatePart::Variables).await?.is_none() {
                pool.keep_state(self.vm, StatePart::Variables, old).await?;
            }
            drop(std::fs::remove_file(path));
        }
        if self.is_newest_here() {
            if let Err(error) = self.save().await {
                // The guest is to run where it is. It is tried again while it runs.
                tracing::warn!(
                    vm = %self.name, %error,
                    "the VM's TPM state could not be saved in its pool; only this host has it"
                );
            }
            return Ok(());
        }
        let mut found = Vec::new();
        for (part, file) in self.host_files() {
            found.extend(pool.state(self.vm, part).await?.map(|state| (file, state)));
        }
        if found.is_empty() && !self.directory().join(MARK).exists() {
            // Its first start, or one after which nothing could be saved.
            return Ok(());
        }
        // What is here with a mark was saved once. Where the pool has none any more, it is of a VM that was removed.
        let written = self.forget_here().and_then(|()| {
            if found.is_empty() {
                return Ok(());
            }
            found.iter().try_for_each(|(file, state)| write(file, state))?;
            self.mark()
        });
        written.map_err(|error| self.failed("copy its TPM state to this host", error))
    }

    async fn follow_disk(&self, pool: &dyn StorageDriver) -> Result<(), StorageError> {
        let others: Vec<&dyn StorageDriver> = self.other_pools.iter().map(|other| &**other).collect();
        // This comes first, because a pool may be mounted just after it was searched.
        let unseen = self.unseen_place().await.filter(|_| self.has_tpm);
        let gathered = gather(self.vm, self.has_tpm, pool, others).await;
        if let Some(place) = unseen
            && !self.is_newest_here()
            && pool.states(self.vm).await?.iter().all(|part| *part == StatePart::Variables)
        {
            let why = format!(
                "it is in {place}, which this host can't read; if it is lost, remove the VM's TPM and add it again"
            );
            return Err(self.failed("fetch its TPM state", io::Error::other(why)));
        }
        match gathered {
            Ok(()) => Ok(()),
            // With an empty TPM the guest could not read its own disk.
            Err(error) if self.has_tpm && (self.was_started || !self.former_places.is_empty()) => Err(error),
            Err(error) => {
                tracing::warn!(
                    vm = %self.name, %error,
                    "the VM's UEFI variables could not be moved to the pool of its first disk"
                );
                Ok(())
            }
        }
    }

    /// A former place that `gather` passes over without an error.
    async fn unseen_place(&self) -> Option<&TpmPlace> {
        for former in &self.former_places {
            let Some(pool) = &former.pool else { return Some(&former.place) };
            if pool.is_new().await {
                return Some(&former.place);
            }
        }
        None
    }

    /// Brings what is on the host into the pool, where it is newer.
    pub async fn save(&self) -> Result<(), StorageError> {
        let Some(pool) = &self.pool else { return Ok(()) };
        let saved_before = self.is_newest_here();
        for (part, file) in self.host_files() {
            let Some(here) = self.read_here(&file)? else { continue };
            // The epoch may have changed while the guest ran. If the pool fails now, its older state must not replace this one.
            if self.directory().join(MARK).exists() {
                self.mark().map_err(|error| self.failed("record the owner of its TPM state", error))?;
            }
            // Reading from Ceph starts a program, which is too much for each VM every few seconds.
            let (sum, saved) =
                (digest(&SHA256, &here), self.directory().join(format!("pvc-{}", part.kind())));
            if saved_before
                && !pool.holds_variables()
                && std::fs::read(&saved).is_ok_and(|old| old == sum.as_ref())
            {
                continue;
            }
            if pool.state(self.vm, part).await?.as_ref() != Some(&here) {
                pool.keep_state(self.vm, part, here).await?;
            }
            let recorded = self.mark().and_then(|()| std::fs::write(saved, sum));
            recorded.map_err(|error| self.failed("record the owner of its TPM state", error))?;
        }
        Ok(())
    }

    /// Saves the state of the running guest with a snapshot of its first disk. The pool may lack it: it gets each change some seconds
    /// later, and a local pool has nothing just after a migration.
    pub async fn save_with(
        &self,
        pool: &dyn StorageDriver,
        volume: Uid,
        snapshot: &Name,
    ) -> Result<(), StorageError> {
        pool.save_state(self.vm, volume, snapshot).await?;
        for (part, file) in self.host_files() {
            if let Some(here) = self.read_here(&file)? {
                pool.keep_snapshot_state(volume, snapshot, part, here).await?;
            }
        }
        Ok(())
    }

    fn read_here(&self, file: &Path) -> Result<Option<Vec<u8>>, StorageError> {
        match std::fs::read(file) {
            Ok(here) => Ok(Some(here)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed("read its TPM state", error)),
        }
    }

    /// The guest has ended: from now on the pool alone has it, whatever host the VM is started on next.
    pub async fn save_last(&self) -> Result<(), StorageError> {
        self.save().await?;
        if self.pool.is_some()
            && self.is_newest_here()
            && let Err(error) = self.forget_here()
        {
            tracing::warn!(vm = %self.name, %error, "the VM's TPM state could not be deleted from this host");
        }
        Ok(())
    }

    /// Call this before the guest migrates here. With the mark of an earlier stay, the state that it brings would count as outdated.
    pub fn forget_earlier_stay(&self) -> Result<(), StorageError> {
        if !self.directory().join(MARK).exists() {
            return Ok(());
        }
        self.forget_here().map_err(|error| self.failed("delete its earlier TPM state", error))
    }

    /// The VM has ended, and runs elsewhere or nowhere any more: nothing of it stays here.
    pub fn forget_here(&self) -> io::Result<()> {
        if self.copies_variables() {
            gone(std::fs::remove_file(self.own_variables()))?;
        }
        // If it returned after a power cut, it would replace the state of a later rollback.
        let directory = self.directory();
        gone(
            std::fs::remove_dir_all(&directory).and_then(|()| pvc_atomic_file::sync_directory_of(&directory)),
        )
    }

    /// The VM is removed: what its firmware remembered goes too, from each pool in which it may be. All is tried; the first
    /// error is told.
    pub async fn forget(&self) -> Result<(), StorageError> {
        let old = Some(self.old_variables()).filter(|path| self.is_own(path));
        let files = old.into_iter().chain([self.own_variables()]);
        let here =
            files.map(|path| gone(std::fs::remove_file(path))).fold(self.forget_here(), io::Result::and);
        let mut outcome = here.map_err(|error| self.failed("delete its firmware state", error));
        for pool in self.pool.iter().chain(&self.other_pools) {
            if !pool.is_new().await {
                outcome = outcome.and(pool.delete_state(self.vm).await);
            }
        }
        outcome
    }

    fn copies_variables(&self) -> bool {
        self.pool.as_ref().is_some_and(|pool| !pool.holds_variables())
    }

    /// The parts that the guest writes on this host, and their files.
    fn host_files(&self) -> Vec<(StatePart, PathBuf)> {
        let tpms = TPM_FILES.map(|(part, file)| (part, self.directory().join(file)));
        let variables = self.copies_variables().then(|| (StatePart::Variables, self.own_variables()));
        tpms.into_iter().chain(variables).collect()
    }

    fn directory(&self) -> PathBuf {
        self.places.tpms.join(self.vm.to_string())
    }

    /// Whether the VM has run here last, and its state was not saved for the last time.
    pub fn is_newest_here(&self) -> bool {
        std::fs::read_to_string(self.directory().join(MARK)).is_ok_and(|text| text == self.mark)
    }

    fn mark(&self) -> io::Result<()> {
        if self.is_newest_here() {
            return Ok(());
        }
        write(&self.directory().join(MARK), self.mark.as_bytes())
    }

    /// UEFI variables on this host, of when the VM had no disk or was the first version's.
    fn variables_here(&self) -> Option<(Vec<u8>, PathBuf)> {
        let read = |path: PathBuf| Some((std::fs::read(&path).ok()?, path));
        read(self.own_variables())
            .or_else(|| Some(self.old_variables()).filter(|p| self.is_own(p)).and_then(read))
    }

    fn own_variables(&self) -> PathBuf {
        self.places.variables.join(StatePart::Variables.file_name(self.vm))
    }

    fn old_variables(&self) -> PathBuf {
        self.places.variables.join(format!("{}_VARS.fd", self.name))
    }

    /// Only what was written since the VM came to be is certainly its own: an earlier VM may have had its name.
    fn is_own(&self, path: &Path) -> bool {
        let written = std::fs::metadata(path).and_then(|found| found.modified()).ok();
        let since_1970 = written.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
        since_1970.is_some_and(|at| at.as_millis() >= u128::from(self.created_ms))
    }

    fn failed(&self, action: &str, source: io::Error) -> StorageError {
        StorageError::Firmware { vm: self.name.clone(), action: action.to_owned(), source }
    }
}

/// What was not there is gone.
fn gone(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// libvirt gives the files to the emulator's user when it starts.
fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    use std::io::Write;
    if let Some(parent) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).mode(0o711).create(parent)?;
    }
    let mut file =
        std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}
