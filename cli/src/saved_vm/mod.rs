//! The files of a saved VM on this computer, in a directory or in an archive. The cluster reads the descriptor.
//!
//! What must never happen here: a file is sent that is not in that directory or archive, and that the user has not given.

mod containers;
mod request;
mod staging;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use pvc_import::archive::sparse::Extent;
use pvc_import::{
    DESCRIPTORS, DomainFiles, FIRMWARE_LABELS, TEXT_BYTES_MAX, VMDK_DESCRIPTOR_BYTES_MAX, ending,
};
use pvc_proto::v1::{FilePart, VmImportPlan};

pub use self::request::Depth;
use crate::failure::{Exit, Failure};
use crate::upload::local::{self, Stdin};
use crate::upload::{Identity, Part, Source, Window, frozen, split};

/// Where the content of a file is.
#[derive(Clone)]
enum Place {
    Directory(PathBuf),
    Open(Window),
    /// With its index.
    Zip(usize),
    Vzdump,
    /// With the reason why it can't be read.
    Refused(&'static str),
}

#[derive(Clone)]
struct Entry {
    size_bytes: u64,
    place: Place,
}

impl Entry {
    fn open(window: Window) -> Self {
        Entry { size_bytes: window.length(), place: Place::Open(window) }
    }
}

/// By name. A file that the user has given for a disk is `DISK/NAME`, and so are those beside it.
type Files = BTreeMap<String, Entry>;

struct Given {
    /// Its label in the descriptor.
    disk: String,
    path: PathBuf,
}

pub struct SavedVm {
    /// As the user has written it.
    shown: String,
    path: PathBuf,
    /// An archive from a pipe. `path` leads to it while it is open.
    _piped: Option<File>,
    files: Files,
    /// The files that the user has given, by their names in `files`.
    given: BTreeMap<String, Given>,
    descriptor: String,
}

fn is_descriptor(name: &str) -> bool {
    let ending = ending(name);
    // The cluster says what to do with the JSON files of the Python PVC.
    ending == "yaml" || ending == "json" || DESCRIPTORS.contains(&ending.as_str())
}

fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

impl SavedVm {
    pub fn open(source: &Path, stdin: &mut Stdin) -> Result<Self, Failure> {
        let shown = source.display().to_string();
        let is_pipe = shown == "-" || source.metadata().is_ok_and(|found| found.file_type().is_fifo());
        let piped = is_pipe.then(|| local::open(source, stdin)).transpose();
        let piped =
            piped.map_err(|error| Failure::usage(&shown, error.to_string()).rule("file-must-be-readable"))?;
        let path = &piped
            .as_ref()
            .map_or(source.to_owned(), |file| format!("/proc/self/fd/{}", file.as_raw_fd()).into());
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let is_archive = path.is_file() && !is_descriptor(&name);
        let rule = if is_archive { "file-must-be-ova" } else { "folder-must-hold-a-vm" };
        let refuse = |error: io::Error| Failure::usage(&shown, error.to_string()).rule(rule);
        let files = match (is_archive, path.is_file()) {
            (true, _) => containers::archive(path),
            (false, true) => containers::directory(directory_of(path)),
            (false, false) => containers::directory(path),
        };
        let files = files.map_err(refuse)?;
        let descriptor = match (is_archive, path.is_file()) {
            (true, _) => find_descriptor(&files, &DESCRIPTORS),
            (false, true) => Ok(name),
            (false, false) => find_descriptor(&files, &[&["yaml"][..], &DESCRIPTORS].concat()),
        };
        let descriptor = descriptor.map_err(refuse)?;
        Ok(SavedVm { shown, path: path.to_owned(), _piped: piped, files, given: BTreeMap::new(), descriptor })
    }

    /// Takes a disk from a file, a block device or a pipe.
    pub fn give(&mut self, disk: &str, path: &Path, stdin: &mut Stdin) -> Result<(), Failure> {
        self.add_given(disk, path, stdin)
            .map_err(|error| self.unreadable(&path.display().to_string(), &error))
    }

    fn add_given(&mut self, disk: &str, path: &Path, stdin: &mut Stdin) -> io::Result<()> {
        let window = Window::whole(local::open(path, stdin)?)?;
        split::refuse(path)?;
        let name = format!("{disk}/{}", path.file_name().unwrap_or_default().to_string_lossy());
        // It may only describe the disk, whose extents are then beside it.
        if ending(&name) == "vmdk" && window.length() <= VMDK_DESCRIPTOR_BYTES_MAX {
            let beside = containers::directory(directory_of(path))?;
            self.files.extend(beside.into_iter().map(|(name, entry)| (format!("{disk}/{name}"), entry)));
        }
        self.files.insert(name.clone(), Entry::open(window));
        self.given.insert(name, Given { disk: disk.to_owned(), path: path.to_owned() });
        Ok(())
    }

