//! RBD images that the user has given for single disks. They are adopted, so no byte of them is sent.

use std::collections::BTreeMap;

use super::{Described, Files, Upload};
use crate::report::Report;

pub const IMAGES_MAX: usize = 64;

/// The sizes of images by "POOL/IMAGE", or why they can't be adopted. One that is missing here was not looked at.
pub type Images = BTreeMap<String, Result<u64, String>>;

impl Files<'_> {
    /// "POOL/IMAGE", if the user has given one for this disk.
    pub fn image(&self, label: &str) -> Option<&str> {
        self.given_images.get(&label.to_lowercase()).copied()
    }

    pub(super) fn adopted(&self, disk: &Described<'_>, path: &str, report: &mut Report) -> Upload {
        self.given(disk.label);
        match self.images.get(path) {
            _ if !path.contains('/') => {
                report.obstacle("image-usable", format!("{path:?} is not POOL/IMAGE"), "")
            }
            Some(Ok(size_bytes)) => disk.compare_size(path, *size_bytes, report),
            Some(Err(problem)) => report.obstacle("image-usable", format!("the image {path}: {problem}"), ""),
            None => {}
        }
        let label = disk.label.to_lowercase();
        if self.given_images.iter().any(|(other, image)| *image == path && *other < label) {
            report.obstacle("file-of-one-disk", format!("two of its disks have the image {path}"), "");
        }
        self.adopted.borrow_mut().insert(label);
        Upload { name: format!("rbd:{path}"), image: Some(path.to_owned()), ..Upload::default() }
    }

    /// The firmware's state and the image of a CD must be read.
    pub(super) fn refuse_unadopted(&self, report: &mut Report) {
        let adopted = self.adopted.borrow();
        if let Some((label, path)) = self.given_images.iter().find(|(label, _)| !adopted.contains(*label)) {
            let help = format!("--disk {label}=<(rbd export {path} -) copies it");
            report.obstacle("image-usable", format!("{label} is no disk, so it can't be an RBD image"), help);
        }
    }
}
