//! Puts a disk together from its files, and compares them with what the descriptor says.
//!
//! What must never happen here: a file becomes a disk although its size or its header contradicts the descriptor.

use pvc_model::Rejection;
use pvc_model::written::clip;
use pvc_proto::v1::FilePart;

use super::{Files, Listed, NAME_BYTES_MAX, Role, Upload, base_name, decode, local};
use crate::header::{self, Defect, Format, Header, Image, PREFIX_BYTES, Prefixed, SECTOR};
use crate::machine::MIB;
use crate::report::{Report, quoted};
use crate::{has_parent, vmdk};

/// LVM's usual extent. ZFS rounds a volume up to a MiB.
const EXTENT_BYTES: u64 = 4 * MIB;
/// The largest cylinder of a vhd. qemu-img rounds a disk up to whole ones.
const CYLINDER_BYTES: u64 = 16 * 255 * SECTOR;

/// A disk as its descriptor has it.
pub struct Described<'a> {
    pub label: &'a str,
    /// The descriptor's name of its file.
    pub original: &'a str,
    /// The file beside the descriptor. It has another name if it was converted, or copied from a device.
    pub name: &'a str,
    pub format: Option<Format>,
    pub size: Size,
    /// Several disks of an appliance may begin with the same content.
    pub may_share: bool,
}

/// What the descriptor says that the guest sees.
#[derive(Clone, Copy)]
pub enum Size {
    Unknown,
    /// Another one gets a line in the plan.
    Roughly(u64),
    Exactly(u64),
}

impl Size {
    fn is(self, found: u64) -> bool {
        let (Size::Roughly(stated) | Size::Exactly(stated)) = self else { return false };
        [1, SECTOR, MIB, EXTENT_BYTES]
            .into_iter()
            .any(|unit| stated.checked_next_multiple_of(unit) == Some(found))
    }

    fn is_within_a_cylinder_below(self, found: u64) -> bool {
        let (Size::Roughly(stated) | Size::Exactly(stated)) = self else { return false };
        found.checked_sub(stated).is_some_and(|more| more < CYLINDER_BYTES)
    }

    fn exceeds(self, found: u64) -> bool {
        matches!(self, Size::Roughly(stated) | Size::Exactly(stated) if stated > found)
    }
}

impl<'a> Described<'a> {
    /// The format is taken from the file's extension.
    pub fn of_file(label: &'a str, name: &'a str) -> Self {
        let format = Format::of_file(name);
        Described { label, original: name, name, format, size: Size::Unknown, may_share: false }
    }

    /// It is raw unless its extension says otherwise. The node would not recognise every file system that a CD can have.
    pub fn of_cd(label: &'a str, name: &'a str) -> Self {
        Described { format: Format::of_file(name).or(Some(Format::Raw)), ..Described::of_file(label, name) }
    }

    fn is_original(&self, file: Listed<'_>) -> bool {
        // `find` takes other spellings of a name.
        let is_beside = base_name(file.name) == file.name;
        is_beside && self.name == self.original || base_name(file.name) == base_name(self.original)
    }

    /// The format that the file should have. A copy is raw unless its name says otherwise.
    fn claim(&self, file: Listed<'_>) -> Option<Format> {
        if self.is_original(file) { self.format } else { Format::of_file(file.name).or(Some(Format::Raw)) }
    }

    fn option(&self) -> String {
        format!("--disk {}", quoted(&format!("{}=PATH", clip(self.label, NAME_BYTES_MAX))))
    }

    pub(super) fn compare_size(&self, source: &str, found: u64, report: &mut Report) {
        let detail = |stated| format!("{source} has {found} bytes, but {} has {stated}", self.label);
        match self.size {
            _ if self.size.is(found) => {}
            Size::Unknown => {}
            Size::Roughly(stated) => report.changed(self.label, detail(stated)),
            Size::Exactly(stated) => report.obstacle(
                "file-complete",
                detail(stated),
                "copy it again; if it is the right disk, correct its size in the descriptor",
            ),
        }
    }

    /// For chunks. `file`: all of them together. `head`: of the first one.
    pub(super) fn compare_joined(
        &self,
        upload: &mut Upload,
        file: Listed<'_>,
        head: Option<&[u8]>,
        report: &mut Report,
    ) {
        let content = match head {
            Some(head) => examine(self, file, head, report),
            None if self.format == Some(Format::Raw) => Ok(Content::Headerless),
            None => Ok(Content::Unexamined),
        };
        self.compare_content(upload, file, content, report);
    }