    fn unreadable(&self, name: &str, error: &io::Error) -> Failure {
        Failure::usage(&self.shown, format!("{name}: {error}")).rule("file-must-be-readable")
    }

    /// Finds what the cluster can't see: a locked or outdated file, a damaged extent, one file under two names. Nothing is unpacked.
    pub fn check(&mut self, plan: &VmImportPlan, may_run: bool) -> Result<(), Failure> {
        let parts: Vec<&FilePart> = plan.files.iter().flat_map(|file| &file.parts).collect();
        let is_used = |disk: &String| {
            FIRMWARE_LABELS.contains(&disk.to_lowercase().as_str())
                || parts.iter().any(|part| part.file.starts_with(&format!("{disk}/")))
        };
        if let Some((name, Given { disk, .. })) = self
            .given
            .iter()
            .find(|(_, given)| plan.obstacles.is_empty() && !may_run && !is_used(&given.disk))
        {
            let detail = format!(
                "the plan does not use it for {disk}; exports and clusters of release 0.2 take no --disk"
            );
            return Err(self.unreadable(name, &io::Error::other(detail)));
        }
        let mut names = BTreeMap::new();
        for part in parts.into_iter().filter(|part| !part.file.is_empty()) {
            self.check_part(part, &mut names, may_run)
                .map_err(|error| self.unreadable(&part.file, &error))?;
        }
        Ok(())
    }

    /// `names`: of the files so far.
    fn check_part<'p>(
        &mut self,
        part: &'p FilePart,
        names: &mut BTreeMap<Identity, &'p str>,
        may_run: bool,
    ) -> io::Result<()> {
        if matches!(self.entry(&part.file)?.place, Place::Zip(_) | Place::Vzdump) {
            return Ok(());
        }
        self.part(part)?;
        let window = self.window(&part.file)?;
        if !may_run {
            window.refuse_locked()?;
            self.path_of(&part.file).map_or(Ok(()), |path| frozen::refuse(&path))?;
        }
        let is_given = |name: &str| name.contains('/');
        match names.insert(window.identity()?, &part.file) {
            Some(other) if other != part.file && (is_given(other) || is_given(&part.file)) => {
                Err(io::Error::other(format!("it is the same file as {other}, of another disk")))
            }
            _ => Ok(()),
        }
    }

    /// The files of a libvirt domain, without its CDs. They are found by name alone, which may be that of another VM's file too.
    pub fn files_of_domain(&self, plan: &VmImportPlan) -> Vec<PathBuf> {
        if ending(&self.descriptor) != "xml" {
            return Vec::new();
        }
        let parts = plan.files.iter().flat_map(|file| &file.parts).filter(|part| ending(&part.file) != "iso");
        parts.filter_map(|part| self.path_of(&part.file)?.canonicalize().ok()).collect()
    }

    /// Refuses a file that another domain in the directory would get too, whenever that one is imported.
    pub fn refuse_file_of_neighbour(&self, plan: &VmImportPlan) -> Result<(), Failure> {
        let mut found = self.files_of_domain(plan);
        found.retain(|file| {
            self.given.values().all(|given| given.path.canonicalize().ok().as_ref() != Some(file))
        });
        let Some(own) = self.domain(&self.descriptor).filter(|_| !found.is_empty()) else { return Ok(()) };
        for descriptor in self.files.keys().filter(|name| !name.contains('/')) {
            let Some(other) = self.domain(descriptor).filter(|other| other.name != own.name) else {
                continue;
            };
            let file_of =
                |names: &Vec<String>| names.iter().find_map(|name| self.path_of(name))?.canonicalize().ok();
            if let Some(file) = other.disks.iter().filter_map(file_of).find(|file| found.contains(file)) {
                let detail = format!("{} is also taken for the VM of {descriptor}", file.display());
                return Err(Failure::new(Exit::Refused, &self.shown, detail).rule("file-of-one-disk").help(
                    "keep each VM in a directory of its own, or name this VM's file with --disk DISK=PATH",
                ));
            }
        }
        Ok(())
    }

    /// None: this is no XML of a domain in a directory.
    fn domain(&self, name: &str) -> Option<DomainFiles> {
        if ending(name) != "xml" || self.files.get(name)?.size_bytes > TEXT_BYTES_MAX as u64 {
            return None;
        }
        DomainFiles::read(&std::fs::read_to_string(self.path_of(name)?).ok()?)
    }

