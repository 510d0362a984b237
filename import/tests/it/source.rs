//! A descriptor with the files beside it, and questions about its plan.

use proptest::test_runner::{Config, RngSeed};
use pvc_import::{Cluster, Placed};
use pvc_model::Rejection;
use pvc_proto::v1::{ImportResult, ImportVmRequest, SmallFile, TaskFile};

pub const MIB: u64 = 1 << 20;

pub fn seeded() -> Config {
    Config { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() }
}

#[derive(Clone)]
pub struct Source(pub ImportVmRequest);

impl Source {
    pub fn new(name: &str, text: impl AsRef<[u8]>) -> Self {
        Source(ImportVmRequest { descriptor_name: name.to_owned(), ..Default::default() }).small(name, text)
    }

    /// Takes the place of one with this name.
    pub fn file(mut self, name: &str, size_bytes: u64) -> Self {
        self = self.without(name);
        self.0.files.push(TaskFile { name: name.to_owned(), size_bytes, ..Default::default() });
        self
    }

    pub fn small(mut self, name: &str, data: impl AsRef<[u8]>) -> Self {
        self = self.file(name, data.as_ref().len() as u64);
        self.0.contents.push(SmallFile { name: name.to_owned(), data: data.as_ref().to_vec() });
        self
    }

    /// A file of which the request has only the beginning.
    pub fn head(mut self, name: &str, size_bytes: u64, data: Vec<u8>) -> Self {
        self = self.file(name, size_bytes);
        self.0.contents.push(SmallFile { name: name.to_owned(), data });
        self
    }

    /// Makes a listed file that of this disk.
    pub fn given(mut self, disk: &str, name: &str) -> Self {
        self.0.files.iter_mut().find(|file| file.name == name).unwrap().volume = disk.to_owned();
        self
    }

    pub fn without(mut self, name: &str) -> Self {
        self.0.files.retain(|file| file.name != name);
        self.0.contents.retain(|file| file.name != name);
        self
    }

    pub fn text(&self) -> String {
        let descriptor = self.0.contents.iter().find(|file| file.name == self.0.descriptor_name).unwrap();
        String::from_utf8(descriptor.data.clone()).unwrap()
    }

    pub fn with_text(self, text: impl AsRef<[u8]>) -> Self {
        let name = self.0.descriptor_name.clone();
        self.small(&name, text)
    }

    pub fn edit(self, old: &str, new: &str) -> Self {
        let text = self.text();
        assert!(text.contains(old), "{old}");
        self.with_text(text.replace(old, new))
    }

    pub fn network(self, old: &str, new: &str) -> Self {
        self.with(|request| drop(request.networks.insert(old.to_owned(), new.to_owned())))
    }

    pub fn with(mut self, change: impl FnOnce(&mut ImportVmRequest)) -> Self {
        change(&mut self.0);
        self
    }

    pub fn try_plan(&self) -> Result<Placed, Rejection> {
        let has_machine = &|machine: &str| machine.ends_with("-7.2");
        let images = [("vms/small", Ok(4 * MIB)), ("vms/open", Err("it is open".to_owned()))];
        let images = images.map(|(path, found)| (path.to_owned(), found)).into();
        pvc_import::plan(
            &self.0,
            &Cluster { mac_user: &|_| None, uid_user: &|_| None, is_copy: &|_| false, has_machine },
            &images,
        )
    }

    /// It must have no obstacle, and give a valid spec.
    pub fn plan(&self) -> Placed {
        let placed = self.try_plan().unwrap();
        assert_eq!(placed.report.obstacles, []);
        pvc_proto::convert::vm_spec(&pvc_proto::convert::FieldPath::new("vm"), &placed.spec).unwrap();
        placed
    }

    #[track_caller]
    pub fn is_refused(&self, cause: &str) {
        let refusal =
            self.try_plan().map(|placed| placed.report.obstacles.first().cloned()).unwrap_or_else(Some);
        assert!(refusal.as_ref().is_some_and(|it| it.detail.contains(cause)), "{cause}: {refusal:?}");
    }
}

#[track_caller]
pub fn reports(placed: &Placed, result: ImportResult, words: &[&str]) {
    let lines = placed.report.settings.iter().filter(|it| it.result() == result);
    let lines: Vec<String> = lines.map(|it| format!("{}: {}", it.name, it.detail)).collect();
    for word in words {
        assert!(lines.iter().any(|line| line.contains(word)), "{word}: {lines:#?}");
    }
}

/// For each disk, the name of its file.
pub fn files(placed: &Placed) -> Vec<&str> {
    let file = |index| {
        placed.uploads.iter().find(|(_, disk)| *disk == Some(index)).map_or("", |(it, _)| it.name.as_str())
    };
    (0..placed.spec.disks.len()).map(file).collect()
}
