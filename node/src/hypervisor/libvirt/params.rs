//! The typed parameters of a libvirt call, in libvirt's memory.

use std::ffi::{CStr, CString};

use virt::error::Error;
use virt::sys;

pub(super) struct Params {
    pub list: sys::virTypedParameterPtr,
    pub count: i32,
    room: i32,
}

impl Params {
    pub fn new() -> Self {
        Params { list: std::ptr::null_mut(), count: 0, room: 0 }
    }

    pub fn text(&mut self, name: &CStr, value: &str) -> Result<(), Error> {
        // XML and addresses contain no NUL. If one does, it is cut off there, and libvirt refuses it.
        let value = CString::new(value.split('\0').next().unwrap_or("")).unwrap_or_default();
        // SAFETY: list, count and room belong together; libvirt copies the value.
        let added = unsafe {
            sys::virTypedParamsAddString(
                &mut self.list,
                &mut self.count,
                &mut self.room,
                name.as_ptr(),
                value.as_ptr(),
            )
        };
        if added < 0 { Err(Error::last_error()) } else { Ok(()) }
    }

    pub fn integer(&mut self, name: &CStr, value: i32) -> Result<(), Error> {
        // SAFETY: list, count and room belong together.
        let added = unsafe {
            sys::virTypedParamsAddInt(&mut self.list, &mut self.count, &mut self.room, name.as_ptr(), value)
        };
        if added < 0 { Err(Error::last_error()) } else { Ok(()) }
    }

    pub fn number(&mut self, name: &CStr, value: u64) -> Result<(), Error> {
        // SAFETY: list, count and room belong together.
        let added = unsafe {
            sys::virTypedParamsAddULLong(
                &mut self.list,
                &mut self.count,
                &mut self.room,
                name.as_ptr(),
                value,
            )
        };
        if added < 0 { Err(Error::last_error()) } else { Ok(()) }
    }
}

impl Drop for Params {
    fn drop(&mut self) {
        // SAFETY: libvirt's memory, freed once; an empty list is fine.
        unsafe { sys::virTypedParamsFree(self.list, self.count) };
    }
}
