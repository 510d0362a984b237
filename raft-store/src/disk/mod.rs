//! The storage engine on a disk: the owner of the directory, the log and the state database. A member whose
//! log is missing never votes again, whatever else is in its directory.
//!
//! ```text
//! DIR/IDENTITY     the owner of the data: cluster and member. The format of the state
//! DIR/SEAL         how much of the log was durable, to detect losses
//! DIR/MEMBERS      whom to ask for the state if the checkpoint is lost
//! DIR/log/         the log and the vote (raft-engine)
//! DIR/state-N/     the checkpoint (sled); the highest N counts
//! ```

mod checkpoints;
mod deltas;
mod durable;
mod footprint;
pub(crate) mod hung;
mod log;
mod log_files;
mod records;
mod scan;
mod seal;
mod state;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;

use crate::backup::IDENTITY_VERSION;
use crate::boxed;
use crate::codec::{IdentityProto, LogHeadProto, MembershipProto, decode};
use crate::engine::{IoFigures, Opened};
use crate::member::{Member, MemberId};
use crate::open::{Checkpoint, OpenError, Options, check_identity};
use crate::state::State;
use crate::status::Footprint;

use self::state::{Database, Format};

const IDENTITY: &str = "IDENTITY";
const IDENTITY_MAGIC: &[u8; 8] = b"PVCMEMB\0";
const MEMBERS: &str = "MEMBERS";
const LOG: &str = "log";

/// Opens the existing data, or creates empty ones.
#[boxed]
pub(crate) async fn open(dir: &Path, options: &Options) -> Result<Opened, OpenError> {
    let (dir, cluster_id) = (dir.to_owned(), options.cluster_id.clone());
    let (member, checkpoint) = (options.me.id, options.checkpoint.clone());
    let opening = tokio::task::spawn_blocking(move || open_blocking(&dir, &cluster_id, member, &checkpoint));
    opening.await.unwrap_or_else(|panic| Err(OpenError::Raft(panic.to_string())))
}

/// Creates a new directory with a restored state.
#[boxed]
pub(crate) async fn seed(
    dir: &Path,
    identity: IdentityProto,
    head: LogHeadProto,
    state: State,
) -> Result<(), OpenError> {
    let dir = dir.to_owned();
    let seeding = tokio::task::spawn_blocking(move || seed_blocking(&dir, &identity, &head, &state));
    seeding.await.unwrap_or_else(|panic| Err(OpenError::Raft(panic.to_string())))
}

