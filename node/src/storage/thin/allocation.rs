//! Finds the mapped or changed blocks of a thin volume in a snapshot of the pool's metadata. A block device does not show its holes.

use std::io;
use std::time::Duration;

use pvc_process::Cmd;
use quick_xml::events::Event;
use tokio::sync::Mutex;

use super::ThinStorage;
use crate::storage::lvm::value;
use crate::storage::stream::Allocation;

const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A thin pool has one metadata snapshot at a time.
static SNAPSHOT: Mutex<()> = Mutex::const_new(());

impl ThinStorage {
    pub(super) async fn allocation(&self, name: &str, size: u64) -> io::Result<Allocation> {
        self.list_blocks("thin_dump", &[("--dev-id", name)], size).await
    }

    pub(super) async fn difference(&self, old: &str, new: &str, size: u64) -> io::Result<Allocation> {
        self.list_blocks("thin_delta", &[("--snap1", old), ("--snap2", new)], size).await
    }

    /// `volumes`: options of the program, each with the logical volume whose number it gets.
    async fn list_blocks(
        &self,
        program: &str,
        volumes: &[(&str, &str)],
        size: u64,
    ) -> io::Result<Allocation> {
        let (pool, rows) = self.look().await.map_err(io::Error::other)?;
        let pool: String = value(&pool, "lv_dm_path");
        let mut cmd = Cmd::new(program).arg(format!("{pool}_tmeta"));
        for (option, name) in volumes {
            let row = rows.iter().find(|row| value::<String>(row, "lv_name") == *name);
            cmd = cmd.arg(option).arg(value::<String>(row.ok_or(io::ErrorKind::NotFound)?, "thin_id"));
        }
        // The snapshot is released even if the caller gives up.
        tokio::spawn(dump(pool, cmd.arg("--metadata-snap"), size)).await?
    }
}

/// `pool`: "/dev/mapper/vg0-data".
async fn dump(pool: String, cmd: Cmd, size: u64) -> io::Result<Allocation> {
    let _turn = SNAPSHOT.lock().await;
    let device = format!("{}-tpool", pool.trim_start_matches("/dev/mapper/"));
    let message = |text| Cmd::new("dmsetup").args(["message", &device, "0", text]).run(MESSAGE_TIMEOUT);
    // A crash may have left one, which would be out of date.
    drop(message("release_metadata_snap").await);
    message("reserve_metadata_snap").await.map_err(io::Error::other)?;
    let mut dump = Dump::default();
    let listed = Allocation::listed_by(cmd, size, b'>', |tag| dump.read(tag)).await;
    message("release_metadata_snap").await.map_err(io::Error::other)?;
    let allocation = listed.map_err(io::Error::other)?;
    if !dump.has_whole_delta && dump.expected_blocks.is_none_or(|expected| dump.blocks < expected) {
        return Err(io::Error::other("not all blocks were listed"));
    }
    Ok(allocation)
}

/// The XML of `thin_dump` or `thin_delta` so far.
#[derive(Default)]
struct Dump {
    block_bytes: u64,
    expected_blocks: Option<u64>,
    blocks: u64,
    has_whole_delta: bool,
}

impl Dump {
    fn read(&mut self, tag: &[u8]) -> io::Result<Option<(u64, u64)>> {
        let text = String::from_utf8_lossy(tag);
        self.has_whole_delta |= text.trim_start() == "</diff>" && self.block_bytes > 0;
        let mut reader = quick_xml::Reader::from_str(text.trim_start());
        let Ok(Event::Start(tag) | Event::Empty(tag)) = reader.read_event() else { return Ok(None) };
        let number = |name: &str| {
            let found = tag.try_get_attribute(name).ok().flatten();
            found.and_then(|found| found.value.parse::<u64>().ok()).ok_or(io::ErrorKind::InvalidData)
        };
        let (first, count) = match tag.name().as_ref() {
            "superblock" => {
                self.block_bytes = number("data_block_size")? * 512;
                return Ok(None);
            }
            "device" if self.block_bytes > 0 => {
                self.expected_blocks = Some(number("mapped_blocks")?);
                return Ok(None);
            }
            "single_mapping" => (number("origin_block")?, 1),
            "range_mapping" => (number("origin_begin")?, number("length")?),
            "different" | "left_only" | "right_only" => (number("begin")?, number("length")?),
            _ => return Ok(None),
        };
        self.blocks += count;
        Ok(Some((first * self.block_bytes, count * self.block_bytes)))
    }
}
