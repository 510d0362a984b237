//! A connection to Ceph's monitors, through librados. The library is loaded when it is needed, so hosts without Ceph do not need
//! its packages.

mod content;

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::mem::ManuallyDrop;
use std::ptr::{null, null_mut};

use libloading::{Library, Symbol};
use pvc_coordinator::core::ceph::CephError;
use pvc_identity::Secret;

/// Without limits, a call would wait for ever for dead monitors.
const LIMITS: [(&CStr, &CStr); 5] = [
    (c"client_mount_timeout", c"5"),
    (c"rados_mon_op_timeout", c"8"),
    (c"rados_osd_op_timeout", c"8"),
    // Another monitor is asked when the present one is silent.
    (c"mon_client_ping_interval", c"1"),
    (c"mon_client_ping_timeout", c"2"),
];

type Handle = *mut c_void;
type Create = unsafe extern "C" fn(*mut Handle, *const c_char, *const c_char, u64) -> c_int;
type Set = unsafe extern "C" fn(Handle, *const c_char, *const c_char) -> c_int;
type Connect = unsafe extern "C" fn(Handle) -> c_int;
type Addresses = unsafe extern "C" fn(Handle, *mut *mut c_char) -> c_int;
type Shutdown = unsafe extern "C" fn(Handle);
type Free = unsafe extern "C" fn(*mut c_char);
type Command = unsafe extern "C" fn(
    Handle,
    *mut *const c_char,
    usize,
    *const c_char,
    usize,
    *mut *mut c_char,
    *mut usize,
    *mut *mut c_char,
    *mut usize,
) -> c_int;

