//! No archive makes the reader panic, or gives data outside a disk.
#![no_main]

use pvc_import_fuzz::archive::vma::Archive;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let Ok(archive) = Archive::open(bytes) else { return };
    let _ = archive.extract(|device, offset, data| {
        assert!(data.is_empty() || offset + data.len() as u64 <= device.size_bytes);
        Ok(())
    });
});
