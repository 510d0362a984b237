//! Removes what no program needs from the descriptor set.

use prost::Message as _;
use prost_reflect::prost_types::FileDescriptorSet;
use prost_reflect::{DynamicMessage, ReflectMessage as _, Value};

/// The descriptor set without the source positions that have no comment. Decoded, they would take megabytes in each program.
pub fn strip(encoded: &[u8]) -> Result<Vec<u8>, prost::DecodeError> {
    // A dynamic message keeps our own options, which `FileDescriptorSet` does not know.
    let mut set = DynamicMessage::decode(FileDescriptorSet::default().descriptor(), encoded)?;
    let has_comment = |location: &Value| {
        let mut fields = location.as_message().into_iter().flat_map(DynamicMessage::fields);
        fields.any(|(field, _)| field.name().ends_with("_comments"))
    };
    let files = set.get_field_by_name_mut("file").and_then(Value::as_list_mut).into_iter().flatten();
    let locations = files.filter_map(|file| {
        let info = file.as_message_mut()?.get_field_by_name_mut("source_code_info")?;
        info.as_message_mut()?.get_field_by_name_mut("location")?.as_list_mut()
    });
    locations.for_each(|locations| locations.retain(has_comment));
    Ok(set.encode_to_vec())
}
