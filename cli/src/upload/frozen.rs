//! Recognises a disk below a snapshot. Hyper-V and VMware leave its file as it was, and write to another one beside it.

use std::fs::File;
use std::io;
use std::path::Path;

use pvc_import::{is_child, is_named_below};

use super::parts::Window;

/// Nothing in the disk's own file shows that it is outdated.
pub fn refuse(path: &Path) -> io::Result<()> {
    let disk = path.file_name().unwrap_or_default().to_string_lossy();
    let Ok(entries) = std::fs::read_dir(path.with_file_name(".")) else { return Ok(()) };
    for entry in entries.flatten() {
        let other = entry.file_name().to_string_lossy().into_owned();
        if is_checkpoint(&disk.to_lowercase(), &other.to_lowercase())
            || is_named_below(&disk, &other)
                && builds_on(&entry.path(), &path.with_file_name(disk.replace("-flat.vmdk", ".vmdk")))
        {
            return Err(io::Error::other(format!(
                "it lacks the writes since a snapshot, which are in {other}; delete the VM's snapshots or checkpoints where it \
                 comes from, or rename the file if you want this state"
            )));
        }
    }
    Ok(())
}

/// Hyper-V writes the changes of "db.vhdx" to "db_GUID.avhdx".
fn is_checkpoint(disk: &str, other: &str) -> bool {
    let Some((stem, ending @ ("vhd" | "vhdx"))) = disk.rsplit_once('.') else { return false };
    let rest = other.strip_suffix(&format!(".a{ending}")).unwrap_or_default();
    rest.rsplit_once('_').is_some_and(|(base, _)| base == stem)
}

/// The six digits in a name may also be a date, and a forgotten snapshot names an earlier CID of its parent.
fn builds_on(child: &Path, descriptor: &Path) -> bool {
    let head =
        |path| File::open(path).and_then(Window::whole).and_then(|whole| whole.head()).unwrap_or_default();
    let contains = |head: &[u8], key| String::from_utf8_lossy(head).contains(key);
    let child = head(child);
    let parent = head(descriptor);
    if contains(&parent, "\nCID=") {
        is_child(&child, &parent)
    } else {
        contains(&child, "parentFileNameHint")
    }
}

#[cfg(test)]
mod tests {
    use crate::upload::VolumeFile;

    #[test]
    fn a_single_disk_below_a_snapshot_is_refused() {
        let child = "parentFileNameHint=\"db.vmdk\"";
        for (disk, other, content, is_refused) in [
            ("DB.vhdx", "db_6F1C2B0A-1111-2222-3333-444455556666.AVHDX", "", true),
            ("db.vhd", "db_6F1C2B0A-1111-2222-3333-444455556666.avhd", "", true),
            ("db.vhdx", "db_1_6F1C2B0A-1111-2222-3333-444455556666.avhdx", "", false),
            ("db.vmdk", "db-000001.vmdk", child, true),
            ("db-flat.vmdk", "db-000001.vmdk", child, true),
            ("db_1-flat.vmdk", "db-000001.vmdk", child, false),
            ("db.vmdk", "db-260101.vmdk", "parentCID=ffffffff", false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join(disk);
            std::fs::write(&path, [1; 512]).unwrap();
            std::fs::write(directory.path().join(other), content).unwrap();
            let failure = VolumeFile::open(&path, &mut None).err();
            assert_eq!(
                failure.map(|failure| failure.detail.contains(other)),
                is_refused.then_some(true),
                "{disk}, {other}"
            );
        }
    }
}
