//! The files with a VM's UEFI variables and its TPM's state.

use pvc_proto::v1::FilePart;

use super::{Files, Listed, Role, Upload, base_name};
use crate::header::{self, Format, PREFIX_BYTES, Prefixed, field};

/// The size of OVMF's variables in its 4 MiB builds, which the hosts have.
const VARIABLES_BYTES: u64 = 540_672;
/// In the header of a UEFI firmware volume.
const SIGNATURE_OFFSET: usize = 40;
/// "swtpmlin" in little-endian order, and version 1.
const LINEAR_STORE: &[u8] = b"nilmptws\x01";
/// The store's first entry is the permanent state: its offset, then its length.
const FIRST_ENTRY: usize = 12;
const TPM_STATE_BYTES_MAX: u64 = 2 << 20;

/// A file without the size that `pvesm export` writes before it.
struct Volume<'r> {
    file: Listed<'r>,
    start: u64,
    head: Option<&'r [u8]>,
}

impl Volume<'_> {
    /// The cluster takes the format from the extension. None: the range is not in the file.
    fn upload(&self, offset: u64, size_bytes: u64, ending: &str) -> Option<Upload> {
        let part = FilePart { offset: self.start + offset, size_bytes, ..self.file.whole() };
        (part.offset + size_bytes <= self.file.size_bytes).then(|| Upload {
            name: format!("{}.{ending}", base_name(self.file.name)),
            parts: vec![part],
            raw: true,
            ..Upload::default()
        })
    }
}

impl<'r> Files<'r> {
    fn volume(&self, label: &str, name: &str, role: Role) -> Option<Volume<'r>> {
        let file = self.given(label).or_else(|| self.find(name))?;
        let head = self.head(file, role);
        let is_prefixed =
            head.is_some_and(|head| header::prefixed(head, file.size_bytes) == Ok(Some(Prefixed::Raw)));
        let start = if is_prefixed { PREFIX_BYTES } else { 0 };
        Some(Volume { file, start, head: head.map(|head| &head[start as usize..]) })
    }

    /// None: the hosts' firmware could not use them. `padded`: they are at the beginning of a larger volume.
    pub fn variables(&self, label: &str, name: &str, padded: bool) -> Option<Upload> {
        let volume = self.volume(label, name, Role::Variables)?;
        let is_raw = match volume.head {
            Some(head) => header::has(head, SIGNATURE_OFFSET, b"_FVH"),
            None => matches!(Format::of_file(volume.file.name), None | Some(Format::Raw)),
        };
        let fits = padded || volume.file.size_bytes == volume.start + VARIABLES_BYTES;
        volume.upload(0, VARIABLES_BYTES, "nvram").filter(|_| is_raw && fits)
    }

    /// From the one file in which swtpm keeps a TPM 2.0. None: it is no such file, or has no state.
    pub fn tpm_state(&self, label: &str, name: &str) -> Option<Upload> {
        let volume = self.volume(label, name, Role::TpmState)?;
        let head = volume.head.filter(|head| head.starts_with(LINEAR_STORE))?;
        let number =
            |offset| field(head, offset).map(u32::from_le_bytes).map(u64::from).filter(|number| *number > 0);
        let size_bytes = number(FIRST_ENTRY + 4).filter(|size| *size <= TPM_STATE_BYTES_MAX)?;
        volume.upload(number(FIRST_ENTRY)?, size_bytes, "tpm2")
    }
}
