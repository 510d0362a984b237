//! Packs the relocations of `pvcd`, which would take more than a megabyte of its locked memory. glibc reads them since 2.36
//! (Debian 12). A linker that lacks the option ignores it.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
}