    /// `file` has the size of what is sent.
    fn compare_content(
        &self,
        upload: &mut Upload,
        file: Listed<'_>,
        content: Result<Content, Rejection>,
        report: &mut Report,
    ) {
        let is_unchecked_copy = matches!(self.size, Size::Unknown) && !self.is_original(file);
        match content {
            Ok(Content::Raw) if is_unchecked_copy && !file.size_bytes.is_multiple_of(512) => report.obstacle(
                "file-complete",
                format!("{} has {} bytes, which are no whole sectors", file.name, file.size_bytes),
                "copy it again as a raw disk; if it is one and complete, pad it with `truncate -s %512`",
            ),
            Ok(Content::Raw) => {
                upload.raw = true;
                self.compare_size(file.name, file.size_bytes, report);
            }
            Ok(Content::Image(Image { defect: Some(defect), .. })) => {
                report.obstacles.push(refusal(file, defect))
            }
            Ok(Content::Image(Image { format: Format::Vhd, size_bytes: Some(found), .. }))
                if self.size.is_within_a_cylinder_below(found) => {}
            Ok(Content::Image(Image { size_bytes: Some(found), .. })) => {
                self.compare_size(file.name, found, report)
            }
            Ok(Content::Headerless) if self.size.exceeds(file.size_bytes) => {
                self.compare_size(file.name, file.size_bytes, report)
            }
            Ok(Content::Image(_) | Content::Headerless | Content::Unexamined) => {}
            Err(refusal) => report.obstacles.push(refusal),
        }
    }
}

/// How a file is imported.
#[derive(Clone, Copy)]
enum Content {
    Raw,
    Image(Image),
    /// The node recognises it as a raw disk or a fixed vhd. So the file has every byte of the disk.
    Headerless,
    /// The node recognises it.
    Unexamined,
}

impl<'r> Files<'r> {
    /// What stands in its way is in the report.
    pub fn disk(&self, disk: &Described<'_>, report: &mut Report) -> Result<Upload, Rejection> {
        if let Some(path) = self.image(disk.label) {
            return Ok(self.adopted(disk, path, report));
        }
        let Some(file) = self.given(disk.label).or_else(|| self.beside(disk, report)) else {
            let name = base_name(disk.name).to_owned();
            return Ok(Upload { name, raw: disk.format == Some(Format::Raw), ..Upload::default() });
        };
        let mut upload = Upload { name: base_name(file.name).to_owned(), ..Upload::default() };
        let is_descriptor = |bytes: &&[u8]| {
            bytes.len() as u64 == file.size_bytes
                && disk.claim(file) != Some(Format::Raw)
                && vmdk::is_descriptor(bytes)
        };
        match self.contents.get(file.name).copied().filter(is_descriptor) {
            Some(descriptor) => self.add_extents(&mut upload, disk, file, descriptor, report)?,
            None => self.add_file(&mut upload, disk, file, report),
        }
        if !self.is_ahead && vmdk::is_named_below(base_name(file.name), base_name(disk.original)) {
            report.obstacle(
                "disk-current",
                format!("{} lacks the writes since a snapshot, which are in {}", file.name, disk.original),
                "delete the VM's snapshots and use its new descriptor; if you have made the disk whole, rename the file",
            );
        }
        self.refuse_shared(&upload, disk, report);
        Ok(upload)
    }

    /// None: its image is not here.
    pub fn cd(&self, cd: &Described<'_>, report: &mut Report) -> Option<Upload> {
        let file = self.given(cd.label).or_else(|| self.find(cd.name))?;
        let file = self.present(file.name, "copy it again", report)?;
        let mut upload = Upload { name: base_name(file.name).to_owned(), ..Upload::default() };
        self.add_file(&mut upload, cd, file, report);
        Some(upload)
    }