/// How much disk space the store uses.
pub(crate) async fn footprint(dir: &Path) -> io::Result<Footprint> {
    let dir = dir.to_owned();
    let measuring = tokio::task::spawn_blocking(move || footprint::measure(&dir));
    measuring.await.unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

/// The owner of the data in a directory, if there are any.
pub(crate) fn identity(dir: &Path) -> Result<Option<IdentityProto>, OpenError> {
    read_identity(dir)
}

/// Makes a directory and all its content durable.
pub(crate) fn sync(dir: &Path) -> io::Result<()> {
    durable::sync_tree(dir)
}

/// Makes the file names in a directory durable.
pub(crate) fn sync_names(dir: &Path) -> io::Result<()> {
    durable::sync_dir(dir)
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> OpenError + '_ {
    |source| OpenError::Io { path: path.to_owned(), source }
}

fn open_blocking(
    dir: &Path,
    cluster_id: &str,
    member: MemberId,
    checkpoint: &Checkpoint,
) -> Result<Opened, OpenError> {
    durable::create_dir(dir).map_err(at(dir))?;
    let log_dir = dir.join(LOG);
    let known = read_identity(dir)?;
    if let Some(identity) = &known {
        check_identity(identity, cluster_id, member)?;
    }
    let has_log = log::exists(&log_dir).map_err(at(&log_dir))?;
    let has_state = state::exists(dir).map_err(at(dir))?;
    let has_seal = seal::read(dir).map_err(at(dir))?.is_some();
    if !has_log && (known.is_some() || has_state || has_seal) {
        return Err(OpenError::LogMissing { path: log_dir, member });
    }
    let mut log = log::open(&log_dir, member, checkpoint)?;
    let lacks_identity_file = known.is_none();
    let identity = match (log.identity()?, known) {
        // The file's version rises with the format of the state.
        (Some(witness), Some(identity))
            if witness != (IdentityProto { version: witness.version, ..identity.clone() }) =>
        {
            check_identity(&witness, cluster_id, member)?;
            let detail = "it was replaced by another log".to_owned();
            return Err(OpenError::LogDamaged { path: log_dir, member, detail });
        }
        (Some(witness), _) => {
            check_identity(&witness, cluster_id, member)?;
            witness
        }
        // The identity file is written after the owner is in the log. So if there is an identity, the log has
        // been emptied.
        (None, Some(_)) => return Err(OpenError::LogMissing { path: log_dir, member }),
        (None, None) if !log.is_new() => {
            let detail = "it does not name its owner".to_owned();
            return Err(OpenError::LogDamaged { path: log_dir, member, detail });
        }
        (None, None) => {
            let incarnation = rand::random::<u64>().max(1);
            let cluster_id = cluster_id.to_owned();
            let identity = IdentityProto { version: IDENTITY_VERSION, cluster_id, member, incarnation };
            log.witness(&identity, &LogHeadProto::default()).map_err(at(&log_dir))?;
            durable::sync_dir(dir).map_err(at(dir))?;
            identity
        }
    };
    if lacks_identity_file {
        write_identity(dir, &identity, Format::Records).map_err(at(&identity_path(dir)))?;
    }
    let (head, entries) = log.load()?;
    let seal = log.unseal(dir, identity.incarnation)?;
    let figures = Arc::new(IoFigures::default());
    let (database, checkpoint, set_aside) = state::open(dir, &identity.cluster_id).map_err(at(dir))?;
    if lacks_identity_file && database.as_ref().map(Database::format) == Some(Format::Deltas) {
        write_identity(dir, &identity, Format::Deltas).map_err(at(&identity_path(dir)))?;
    }
    Ok(Opened {
        identity: identity.clone(),
        head,
        entries,
        checkpoint: checkpoint.clone(),
        set_aside,
        members: read_members(dir),
        log: writer::Writer::start(log, seal, figures.clone()).map_err(at(&log_dir))?,
        state: checkpoints::Writer::start(dir, identity, database, checkpoint, figures.clone())
            .map_err(at(dir))?,
        figures,
    })
}

fn seed_blocking(
    dir: &Path,
    identity: &IdentityProto,
    head: &LogHeadProto,
    state: &State,
) -> Result<(), OpenError> {
    durable::create_dir(dir).map_err(at(dir))?;
    if std::fs::read_dir(dir).map_err(at(dir))?.next().is_some() {
        return Err(OpenError::NotEmpty);
    }
    // The state comes first, because a directory with a state but no log does not start.
    drop(state::replace(dir, None, state, Format::Records).map_err(at(dir))?);
    let log_dir = dir.join(LOG);
    let mut log = log::open(&log_dir, identity.member, &Checkpoint::default())?;
    log.witness(identity, head).map_err(at(&log_dir))?;
    durable::sync_dir(dir).map_err(at(dir))?;
    write_identity(dir, identity, Format::Records).map_err(at(&identity_path(dir)))
}

/// The file is only a hint. If it is missing or damaged, the next checkpoint writes it again.
fn read_members(dir: &Path) -> Vec<Member> {
    let bytes = std::fs::read(dir.join(MEMBERS)).unwrap_or_default();
    let form = MembershipProto::decode(&bytes[..]).unwrap_or_default();
    form.nodes.into_iter().map(|node| Member::new(node.id, node.address)).collect()
}

fn write_members(dir: &Path, state: &State) -> io::Result<()> {
    let path = dir.join(MEMBERS);
    let bytes = MembershipProto::from(&*state.membership).encode_to_vec();
    if std::fs::read(&path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    durable::write_file(&path, &bytes)
}

fn identity_path(dir: &Path) -> PathBuf {
    dir.join(IDENTITY)
}

fn read_identity(dir: &Path) -> Result<Option<IdentityProto>, OpenError> {
    let path = identity_path(dir);
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(at(&path)(e)),
    };
    let damaged = |detail: &str| OpenError::DamagedIdentity { path: path.clone(), detail: detail.to_owned() };
    let rest = bytes.strip_prefix(IDENTITY_MAGIC).ok_or_else(|| damaged("it is not an identity file"))?;
    let (crc, payload) = rest.split_first_chunk().ok_or_else(|| damaged("its end is missing"))?;
    if u32::from_le_bytes(*crc) != crc32c::crc32c(payload) {
        return Err(damaged("its checksum is wrong"));
    }
    let identity: IdentityProto = decode("identity", payload).map_err(|e| damaged(&e.to_string()))?;
    if identity.version > Format::Deltas as u32 {
        return Err(OpenError::NewerFormat { path, version: identity.version });
    }
    Ok(Some(identity))
}

fn write_identity(dir: &Path, identity: &IdentityProto, format: Format) -> io::Result<()> {
    let payload = IdentityProto { version: format as u32, ..identity.clone() }.encode_to_vec();
    let mut bytes = IDENTITY_MAGIC.to_vec();
    bytes.extend_from_slice(&crc32c::crc32c(&payload).to_le_bytes());
    bytes.extend_from_slice(&payload);
    durable::write_file(&identity_path(dir), &bytes)
}