    /// One file of the import's task.
    pub fn source(&mut self, name: &str, parts: &[FilePart]) -> Result<Source, Failure> {
        let mut opened = Vec::new();
        for part in parts {
            opened.push(self.part(part).map_err(|error| self.unreadable(&part.file, &error))?);
        }
        let shown =
            if self.path.is_dir() { self.path.join(name).display().to_string() } else { name.to_owned() };
        Source::of_parts(&shown, opened).map_err(|error| self.unreadable(name, &error))
    }

    fn part(&mut self, part: &FilePart) -> io::Result<Part> {
        Ok(match part {
            FilePart { file, .. } if file.is_empty() => Part::Zeroes(part.size_bytes),
            FilePart { sparse: true, .. } => {
                Part::Sparse(Extent::open(self.window(&part.file)?, part.size_bytes)?)
            }
            _ => Part::Plain(self.window(&part.file)?.within(part.offset, part.size_bytes)?),
        })
    }

    /// None: the file is in an archive.
    fn path_of(&self, name: &str) -> Option<PathBuf> {
        match &self.files.get(name)?.place {
            Place::Directory(directory) => Some(directory.join(name.rsplit('/').next()?)),
            _ => Some(self.given.get(name)?.path.clone()),
        }
    }

    fn entry(&self, name: &str) -> io::Result<Entry> {
        self.files.get(name).cloned().ok_or_else(|| io::Error::other("there is no such file"))
    }

    /// What is compressed is unpacked first.
    fn window(&mut self, name: &str) -> io::Result<Window> {
        let Entry { size_bytes, place } = self.entry(name)?;
        let unpacked = match place {
            Place::Open(window) => return Ok(window),
            Place::Refused(reason) => return Err(io::Error::other(reason)),
            Place::Directory(directory) => return self.in_directory(&directory, name),
            Place::Zip(index) => vec![(name.to_owned(), staging::of_zip(&self.path, index, size_bytes)?)],
            Place::Vzdump => staging::of_vzdump(&self.path)?,
        };
        for (name, file) in unpacked {
            self.files.insert(name, Entry::open(Window::whole(file)?));
        }
        match self.entry(name)?.place {
            Place::Open(window) => Ok(window),
            _ => Err(io::Error::other("the archive was changed meanwhile")),
        }
    }

    /// A stranger's archive may have left a link to any file of this computer, or a device.
    fn in_directory(&self, directory: &Path, name: &str) -> io::Result<Window> {
        let path = directory.join(name.rsplit('/').next().unwrap_or(name)).canonicalize()?;
        if !path.is_file() {
            return Err(io::Error::other("it is a device; give it with --disk DISK=PATH"));
        }
        let is_own = name == self.descriptor || ending(&self.descriptor) == "yaml";
        if !is_own && !path.starts_with(directory.canonicalize()?) {
            return Err(io::Error::other(
                "it is a link to a file outside the directory; give that with --disk DISK=PATH",
            ));
        }
        Window::whole(File::open(path)?)
    }
}

/// An earlier ending goes before a later one.
fn find_descriptor(files: &Files, endings: &[&str]) -> io::Result<String> {
    let with = |wanted: &&str| {
        files.keys().map(String::as_str).filter(|name| ending(name) == *wanted).collect::<Vec<_>>()
    };
    let detail = match endings.iter().map(with).find(|names| !names.is_empty()).as_deref() {
        Some([name]) => return Ok((*name).to_owned()),
        Some([first, second, ..]) => {
            format!("it has several descriptors, such as {first} and {second}; give one of them as a file")
        }
        _ if let Some(name) =
            ["snapshot.json", "pvcbackup.json"].into_iter().find(|name| files.contains_key(*name)) =>
        {
            return Ok(name.to_owned());
        }
        _ if files.keys().any(|name| ending(name) == "ova") => {
            "it has no descriptor, but an OVA file; give that one".to_owned()
        }
        _ => format!("it has no descriptor of a VM: a file whose name ends in .{}", endings.join(", .")),
    };
    Err(io::Error::other(detail))
}

#[cfg(test)]
mod tests {
    use nix::fcntl::{FcntlArg, fcntl};
    use pvc_proto::v1::ImportFile;

    use super::*;

    fn check(source: &Path) -> Result<(), String> {
        let parts = vec![FilePart { file: "disk".into(), ..FilePart::default() }];
        let plan =
            VmImportPlan { files: vec![ImportFile { name: "disk".into(), parts }], ..Default::default() };
        SavedVm::open(source, &mut None).unwrap().check(&plan, false).map_err(|failure| failure.detail)
    }

