//! A guest's screen, keyboard and mouse. The guest's VNC server listens nowhere: libvirt hands out connections to it.

use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use virt::domain::Domain;
use virt::error::Error;
use virt::stream::Stream;
use virt::sys;

use super::connection::Connection;
use super::threads::CallError;
use crate::hypervisor::HypervisorError;

/// It must fit into one answer of the API.
const PICTURE_BYTES_MAX: usize = 3 << 20;

/// Who may see the screen is checked by PVC, so the server need not ask for a password.
pub(super) fn open(domain: &Domain) -> Result<UnixStream, Error> {
    let fd = domain.open_graphics_fd(0, sys::VIR_DOMAIN_OPEN_GRAPHICS_SKIPAUTH)?;
    let fd = RawFd::try_from(fd).expect("libvirt returns a C int");
    // SAFETY: libvirt has just opened it, and leaves it to the caller.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) }.into())
}

pub(super) fn picture(connection: &Connection, domain: &Domain) -> Result<Vec<u8>, CallError> {
    let stream = Stream::new(connection, 0)?;
    let (format, mut picture, mut piece) = (domain.screenshot(&stream, 0, 0)?, Vec::new(), vec![0; 1 << 16]);
    while format == "image/png" && picture.len() <= PICTURE_BYTES_MAX {
        match stream.recv(&mut piece)? {
            0 => return Ok(stream.finish().map(|()| picture)?),
            length => picture.extend(&piece[..length]),
        }
    }
    stream.abort()?;
    let detail = format!("it is no PNG of at most {PICTURE_BYTES_MAX} bytes, but {format}");
    Err(CallError::Said(HypervisorError::Refused { request: "take a screenshot", detail }))
}
