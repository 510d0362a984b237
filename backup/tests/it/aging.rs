//! Ages two repositories on a simulated clock: daily backups, copies and maintenance, and all kinds of damage.
//!
//! After each cycle of verifications, every backup that is called good restores with equal bytes, restic agrees, and every backup
//! that has vanished was reported. Nothing but damage makes a backup unrestorable.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use pvc_backup::Error;
use pvc_proto::internal::v1::job::Work;
use pvc_proto::internal::v1::job_input::Input;
use pvc_proto::internal::v1::{JobMark, VerifyJob};
use pvc_proto::v1::Backup;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::copies::{copy_plan, plan_job};
use crate::vault::{DAY, Disk, MIB, Vault, copy_tree, flip_a_bit, make_unreadable};

const VERIFY_DAYS: u32 = 5;
const CHUNKS: u64 = 3;
const KEEP: &str = "3d,2w,3m,3y";
const COPY_KEEP: &str = "2d,3w";
const UIDS: [&str; 2] = ["uid1", "uid2"];
const NAMES: [&str; 3] = ["vm/web", "vm/db", "vm/mail"];

#[derive(Clone, Copy, Debug)]
enum Harm {
    FlipBit(&'static str),
    Lose(&'static str),
    MakeUnreadable(&'static str),
    Truncate,
    RollBack,
}

const HARMS: [Harm; 13] = [
    Harm::FlipBit("data"),
    Harm::Lose("snapshots"),
    Harm::RollBack,
    Harm::MakeUnreadable("data"),
    Harm::Lose("data"),
    Harm::FlipBit("index"),
    Harm::FlipBit("snapshots"),
    Harm::Truncate,
    Harm::Lose("index"),
    Harm::MakeUnreadable("index"),
    Harm::MakeUnreadable("snapshots"),
    Harm::FlipBit("keys"),
    Harm::FlipBit("config"),
];

/// What each VM's disk had, by its uid and the time of the backup.
type History = BTreeMap<(String, i64), Disk>;

/// A repository, and what the cluster knows of it.
struct Site {
    vault: Vault,
    /// The last backup of each VM.
    last: BTreeMap<String, Backup>,
    missing: BTreeSet<String>,
    /// These were restorable after the last damage.
    restorable: BTreeSet<String>,
}

impl Site {
    fn new() -> Self {
        Site {
            vault: Vault::new(),
            last: BTreeMap::new(),
            missing: BTreeSet::new(),
            restorable: BTreeSet::new(),
        }
    }

    fn restores(&self, backup: &Backup, history: &History) -> bool {
        let disk = &history[&(backup.subject_uid.clone(), backup.time.unwrap().seconds)];
        let chunks = match self.vault.chunks(&backup.id, disk.size, 0) {
            Err(Error::Damaged(_)) => return false,
            chunks => chunks.unwrap(),
        };
        assert!(Disk { size: disk.size, pieces: chunks }.bytes() == disk.bytes(), "other bytes are restored");
        true
    }

    /// As a host without a cache finds them.
    fn restorable_now(&self, history: &History) -> BTreeSet<String> {
        drop(fs::remove_dir_all(self.vault.cache()));
        let backups = self.vault.backups().into_iter();
        backups.filter(|backup| self.restores(backup, history)).map(|backup| backup.id).collect()
    }

    /// Without those that a killed copy has not finished.
    fn snapshot_files(&self) -> BTreeSet<String> {
        let files = self.vault.path().join("snapshots").read_dir().unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names.filter(|name| !name.contains('#')).collect()
    }

    fn take_inventory(&mut self) {
        let known = self.missing.iter().map(|id| Backup { id: id.clone(), ..Backup::default() });
        let found = self.vault.inventory(self.last.values().cloned().chain(known).collect());
        self.missing = found.missing_backups.into_iter().map(|backup| backup.id).collect();
    }

    fn is_damaged(&self) -> bool {
        !self.vault.access.damaged_files.is_empty() || !self.vault.access.damaged_backups.is_empty()
    }

    fn verify(&mut self, part: u32, parts: u32) {
        let found = self
            .vault
            .run(Work::Verify(VerifyJob { part, parts, repair: true, asks_first: false }), [])
            .unwrap()
            .0;
        self.vault.note(&found);
        self.take_inventory();
    }

    fn maintain(&mut self, day: u32, random: &mut StdRng) {
        let before = self.snapshot_files();
        if random.random_ratio(1, 8) {
            self.vault.kill(Work::Verify(VerifyJob {
                part: day % VERIFY_DAYS,
                parts: VERIFY_DAYS,
                repair: true,
                asks_first: false,
            }));
        }
        self.verify(day % VERIFY_DAYS, VERIFY_DAYS);
        if !self.is_damaged() && self.missing.is_empty() {
            if random.random_ratio(1, 4) {
                self.vault.kill(Work::Prune(JobMark {}));
            }
            let pruned = self.vault.prune().unwrap();
            assert!(pruned.unused_bytes * 100 <= pruned.stored_bytes * 15);
            self.vault.note(&pruned);
        }
        let removed = &before - &self.snapshot_files();
        assert!(removed.is_disjoint(&self.restorable) && removed.is_subset(&self.missing), "{removed:?}");
    }

    fn harm(&mut self, harm: Harm, history: &History, random: &mut StdRng) {
        let earlier = self.vault.path().with_file_name("earlier");
        let before = self.snapshot_files();
        let mut any = |folder| self.vault.files(folder).choose(random).unwrap().clone();
        match harm {
            Harm::FlipBit(folder) => flip_a_bit(&any(folder)),
            Harm::Lose(folder) => fs::remove_file(any(folder)).unwrap(),
            Harm::MakeUnreadable(folder) => drop(make_unreadable(&any(folder))),
            Harm::Truncate => {
                let pack = fs::File::options().write(true).open(any("data")).unwrap();
                pack.set_len(pack.metadata().unwrap().len() / 2).unwrap();
            }
            Harm::RollBack => copy_tree(&earlier, &self.vault.path()),
        }
        self.restorable = self.restorable_now(history);
        self.take_inventory();
        let mut gone = &before - &self.snapshot_files();
        // The receipts went with the others.
        gone.retain(|id| !matches!(harm, Harm::RollBack) || self.last.values().any(|last| last.id == *id));
        assert!(gone.is_subset(&self.missing), "{gone:?} went unnoticed");
    }

    fn check(&mut self, history: &History) {
        let now = self.restorable_now(history);
        let lost = &(&self.restorable & &self.snapshot_files()) - &now;
        assert!(lost.is_empty(), "{lost:?} became unrestorable");
        let access = &self.vault.access;
        for id in self.snapshot_files() {
            let is_good = !access.damaged_backups.contains(&id)
                && !access.damaged_files.contains(&format!("snapshots/{id}"));
            assert!(!is_good || now.contains(&id), "{id} is called good");
        }
        // restic would try a file that it can't read for minutes.
        if access.damaged_files.is_empty() {
            let checked = self.vault.try_restic("check --no-lock --read-data");
            assert_eq!(checked.is_ok(), access.damaged_backups.is_empty(), "{checked:?}");
        }
        self.restorable = now;
    }

    /// What the faults ask for.
    fn clean_up(&mut self) {
        let access = &self.vault.access;
        let unreadable = access.damaged_files.iter().filter_map(|file| file.strip_prefix("snapshots/"));
        for id in access.damaged_backups.iter().chain(&self.missing).map(String::as_str).chain(unreadable) {
            self.vault.run(Work::Remove(id.to_owned()), []).unwrap();
            self.last.retain(|_, last| last.id != id);
        }
        self.missing.clear();
        self.verify(0, 1);
        assert!(!self.is_damaged() && self.missing.is_empty(), "{:?}", self.vault.access.damaged_files);
    }
}

struct Run {
    random: StdRng,
    sites: [Site; 2],
    disks: [Disk; 2],
    history: History,
}

impl Run {
    fn back_up(&mut self, vm: usize, name: &'static str) {
        let chunk = self.random.random_range(0..CHUNKS) * MIB;
        let change = Disk::new(self.random.random(), 0, &[(chunk, self.random.random_range(1..9000))]);
        self.disks[vm].pieces.extend(change.pieces);
        let site = &mut self.sites[0];
        site.vault.subject = name;
        site.vault.uid = UIDS[vm];
        site.vault.created = Some(1 + vm as i64);
        if self.random.random_ratio(1, 10) {
            site.vault.write(&self.disks[vm], [Input::End(JobMark {})]).unwrap_err();
            return;
        }
        let id = site.vault.store(&self.disks[vm], KEEP);
        self.history.insert((UIDS[vm].to_owned(), site.vault.time), self.disks[vm].clone());
        let backup = site.vault.backups().into_iter().find(|backup| backup.id == id).unwrap();
        site.last.insert(UIDS[vm].to_owned(), backup);
    }

    fn day(&mut self, day: u32) {
        let time = self.sites[0].vault.time;
        for vm in 0..UIDS.len() {
            self.sites[0].vault.time = time;
            // Now and then, a VM takes the name that the other one had.
            self.back_up(vm, NAMES[(vm + day as usize / 17) % NAMES.len()]);
        }
        let [source, target] = &mut self.sites;
        target.vault.time = time + DAY;
        if self.random.random_ratio(1, 8) {
            target.vault.kill(plan_job(&source.vault, COPY_KEEP));
        }
        let copied = copy_plan(&source.vault, &target.vault, COPY_KEEP);
        assert!(matches!(copied, Ok(_) | Err(Error::NotCopied(_))), "{copied:?}");
        self.sites.iter_mut().for_each(|site| site.maintain(day, &mut self.random));
    }
}

fn age(seed: u64, days: u32) {
    let disks = [1, 2].map(|seed| Disk::new(seed, CHUNKS * MIB, &[(0, 100)]));
    let sites = [Site::new(), Site::new()];
    let mut run = Run { random: StdRng::seed_from_u64(seed), sites, disks, history: History::new() };
    for cycle in 0..days / VERIFY_DAYS {
        let harm = HARMS[(seed as usize + cycle as usize) % HARMS.len()];
        println!("seed {seed}, cycle {cycle}: {harm:?}");
        if cycle > 0 {
            let site = &mut run.sites[usize::from(run.random.random_ratio(1, 4))];
            site.harm(harm, &run.history, &mut run.random);
        }
        for day in 0..VERIFY_DAYS {
            run.day(cycle * VERIFY_DAYS + day);
            if day == 2 {
                run.sites.iter().for_each(|site| {
                    copy_tree(&site.vault.path(), &site.vault.path().with_file_name("earlier"))
                });
            }
        }
        for site in &mut run.sites {
            site.check(&run.history);
            if run.random.random() && (site.is_damaged() || !site.missing.is_empty()) {
                site.clean_up();
            }
        }
    }
}

#[test]
fn backups_tell_the_truth_for_a_month() {
    age(12, 30);
}

#[test]
#[ignore = "it plays three years"]
fn backups_tell_the_truth_for_three_years() {
    age(1, 1095);
}
