//! The guest of the step VMs. It is one boot sector, so that it needs no package and starts at once. `guest.s` says what it does.

const BOOT_SECTOR: &[u8; 512] = include_bytes!("guest.bin");
/// The smallest volume.
const DISK_BYTES: usize = 1 << 20;
pub(super) const MEMORY_MIB: u64 = 128;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    Round(u32),
    Failure(String),
}

pub(super) fn disk() -> Vec<u8> {
    let mut disk = BOOT_SECTOR.to_vec();
    disk.resize(DISK_BYTES, 0);
    disk
}

/// Of its last complete line. A migration may cut a line in two.
pub(super) fn last_output(console: &str) -> Option<Output> {
    let parse = |line: &str| match line.strip_suffix('\n')?.rsplit_once("pvc ")?.1.split_once(' ')? {
        ("round", digits) if digits.len() == 8 => u32::from_str_radix(digits, 16).ok().map(Output::Round),
        ("failure", what) => Some(Output::Failure(what.to_owned())),
        _ => None,
    };
    console.split_inclusive('\n').rev().find_map(parse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_lines_count() {
        for (console, expected) in [
            ("SeaBIOS\r\nBooting\r\n", None),
            ("pvc round 00000010\npvc round 0000", Some(Output::Round(16))),
            ("pvc round 00000010\npvc round 00020\n", Some(Output::Round(16))),
            ("pvc roupvc round 000000a0\n", Some(Output::Round(160))),
            (
                "pvc round 00000010\npvc failure a block is lost\n",
                Some(Output::Failure("a block is lost".to_owned())),
            ),
        ] {
            assert_eq!(last_output(console), expected, "{console:?}");
        }
    }

    /// `UPDATE_DOCS=1` writes guest.bin.
    #[cfg(target_arch = "x86_64")]
    #[test]
    #[expect(clippy::disallowed_methods, reason = "this crate runs no programs, so it has no pvc-process")]
    fn the_boot_sector_is_what_its_source_says() {
        use std::process::Command;

        let here = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/services/cluster_test");
        let work = tempfile::tempdir().unwrap();
        let run = |command: &mut Command| assert!(command.current_dir(&work).status().unwrap().success());
        run(Command::new("as").args(["--32", "-o", "guest.o"]).arg(here.join("guest.s")));
        run(Command::new("objcopy").args(["-O", "binary", "-j", ".text", "guest.o", "guest.bin"]));
        let assembled = std::fs::read(work.path().join("guest.bin")).unwrap();
        if std::env::var_os("UPDATE_DOCS").is_some() {
            return std::fs::write(here.join("guest.bin"), assembled).unwrap();
        }
        assert_eq!(assembled, BOOT_SECTOR);
    }
}
