//! Finds the host's software RAID arrays that have lost a disk.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

pub(super) async fn degraded_arrays() -> BTreeSet<String> {
    tokio::task::spawn_blocking(|| degraded_in(Path::new("/sys/block"))).await.unwrap_or_default()
}

fn degraded_in(devices: &Path) -> BTreeSet<String> {
    // The file counts the missing disks, including those that are being rebuilt. Arrays without redundancy don't have it.
    let is_degraded = |name: &String| {
        fs::read_to_string(devices.join(name).join("md/degraded")).is_ok_and(|count| count.trim() != "0")
    };
    let entries = fs::read_dir(devices).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.starts_with("md")).filter(is_degraded).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_arrays_with_missing_disks_are_named() {
        let devices = tempfile::tempdir().unwrap();
        for (name, missing) in
            [("md0", Some("0\n")), ("md1", None), ("md2", Some("2\n")), ("md127", Some("1\n"))]
        {
            let array = devices.path().join(name).join("md");
            fs::create_dir_all(&array).unwrap();
            if let Some(missing) = missing {
                fs::write(array.join("degraded"), missing).unwrap();
            }
        }
        assert_eq!(Vec::from_iter(degraded_in(devices.path())), ["md127", "md2"]);
    }
}
