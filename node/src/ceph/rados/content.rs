//! Lists what a pool holds, through librados and librbd.

use std::ffi::{CStr, c_char, c_int};
use std::mem::ManuallyDrop;
use std::ptr::{null, null_mut};

use libloading::Library;
use pvc_coordinator::core::ceph::PoolContent;

use super::{Handle, Rados, RadosError, succeeded, text};

/// The listing of objects ends after this many.
const OBJECTS_MAX: usize = 11;
const ALL_NAMESPACES: &CStr = c"\x01";

type OpenPool = unsafe extern "C" fn(Handle, *const c_char, *mut Handle) -> c_int;
type SetNamespace = unsafe extern "C" fn(Handle, *const c_char);
type OpenList = unsafe extern "C" fn(Handle, *mut Handle) -> c_int;
type Next = unsafe extern "C" fn(Handle, *mut *const c_char, *mut *const c_char, *mut *const c_char) -> c_int;
type Close = unsafe extern "C" fn(Handle);
type ListImages = unsafe extern "C" fn(Handle, *mut c_char, *mut usize) -> c_int;

/// An open handle with the function that closes it.
struct Open(Handle, Close);

impl Drop for Open {
    fn drop(&mut self) {
        // SAFETY: the handle is closed once, and the library is never unloaded.
        unsafe { (self.1)(self.0) };
    }
}

impl Rados {
    pub fn pool_content(&self, pool: &str) -> Result<PoolContent, RadosError> {
        // SAFETY: the types are those in librados.h.
        let (open, close) = unsafe {
            (
                *self.library.get::<OpenPool>(b"rados_ioctx_create\0")?,
                *self.library.get::<Close>(b"rados_ioctx_destroy\0")?,
            )
        };
        let (name, mut handle) = (text(pool), null_mut());
        // SAFETY: the connection is open, and the name ends in NUL.
        succeeded("open the pool", unsafe { open(self.handle, name.as_ptr(), &mut handle) })?;
        let pool = Open(handle, close);
        let images = images(&pool)?;
        Ok(PoolContent { images, objects: self.objects(&pool)? })
    }

    fn objects(&self, pool: &Open) -> Result<Vec<String>, RadosError> {
        // SAFETY: the types are those in librados.h.
        let (set_namespace, open, next, close) = unsafe {
            (
                *self.library.get::<SetNamespace>(b"rados_ioctx_set_namespace\0")?,
                *self.library.get::<OpenList>(b"rados_nobjects_list_open\0")?,
                *self.library.get::<Next>(b"rados_nobjects_list_next\0")?,
                *self.library.get::<Close>(b"rados_nobjects_list_close\0")?,
            )
        };
        let mut handle = null_mut();
        // SAFETY: the pool is open, and outlives the listing.
        succeeded("list the objects", unsafe {
            set_namespace(pool.0, ALL_NAMESPACES.as_ptr());
            open(pool.0, &mut handle)
        })?;
        let (list, mut objects) = (Open(handle, close), Vec::new());
        while objects.len() < OBJECTS_MAX {
            let mut name = null();
            // SAFETY: the listing is open. The last two results are optional.
            let code = unsafe { next(list.0, &mut name, null_mut(), null_mut()) };
            if code == -libc::ENOENT {
                break;
            }
            succeeded("list the objects", code)?;
            // SAFETY: the name ends in NUL, and is valid until the next call.
            let name = unsafe { CStr::from_ptr(name) }.to_string_lossy();
            objects.extend(PoolContent::is_data(&name).then(|| name.into_owned()));
        }
        Ok(objects)
    }
}

fn images(pool: &Open) -> Result<Vec<String>, RadosError> {
    // SAFETY: loading librbd runs only its own initialisation. Like librados, it is never unloaded.
    let library = ManuallyDrop::new(unsafe { Library::new("librbd.so.1")? });
    // SAFETY: the type is that of rbd_list.
    let list = unsafe { *library.get::<ListImages>(b"rbd_list\0")? };
    let mut size = 16;
    loop {
        let mut names = vec![0_u8; size];
        // SAFETY: the buffer has `size` bytes. If that is too few, `size` is set to what is needed.
        let code = unsafe { list(pool.0, names.as_mut_ptr().cast(), &mut size) };
        if code != -libc::ERANGE {
            succeeded("list the images", code)?;
            let names = names.split(|byte| *byte == 0).filter(|name| !name.is_empty());
            return Ok(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect());
        }
    }
}