    fn beside(&self, disk: &Described<'_>, report: &mut Report) -> Option<Listed<'r>> {
        match local(disk.name) {
            Ok(_) if !self.are_listed() => {}
            Ok(name) => {
                let help = format!(
                    "put it beside the descriptor, or give a file or a device with {}",
                    disk.option()
                );
                return self.present(name, &help, report);
            }
            Err(refusal) if self.are_listed() => {
                report.obstacles.push(refusal.help(format!("{} says where it is", disk.option())))
            }
            Err(_) => report.warn(disk.label, format_args!("{} needs {}", disk.name, disk.option())),
        }
        None
    }

    fn add_extents(
        &self,
        upload: &mut Upload,
        disk: &Described<'_>,
        file: Listed<'_>,
        descriptor: &[u8],
        report: &mut Report,
    ) -> Result<(), Rejection> {
        self.verify(file.name, descriptor)?;
        self.refuse_frozen(file, descriptor, report);
        upload.raw = true;
        let directory = file.name.strip_suffix(base_name(file.name)).unwrap_or_default();
        let obstacles = report.obstacles.len();
        let descriptor = vmdk::read(file.name, &decode(file.name, descriptor)?)?;
        report.sector_size(disk.label, &descriptor.sector_bytes);
        for extent in descriptor.extents {
            self.count_part()?;
            let part = extent.part;
            if part.file.is_empty() {
                upload.parts.push(part);
                continue;
            }
            let name = format!("{directory}{}", local(&part.file)?);
            let Some(found) = self.present(&name, &format!("put it beside {}", file.name), report) else {
                continue;
            };
            let needed = part.offset.saturating_add(part.size_bytes);
            if !part.sparse && found.size_bytes < needed || extent.fills_file && found.size_bytes > needed {
                report.obstacle(
                    "file-complete",
                    format!(
                        "{} has {} bytes, not {needed} as {} says",
                        found.name, found.size_bytes, file.name
                    ),
                    format!(
                        "copy it again; if it belongs to another disk, give this one with {}",
                        disk.option()
                    ),
                );
            }
            self.append(upload, FilePart { file: found.name.to_owned(), ..part }, report);
        }
        if report.obstacles.len() == obstacles {
            disk.compare_size(file.name, upload.size_bytes(), report);
        }
        Ok(())
    }

    /// The disk below a snapshot lacks the guest's later writes.
    fn refuse_frozen(&self, file: Listed<'_>, descriptor: &[u8], report: &mut Report) {
        let prefix = format!("{}-", file.name.strip_suffix(".vmdk").unwrap_or(file.name));
        let mut beside = self.contents.iter().filter(|(name, _)| name.starts_with(&prefix));
        let child =
            beside.find(|(name, bytes)| vmdk::is_vmdk_snapshot(name) && vmdk::is_child(bytes, descriptor));
        if let Some((child, _)) = child.filter(|_| !self.is_ahead) {
            report.obstacle(
                "disk-current",
                format!("{} lacks the writes since a snapshot, which are in {child}", file.name),
                "delete the VM's snapshots where it comes from, and consolidate its disks",
            );
        }
    }

    fn add_file(&self, upload: &mut Upload, disk: &Described<'_>, file: Listed<'r>, report: &mut Report) {
        let head = self.head(file, Role::Disk);
        // A guest can begin its disk with any number. But a boot sector after that number shows a file that lacks only its last bytes.
        let is_bare = |head: &[u8]| {
            file.size_bytes.is_multiple_of(SECTOR)
                && disk.size.is(file.size_bytes)
                && !header::has(head, PREFIX_BYTES as usize + 510, b"\x55\xaa")
        };
        let prefixed = match head {
            Some(head) if !is_bare(head) => header::prefixed(head, file.size_bytes),
            _ => Ok(None),
        };
        let offset = if prefixed == Ok(None) { 0 } else { PREFIX_BYTES };
        let size_bytes = file.size_bytes.saturating_sub(offset);
        let content = match (head, prefixed) {
            (_, Err(error)) => {
                Err(Rejection::invalid("file-complete", "", format!("{}: {error}", file.name))
                    .help("copy it again"))
            }
            (_, Ok(Some(Prefixed::Raw))) => Ok(Content::Raw),
            (Some(head), Ok(Some(Prefixed::Image))) => match Header::of(&head[PREFIX_BYTES as usize..]) {
                Some(Header::Image(image)) => Ok(Content::Image(image)),
                _ => Ok(Content::Unexamined),
            },
            (Some(head), Ok(None)) => examine(disk, file, head, report),
            (None, _)
                if disk.claim(file) == Some(Format::Raw) && file.size_bytes % SECTOR == PREFIX_BYTES =>
            {
                let detail =
                    format!("{} has {} bytes, as a file of `pvesm export`", file.name, file.size_bytes);
                Err(Rejection::invalid("file-as-described", "", detail).help("pvc vm import takes it"))
            }
            (None, _) if disk.claim(file) == Some(Format::Raw) => Ok(Content::Raw),
            (None, _) => Ok(Content::Unexamined),
        };
        disk.compare_content(upload, Listed { size_bytes, ..file }, content, report);
        self.append(upload, FilePart { offset, size_bytes, ..file.whole() }, report);
    }

    fn refuse_shared(&self, upload: &Upload, disk: &Described<'_>, report: &mut Report) {
        if disk.may_share {
            return;
        }
        let mut owners = self.owners.borrow_mut();
        let names = || upload.parts.iter().map(|part| &part.file).filter(|name| !name.is_empty());
        if let Some((name, owner)) = names().find_map(|name| owners.get_key_value(name)) {
            report.obstacle(
                "file-of-one-disk",
                format!("two of its disks, {owner} and {}, have the file {name:?}", disk.label),
                format!("leave each disk in a directory of its own, and give it with {}", disk.option()),
            );
        }
        owners.extend(names().map(|name| (name.clone(), clip(disk.label, NAME_BYTES_MAX).into_owned())));
    }
}

/// Weighs the file's header against the descriptor, the file's name and its size.
fn examine(
    disk: &Described<'_>,
    file: Listed<'_>,
    head: &[u8],
    report: &mut Report,
) -> Result<Content, Rejection> {
    let claim = disk.claim(file);
    let contradiction = |detail: String, help: &str| {
        Err(Rejection::invalid("file-as-described", "", format!("{} {detail}", file.name)).help(help))
    };
    let Some(header) = Header::of(head) else {
        let has_boot_sector = header::has(head, 510, b"\x55\xaa");
        return match claim {
            // A fixed vhd is a raw disk with a footer.
            Some(Format::Vhd) => Ok(Content::Headerless),
            Some(Format::Raw) => Ok(Content::Raw),
            _ if has_boot_sector || disk.size.is(file.size_bytes) => Ok(Content::Raw),
            Some(format) => contradiction(
                format!("is no {} image", format.name()),
                &format!(
                    "copy it again; if it is a raw disk, name it NAME.raw and give it with {}",
                    disk.option()
                ),
            ),
            None => Ok(Content::Headerless),
        };
    };
    let what = match header {
        Header::Image(image) if claim != Some(Format::Raw) || disk.format == Some(image.format) => {
            return Ok(Content::Image(image));
        }
        Header::Stream(_) if claim != Some(Format::Raw) => return Ok(Content::Unexamined),
        Header::Image(image) => format!("a {} image", image.format.name()),
        Header::Stream(what) => what.to_owned(),
    };
    // It should be raw. Then its guest has written that header, and only the sizes can tell.
    let is_raw = match disk.size {
        Size::Exactly(_) => disk.size.is(file.size_bytes),
        Size::Roughly(_) | Size::Unknown => file.size_bytes.is_multiple_of(MIB),
    };
    match header {
        _ if is_raw => {
            report.warn(
                disk.label,
                format_args!("{} begins like {what}, but is taken as a raw disk", file.name),
            );
            Ok(Content::Raw)
        }
        Header::Image(image) if image.size_bytes.is_some_and(|found| disk.size.is(found)) => {
            Ok(Content::Image(image))
        }
        Header::Image(image) => contradiction(
            format!("is {what}, but {} is a raw disk", disk.label),
            &format!(
                "if you have converted it, name it NAME.{} and give it with {}",
                image.format.name(),
                disk.option()
            ),
        ),
        Header::Stream(_) => {
            contradiction(format!("is {what}, not a raw disk"), "make a raw disk of it first")
        }
    }
}

fn refusal(file: Listed<'_>, defect: Defect) -> Rejection {
    let detail = match defect {
        Defect::Parent => return has_parent(file.name),
        Defect::Encrypted => "is encrypted",
        Defect::Version1 => "is a qcow image of version 1",
        Defect::ExternalData => "is only a part of a disk",
    };
    Rejection::invalid("file-usable", "", format!("{} {detail}", file.name))
        .help("make one plain image of the disk with `qemu-img convert`")
}