#[derive(Debug, thiserror::Error)]
pub(super) enum RadosError {
    #[error("librados can't be used: {0}; install the package ceph-common")]
    Library(#[from] libloading::Error),
    #[error("{what}: {}", std::io::Error::from_raw_os_error(-*.code))]
    Failed { what: &'static str, code: c_int },
    /// The monitors have no quorum, or no manager answers. The command may still be carried out.
    #[error("the command has timed out")]
    TimedOut,
    /// In Ceph's own words.
    #[error("{0}")]
    Refused(String),
}

impl From<RadosError> for CephError {
    fn from(error: RadosError) -> Self {
        let detail = error.to_string();
        match error {
            RadosError::Failed { .. } | RadosError::TimedOut => CephError::Unreachable { detail },
            RadosError::Library(_) | RadosError::Refused(_) => CephError::Refused { detail },
        }
    }
}

impl RadosError {
    /// Whether the key is wrong, or lacks a permission.
    pub fn is_denied(&self) -> bool {
        matches!(self, RadosError::Failed { code, .. } if [libc::EACCES, libc::EPERM].contains(&-code))
    }

    /// Whether a new connection may help.
    pub fn is_broken(&self) -> bool {
        matches!(self, RadosError::Failed { .. })
    }
}

pub(super) struct Rados {
    /// Never unloaded, because threads keep data and destructors of it.
    library: ManuallyDrop<Library>,
    handle: Handle,
}

// SAFETY: librados allows calls with one handle from several threads.
unsafe impl Send for Rados {}
// SAFETY: as above.
unsafe impl Sync for Rados {}

impl Rados {
    /// Blocks for some seconds if no monitor answers. `user`: "client.admin".
    pub fn connect(monitors: &[String], user: &str, key: &Secret) -> Result<Self, RadosError> {
        Self::connect_by(c"mon_host", &monitors.join(","), user, key)
    }

    /// The address of a new client that talks to this monitor only: "10.0.0.1:0/NONCE".
    pub fn address_seen_by(monitor: &str, user: &str, key: &Secret) -> Result<String, RadosError> {
        let rados = Self::connect_by(c"mon_host_override", monitor, user, key)?;
        // SAFETY: the type is that of rados_getaddrs.
        let get: Symbol<'_, Addresses> = unsafe { rados.library.get(b"rados_getaddrs\0")? };
        let mut answer = null_mut();
        // SAFETY: the handle is connected.
        succeeded("read the own address", unsafe { get(rados.handle, &mut answer) })?;
        // SAFETY: librados has allocated a text that ends in NUL.
        let length = unsafe { CStr::from_ptr(answer) }.count_bytes();
        Ok(String::from_utf8_lossy(&rados.take(answer, length)?).into_owned())
    }

    /// `option` is the setting that gets the monitors.
    fn connect_by(option: &CStr, monitors: &str, user: &str, key: &Secret) -> Result<Self, RadosError> {
        // SAFETY: loading librados runs only its own initialisation.
        let library = unsafe { Library::new("librados.so.2")? };
        let mut rados = Rados { library: ManuallyDrop::new(library), handle: null_mut() };
        let user = text(user);
        let code = {
            // SAFETY: the type is that of rados_create2 in librados.h.
            let create: Symbol<'_, Create> = unsafe { rados.library.get(b"rados_create2\0")? };
            // SAFETY: both texts end in NUL, and the handle is ours.
            unsafe { create(&mut rados.handle, c"ceph".as_ptr(), user.as_ptr(), 0) }
        };
        succeeded("prepare the connection", code)?;
        let (monitors, key) = (text(monitors), text(key.expose()));
        let own = [(option, monitors.as_c_str()), (c"key", key.as_c_str())];
        for (name, value) in own.into_iter().chain(LIMITS) {
            // SAFETY: the type is that of rados_conf_set.
            let set: Symbol<'_, Set> = unsafe { rados.library.get(b"rados_conf_set\0")? };
            // SAFETY: the handle was created above, and both texts end in NUL.
            succeeded("configure the connection", unsafe {
                set(rados.handle, name.as_ptr(), value.as_ptr())
            })?;
        }
        let code = {
            // SAFETY: the type is that of rados_connect.
            let connect: Symbol<'_, Connect> = unsafe { rados.library.get(b"rados_connect\0")? };
            // SAFETY: the handle is configured.
            unsafe { connect(rados.handle) }
        };
        succeeded("connect", code)?;
        Ok(rados)
    }

    /// Sends a command in Ceph's JSON. `input` is what `ceph -i` would read.
    ///
    /// The monitors pass on what is for a manager. `rados_mgr_command` must not be used: in Ceph 16, an answer that comes after
    /// its timeout crashes the process.
    pub fn command(&self, command: &str, input: &[u8]) -> Result<Vec<u8>, RadosError> {
        // SAFETY: the type is that of rados_mon_command.
        let send: Symbol<'_, Command> = unsafe { self.library.get(b"rados_mon_command\0")? };
        let command = text(command);
        let mut commands = [command.as_ptr()];
        let (mut answer, mut answer_length) = (null_mut(), 0);
        let (mut words, mut words_length) = (null_mut(), 0);
        let data = if input.is_empty() { null() } else { input.as_ptr().cast() };
        // SAFETY: all pointers are valid during the call. librados allocates both answers.
        let code = unsafe {
            send(
                self.handle,
                commands.as_mut_ptr(),
                1,
                data,
                input.len(),
                &mut answer,
                &mut answer_length,
                &mut words,
                &mut words_length,
            )
        };
        let (answer, words) = (self.take(answer, answer_length)?, self.take(words, words_length)?);
        if code >= 0 {
            return Ok(answer);
        }
        Err(failure(code, String::from_utf8_lossy(&words).trim()))
    }

    /// Copies a text that librados has allocated, and frees it.
    fn take(&self, from: *mut c_char, length: usize) -> Result<Vec<u8>, RadosError> {
        if from.is_null() {
            return Ok(Vec::new());
        }
        // SAFETY: the type is that of rados_buffer_free.
        let free: Symbol<'_, Free> = unsafe { self.library.get(b"rados_buffer_free\0")? };
        // SAFETY: librados has allocated this many bytes there.
        let copy = unsafe { std::slice::from_raw_parts(from.cast::<u8>(), length) }.to_vec();
        // SAFETY: it is freed once.
        unsafe { free(from) };
        Ok(copy)
    }
}

impl Drop for Rados {
    fn drop(&mut self) {
        if self.handle.is_null() {
            return;
        }
        // SAFETY: the type is that of rados_shutdown.
        if let Ok(shutdown) = unsafe { self.library.get::<Shutdown>(b"rados_shutdown\0") } {
            // SAFETY: nobody uses the handle any more.
            unsafe { shutdown(self.handle) };
        }
    }
}

/// librados has words for its own timeout too, but they are no answer of Ceph.
fn failure(code: c_int, words: &str) -> RadosError {
    match words {
        "" => RadosError::Failed { what: "send a command", code },
        _ if code == -libc::ETIMEDOUT => RadosError::TimedOut,
        _ => RadosError::Refused(words.to_owned()),
    }
}

fn succeeded(what: &'static str, code: c_int) -> Result<(), RadosError> {
    if code < 0 { Err(RadosError::Failed { what, code }) } else { Ok(()) }
}

fn text(text: &str) -> CString {
    CString::new(text.replace('\0', "")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients repeat a request that found Ceph unreachable, and give up at a refusal.
    #[test]
    fn a_timeout_is_no_refusal() {
        let error = |code: c_int, words| CephError::from(failure(-code, words));
        assert!(matches!(error(libc::ETIMEDOUT, "timed out"), CephError::Unreachable { .. }));
        assert_eq!(
            error(libc::EACCES, "access denied"),
            CephError::Refused { detail: "access denied".into() }
        );
    }
}
