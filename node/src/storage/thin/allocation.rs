//! Finds the mapped blocks of a thin volume in a snapshot of the pool's metadata. A block device does not show its holes.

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
        let (pool, volumes) = self.look().await.map_err(io::Error::other)?;
        let volume = volumes.iter().find(|row| value::<String>(row, "lv_name") == name);
        let id = value(volume.ok_or(io::ErrorKind::NotFound)?, "thin_id");
        // The snapshot is released even if the caller gives up.
        tokio::spawn(dump(value(&pool, "lv_dm_path"), id, size)).await?
    }
}

/// `pool`: "/dev/mapper/vg0-data".
async fn dump(pool: String, id: String, size: u64) -> io::Result<Allocation> {
    let _turn = SNAPSHOT.lock().await;
    let device = format!("{}-tpool", pool.trim_start_matches("/dev/mapper/"));
    let message = |text| Cmd::new("dmsetup").args(["message", &device, "0", text]).run(MESSAGE_TIMEOUT);
    // A crash may have left one, which would be out of date.
    drop(message("release_metadata_snap").await);
    message("reserve_metadata_snap").await.map_err(io::Error::other)?;
    let cmd = Cmd::new("thin_dump").args([&format!("{pool}_tmeta"), "--dev-id", &id, "--metadata-snap"]);
    let mut dump = Dump::default();
    let listed = Allocation::listed_by(cmd, size, b'>', |tag| dump.read(tag)).await;
    message("release_metadata_snap").await.map_err(io::Error::other)?;
    let allocation = listed.map_err(io::Error::other)?;
    if dump.expected_blocks.is_none_or(|expected| dump.blocks < expected) {
        return Err(io::Error::other("thin_dump did not list all blocks"));
    }
    Ok(allocation)
}

/// The XML of `thin_dump` so far.
#[derive(Default)]
struct Dump {
    block_bytes: u64,
    expected_blocks: Option<u64>,
    blocks: u64,
}

impl Dump {
    fn read(&mut self, tag: &[u8]) -> io::Result<Option<(u64, u64)>> {
        let text = String::from_utf8_lossy(tag);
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
            _ => return Ok(None),
        };
        self.blocks += count;
        Ok(Some((first * self.block_bytes, count * self.block_bytes)))
    }
}
