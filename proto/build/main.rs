//! Generates every form of the API from the files below `proto/`: messages (prost), gRPC services, JSON (pbjson), the
//! traits of `src/call.rs`, the OpenAPI document, and the descriptor set, from which roles and HTTP routes are read.

use std::path::PathBuf;

use prost_reflect::DescriptorPool;

mod calls;
mod comments;
mod openapi;
mod positions;
mod rest;
mod services;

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

    prost_build::Config::new()
        .enable_type_names()
        .service_generator(Box::<services::Services>::default())
        .compile_well_known_types()
        .extern_path(".google.protobuf", "::pbjson_types")
        .extern_path(FIELD_MASK.0, FIELD_MASK.1)
        .btree_map(["."])
        // Raft's payloads and the data of volumes are shared buffers, so that they are not copied.
        .bytes([
            ".pvc.internal.v1.RaftCall",
            ".pvc.internal.v1.RaftReply",
            ".pvc.internal.v1.SnapshotChunk",
            ".pvc.internal.v1.StreamedCall",
            ".pvc.internal.v1.StreamedReply",
            ".pvc.internal.v1.HostUploadRequest",
            ".pvc.internal.v1.DiskPiece",
            ".pvc.v1.BlockHashes",
            ".pvc.v1.FileExtent",
            ".pvc.v1.UploadVolumeRequest",
            ".pvc.v1.VolumePiece",
        ])
        .compile_fds(compiler.file_descriptor_set())?;
    pbjson_build::Builder::new()
        .register_descriptors(&encoded)?
        .extern_path(".google.protobuf", "::pbjson_types")
        .extern_path(FIELD_MASK.0, FIELD_MASK.1)
        .btree_map(["."])
        .emit_fields()
        .build(&[".pvc.v1"])?;
    rest::generate(&encoded, &out)?;
    Ok(())
}
