//! Restore tests.

use pvc_model::Rejection;
use pvc_model::backup::{RestoreTest, TestCriteria, Verdict};

use super::refuse::{FieldPath, WireEnum, wire_enum, wire_name, wire_time};
use crate::v1;

wire_enum!(v1::TestVerdict, Verdict, { Passed, Started, Failed });

const TEXT_BYTES_MAX: usize = 256;
const COMMAND_BYTES_MAX: usize = 4096;

impl From<&TestCriteria> for v1::TestCriteria {
    fn from(criteria: &TestCriteria) -> Self {
        let TestCriteria { text, command, timeout_seconds } = criteria.clone();
        v1::TestCriteria { text, command, timeout_seconds }
    }
}

pub fn test_criteria(at: &FieldPath<'_>, wire: Option<&v1::TestCriteria>) -> Result<TestCriteria, Rejection> {
    let v1::TestCriteria { text, command, timeout_seconds } = wire.cloned().unwrap_or_default();
    at.field("text").at_most(text.len(), TEXT_BYTES_MAX, "bytes")?;
    at.field("command").at_most(
        command.iter().map(|word| word.len() + 1).sum(),
        COMMAND_BYTES_MAX,
        "bytes",
    )?;
    if text.contains(char::is_control) {
        return Err(at.field("text").refuse("bad-text", "must be one line, without control characters"));
    }
    if command.iter().any(|word| word.contains('\0')) || command.first().is_some_and(String::is_empty) {
        return Err(at.field("command").refuse("bad-text", "must be a program and its arguments"));
    }
    if timeout_seconds > 0 {
        at.field("timeout_seconds").within(timeout_seconds, 10..=3600)?;
    }
    Ok(TestCriteria { text, command, timeout_seconds })
}

pub fn test_verdict(at: &FieldPath<'_>, wire: i32) -> Result<Verdict, Rejection> {
    Verdict::from_wire(wire, &at.field("verdict"))
}

impl From<&RestoreTest> for v1::RestoreTest {
    fn from(test: &RestoreTest) -> Self {
        v1::RestoreTest {
            repository: test.repository.to_string(),
            backup_id: test.backup.clone(),
            time: Some(wire_time(test.time)),
            verdict: v1::TestVerdict::from(test.verdict).into(),
            message: test.message.clone(),
            screenshot_node: wire_name(test.screenshot_node.as_ref()),
        }
    }
}

pub(super) fn restore_test(at: &FieldPath<'_>, wire: &v1::RestoreTest) -> Result<RestoreTest, Rejection> {
    Ok(RestoreTest {
        repository: at.field("repository").name(&wire.repository)?,
        backup: wire.backup_id.clone(),
        time: at.field("time").time(wire.time.as_ref())?,
        verdict: test_verdict(at, wire.verdict)?,
        message: wire.message.clone(),
        screenshot_node: at.field("screenshot_node").optional_name(&wire.screenshot_node)?,
    })
}