    #[test]
    fn a_domain_does_not_get_the_file_of_its_neighbour() {
        let directory = tempfile::tempdir().unwrap();
        let write = |file: &str, name: &str, disk: &str| {
            let disk = format!("<disk type='file'><source file='{disk}'/></disk>");
            let domain = format!("<domain><name>{name}</name><devices>{disk}</devices></domain>");
            std::fs::write(directory.path().join(file), domain).unwrap();
        };
        let refusal = |file: &str| {
            let mut saved = SavedVm::open(&directory.path().join("a.xml"), &mut None).unwrap();
            if file.contains('/') {
                saved.give("vda", &directory.path().join("disk"), &mut None).unwrap();
            }
            let parts = vec![FilePart { file: file.into(), ..FilePart::default() }];
            let plan =
                VmImportPlan { files: vec![ImportFile { name: "disk".into(), parts }], ..Default::default() };
            saved.refuse_file_of_neighbour(&plan).err().map(|failure| failure.detail)
        };
        std::fs::write(directory.path().join("disk"), [1; 512]).unwrap();
        write("a.xml", "a", "/a/disk");
        write("earlier.xml", "a", "/a/disk");
        write("b.xml", "b", "/b/other");
        assert_eq!(refusal("disk"), None);
        write("b.xml", "b", "/b/disk");
        assert!(refusal("disk").unwrap().contains("the VM of b.xml"));
        assert_eq!(refusal("vda/disk"), None);
    }

    #[test]
    fn a_sparse_member_of_a_pax_archive_is_no_disk() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut archive = tar::Builder::new(file.as_file());
        for name in ["a.xml", "GNUSparseFile.0/disk"] {
            let mut header = tar::Header::new_ustar();
            header.set_size(4);
            if name != "a.xml" {
                archive.append_pax_extensions([("GNU.sparse.realsize", &b"8192"[..])]).unwrap();
            }
            archive.append_data(&mut header, name, &b"data"[..]).unwrap();
        }
        archive.finish().unwrap();
        assert!(check(file.path()).unwrap_err().contains("sparse member"));
    }

    #[test]
    fn a_zip_with_deflate64_is_refused_with_the_way_on() {
        let mut archive = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        let stored =
            zip::write::SimpleFileOptions::default().compression_method(zip::CompressionMethod::Stored);
        for name in ["a.xml", "disk"] {
            archive.start_file(name, stored).unwrap();
            io::Write::write_all(&mut archive, b"data").unwrap();
        }
        let mut bytes = archive.finish().unwrap().into_inner();
        // The method in the directory's last entry.
        let entry = bytes.windows(4).rposition(|magic| magic == b"PK\x01\x02").unwrap();
        bytes[entry + 10] = 9;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        assert!(check(file.path()).unwrap_err().contains("give the directory"));
    }

    #[test]
    fn a_single_file_below_a_snapshot_is_only_copied_ahead() {
        for (disk, beside, content, is_refused) in [
            ("db.vhdx", "db_1234.avhdx", "", true),
            ("db.vmdk", "db-000001.vmdk", "parentCID=1111aaaa\nparentFileNameHint=\"db.vmdk\"", true),
            ("db.vmdk", "db-000001.vmdk", "parentCID=22222222\nparentFileNameHint=\"db.vmdk\"", false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let path = |name| directory.path().join(name);
            for (name, text) in [("a.vmx", ""), (disk, "KDMV\nCID=1111aaaa\n"), (beside, content)] {
                std::fs::write(path(name), text).unwrap();
            }
            let mut saved = SavedVm::open(&path("a.vmx"), &mut None).unwrap();
            for file in [disk.to_owned(), format!("scsi0/{disk}")] {
                if file != disk {
                    saved.give("scsi0", &path(disk), &mut None).unwrap();
                }
                let parts = vec![FilePart { file, ..FilePart::default() }];
                let files = vec![ImportFile { name: disk.to_owned(), parts }];
                let plan = VmImportPlan { files, ..Default::default() };
                let refusal = saved.check(&plan, false).err();
                assert_eq!(
                    refusal.map(|failure| failure.detail.contains(beside)),
                    is_refused.then_some(true)
                );
                assert!(saved.check(&plan, true).is_ok());
            }
        }
    }

    #[test]
    fn only_the_lock_of_a_writer_refuses_a_disk() {
        let directory = tempfile::tempdir().unwrap();
        let descriptor = directory.path().join("a.xml");
        let disk = directory.path().join("disk");
        for path in [&descriptor, &disk] {
            std::fs::write(path, "data").unwrap();
        }
        // QEMU locks byte 100 to read, and 101 to write.
        for (byte, is_refused) in [(100, false), (101, true)] {
            let qemu = File::open(&disk).unwrap();
            let lock =
                libc::flock { l_type: libc::F_RDLCK as _, l_whence: 0, l_start: byte, l_len: 1, l_pid: 0 };
            fcntl(&qemu, FcntlArg::F_OFD_SETLK(&lock)).unwrap();
            assert_eq!(check(&descriptor).is_err_and(|cause| cause.contains("locked")), is_refused);
        }
    }
}
