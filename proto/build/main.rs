//! Generates every form of the API from the files below `proto/`: messages and gRPC (tonic), JSON (pbjson), the
//! traits of `src/call.rs`, and the descriptor set, from which roles are read. With the feature `rest`, also the
//! HTTP routes, the OpenAPI document and the forwarding services.

use std::path::PathBuf;

use prost_reflect::DescriptorPool;

mod calls;
#[cfg(feature = "rest")]
mod comments;
#[cfg(feature = "rest")]
mod forward;
#[cfg(feature = "rest")]
mod openapi;
mod positions;
#[cfg(feature = "rest")]
mod rest;

/// `pbjson_types` has this type too, but not its JSON form.
const FIELD_MASK: (&str, &str) = (".google.protobuf.FieldMask", "crate::field_mask::FieldMask");

/// The .proto files of a directory, sorted by name.
fn files(dir: &str) -> std::io::Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(format!("proto/{dir}"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".proto") {
            files.push(format!("{dir}/{name}"));
        }
    }
    files.sort();
    Ok(files)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    println!("cargo:rerun-if-changed=build");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);

    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).include_source_info(true);
    for file in files("pvc/v1")?.into_iter().chain(files("pvc/internal/v1")?) {
        compiler.open_file(file)?;
    }
    let encoded = compiler.encode_file_descriptor_set();
    std::fs::write(out.join("descriptors.bin"), positions::strip(&encoded)?)?;
    std::fs::write(out.join("calls.rs"), calls::render(&DescriptorPool::decode(encoded.as_slice())?))?;

    let mut names = tonic_prost_build::Config::new();
    names.enable_type_names();
    tonic_prost_build::configure()
        .compile_well_known_types(true)
        .extern_path(".google.protobuf", "::pbjson_types")
        .extern_path(FIELD_MASK.0, FIELD_MASK.1)
        .btree_map(".")
        // Raft's payloads and the data of volumes are shared buffers, so that they are not copied.
        .bytes(".pvc.internal.v1.RaftCall")
        .bytes(".pvc.internal.v1.RaftReply")
        .bytes(".pvc.internal.v1.SnapshotChunk")
        .bytes(".pvc.internal.v1.StreamedCall")
        .bytes(".pvc.internal.v1.StreamedReply")
        .bytes(".pvc.internal.v1.HostUploadRequest")
        .bytes(".pvc.internal.v1.DiskPiece")
        .bytes(".pvc.v1.UploadVolumeRequest")
        .bytes(".pvc.v1.VolumePiece")
        .compile_fds_with_config(compiler.file_descriptor_set(), names)?;
    pbjson_build::Builder::new()
        .register_descriptors(&encoded)?
        .extern_path(".google.protobuf", "::pbjson_types")
        .extern_path(FIELD_MASK.0, FIELD_MASK.1)
        .btree_map(["."])
        .emit_fields()
        .build(&[".pvc.v1"])?;
    #[cfg(feature = "rest")]
    rest::generate(&encoded, &out)?;
    Ok(())
}
