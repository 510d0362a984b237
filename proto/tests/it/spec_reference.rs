//! docs/vm-spec.md is generated from the comments in the .proto files.

use std::fmt::Write as _;

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use pvc_proto::spec_file::schema;

const INTRODUCTION: &str = "# The spec of a VM

These are the fields of a YAML or JSON file for `pvc vm define -f`, and of `pvc vm modify --field`. In files, sizes may have units, as in
`memory: 2G`. In the API, `memory` is `memory_mib`, a disk's `size` is `create_bytes`, and choices have their full names, such as `DISK_BUS_SCSI`.
This page is generated from `vm.proto`.
";

fn comment(field: &FieldDescriptor) -> String {
    let file = field.parent_file();
    let locations = &file.file_descriptor_proto().source_code_info.as_ref().unwrap().location;
    let text = locations.iter().find(|location| location.path == field.path()).unwrap().leading_comments();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn kind(field: &FieldDescriptor) -> String {
    let one = match field.kind() {
        _ if field.is_map() => "map of texts".to_owned(),
        Kind::Message(message) => format!("[{}](#{})", message.name(), message.name().to_lowercase()),
        Kind::Enum(choices) => {
            let names = choices
                .values()
                .skip(1)
                .map(|choice| format!("`{}`", schema::short(&choices, choice.name())));
            names.collect::<Vec<_>>().join(", ")
        }
        Kind::Bool => "true, false".to_owned(),
        Kind::String => "text".to_owned(),
        _ => "number".to_owned(),
    };
    if field.is_list() { format!("list of {one}") } else { one }
}

fn describe(message: &MessageDescriptor, page: &mut String) {
    let heading = format!("\n## {}\n", message.name());
    if page.contains(&heading) {
        return;
    }
    writeln!(page, "{heading}\n| field | type | meaning |\n| --- | --- | --- |").unwrap();
    for (field, name) in message.fields().zip(schema::names(message)) {
        writeln!(page, "| `{name}` | {} | {} |", kind(&field), comment(&field)).unwrap();
    }
    for field in message.fields().filter(|field| !field.is_map()) {
        field.kind().as_message().into_iter().for_each(|inner| describe(inner, page));
    }
}

#[test]
fn the_manual_has_every_field() {
    let mut page = INTRODUCTION.to_owned();
    describe(&pvc_proto::descriptors().get_message_by_name("pvc.v1.VmSpec").unwrap(), &mut page);
    assert_eq!(page.lines().find(|line| line.ends_with("|  |")), None, "this field needs a comment");
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/vm-spec.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == page,
        "run: UPDATE_DOCS=1 cargo nextest run -p pvc-proto spec_reference"
    );
}
