//! Reads a libvirt domain XML that a user provides when defining a VM, before any host gets it. It has no I/O
//! and does not use libvirt, because both the coordinator, which defines VMs, and the node, which completes
//! the document at each start, need the same results.
//!
//! [`check_raw_xml`] checks the syntax. [`take`] checks the content: what belongs to the cluster moves into
//! the spec, and what belongs to a host needs the role admin. A host's libvirt is asked about the rest.

mod copy;
mod files;
mod isolate;
mod live;
mod numa;
mod operator;
mod own;
mod printed;
#[cfg(test)]
mod tests;
pub mod tree;

use pvc_model::{Rejection, Uid};
use quick_xml::events::{BytesStart, Event};
use quick_xml::reader::Reader;

pub use self::copy::adapt_copy;
pub use self::files::{Place, XmlContext};
pub use self::isolate::{drop_foreign_disks, isolate};
pub use self::numa::{check_numa, size_bytes};
pub use self::operator::boot_needs_admin;
pub use self::printed::print;
use crate::convert::FieldPath;
use crate::v1;

/// Namespace of PVC's element in a domain's metadata.
pub const METADATA_NAMESPACE: &str = "urn:parallelvirtualcluster:vm:1";
/// Longest document, bytes.
pub const RAW_XML_BYTES_MAX: usize = 64 * 1024;
/// Deepest nesting of elements.
pub const RAW_XML_DEPTH_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RawXmlError {
    #[error("the domain XML has {bytes} bytes; at most {RAW_XML_BYTES_MAX} are taken")]
    TooLong { bytes: usize },
    #[error("the domain XML is not well-formed at line {line}, column {column}: {detail}")]
    Malformed { line: usize, column: usize, detail: String },
    #[error("line {line}, column {column}: a document type declaration (<!DOCTYPE>) is not taken")]
    DocumentType { line: usize, column: usize },
    #[error(
        "line {line}, column {column}: the entity &{entity}; is not known; only &lt; &gt; &amp; &quot; &apos; \
         and character references are taken"
    )]
    Entity { line: usize, column: usize, entity: String },
    #[error("line {line}, column {column}: elements are nested more than {RAW_XML_DEPTH_MAX} deep")]
    TooDeep { line: usize, column: usize },
    #[error("the document's root is <{found}>; a libvirt domain begins with <domain type='…'>")]
    WrongRoot { found: String },
    #[error("the document is empty; a libvirt domain begins with <domain type='…'>")]
    NoRoot,
    #[error("line {line}, column {column}: something follows the end of <domain>")]
    AfterRoot { line: usize, column: usize },
    #[error("<domain> lacks its attribute type (kvm or qemu)")]
    NoDomainType,
    #[error("<domain> has no <{element}>; a guest can't be started without it")]
    Missing { element: &'static str },
    #[error("line {line}, column {column}: a second <{element}> in <domain>")]
    Twice { line: usize, column: usize, element: String },
}

/// What a document contains apart from its spec.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// The UUID that the guest had before.
    pub uid: Option<Uid>,
    /// Parts that need the role admin. Empty: an operator may define the VM.
    pub needs_admin: Vec<String>,
}

/// Reads a requested document into the spec. Disks that are volumes and NICs on the cluster's networks become
/// part of the spec. Details of the host where the guest ran before are removed. `at` is the path of the
/// spec.
pub fn take(at: &FieldPath<'_>, spec: &mut v1::VmSpec, context: &XmlContext<'_>) -> Result<Taken, Rejection> {
    let at = at.field("raw_xml");
    let malformed = |error: &dyn std::fmt::Display| at.refuse("domain-xml", error);
    check_raw_xml(&spec.raw_xml).map_err(|error| malformed(&error))?;
    let mut domain = tree::parse(&spec.raw_xml).map_err(|error| malformed(&error))?;
    let text = |domain: &tree::Element| tree::text_of(domain).map_err(|error| malformed(&error));
    let (given, asked) = (text(&domain)?, spec.clone());

    let uid =
        domain.find("uuid").map(|uuid| (uuid.line(), uuid.own_text())).filter(|(_, text)| !text.is_empty());
    let uid = uid
        .map(|(line, uid)| uid.parse().map_err(|e| malformed(&format!("line {line}: <uuid>: {e}"))))
        .transpose()?;
    let printed = printed::take(&at, &mut domain)?;
    live::forget(&mut domain);
    if let Some(devices) = domain.elements_mut().find(|e| e.name() == "devices") {
        if printed.is_some() {
            own::drop_seed(devices);
        }
        own::disks(&at, devices, spec, context)?;
        own::nics(&at, devices, spec)?;
    }
    own::refuse_pool_files(&at, &domain, context)?;
    if printed.is_some_and(|printed| printed.complete(&asked, spec, context)) {
        return Ok(Taken { uid, needs_admin: Vec::new() });
    }
    let machine = domain.find("os").and_then(|os| os.find("type")?.attribute("machine"));
    if spec.machine.is_empty() && machine.is_some_and(|machine| machine.contains("q35")) {
        spec.machine = "q35".to_owned();
    }
    let read = text(&domain)?;
    if read != given {
        check_raw_xml(&read).map_err(|error| malformed(&error))?;
        spec.raw_xml = read;
    }
    Ok(Taken { uid, needs_admin: operator::needs_admin(&domain, context) })
}

/// Elements that may occur only once in a domain, and that PVC reads or replaces.
const SINGLE: [&str; 12] = [
    "name",
    "uuid",
    "metadata",
    "memory",
    "currentMemory",
    "vcpu",
    "os",
    "cpu",
    "devices",
    "on_poweroff",
    "on_reboot",
    "on_crash",
];

/// Checks whether PVC can store and complete this domain XML.
pub fn check_raw_xml(text: &str) -> Result<(), RawXmlError> {
    if text.len() > RAW_XML_BYTES_MAX {
        return Err(RawXmlError::TooLong { bytes: text.len() });
    }
    if let Some(at) = text.find('\0') {
        let (line, column) = line_column(text, at);
        return Err(RawXmlError::Malformed { line, column, detail: "it has a NUL character".to_owned() });
    }
    let mut reader = Reader::from_str(text);
    reader.config_mut().enable_all_checks(true);
    let mut check = Check { text, depth: 0, seen: Vec::new(), root_ended: false, root_begun: false };
    loop {
        let at = reader.buffer_position() as usize;
        let event = reader.read_event().map_err(|e| {
            let (line, column) = line_column(text, reader.error_position() as usize);
            RawXmlError::Malformed { line, column, detail: tree::ParseError::from(e).to_string() }
        })?;
        match event {
            Event::Start(start) => check.open(&start, at)?,
            Event::Empty(start) => {
                check.open(&start, at)?;
                check.close();
            }
            Event::End(_) => check.close(),
            Event::Text(content) => {
                let content = content.into_inner();
                let blank = content.trim().is_empty();
                check.content(at + content.len() - content.trim_start().len(), blank)?;
            }
            Event::CData(_) => check.content(at, false)?,
            Event::GeneralRef(reference) => {
                check.content(at, false)?;
                let known = reference.resolve_char_ref().is_ok_and(|c| c.is_some())
                    || ["lt", "gt", "amp", "quot", "apos"].contains(&&*reference.xml10_content());
                if !known {
                    let (line, column) = line_column(text, at);
                    let entity = reference.xml10_content().chars().take(40).collect();
                    return Err(RawXmlError::Entity { line, column, entity });
                }
            }
            Event::DocType(_) => {
                let (line, column) = line_column(text, at);
                return Err(RawXmlError::DocumentType { line, column });
            }
            Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
            Event::Eof => break,
        }
    }
    check.end()
}

struct Check<'a> {
    text: &'a str,
    depth: usize,
    /// Names of the root's children so far.
    seen: Vec<String>,
    root_begun: bool,
    root_ended: bool,
}

impl Check<'_> {
    fn open(&mut self, start: &BytesStart<'_>, at: usize) -> Result<(), RawXmlError> {
        let (line, column) = line_column(self.text, at);
        let name = start.name().as_ref().to_owned();
        let mut has_type = false;
        for attribute in start.attributes() {
            let malformed = |detail: String| RawXmlError::Malformed { line, column, detail };
            let attribute = attribute.map_err(|e| malformed(e.to_string()))?;
            attribute
                .normalized_value(quick_xml::XmlVersion::Explicit1_0)
                .map_err(|e| malformed(tree::ParseError::from(e).to_string()))?;
            has_type |= attribute.key.as_ref() == "type";
        }
        if self.root_ended {
            return Err(RawXmlError::AfterRoot { line, column });
        }
        if self.depth == RAW_XML_DEPTH_MAX {
            return Err(RawXmlError::TooDeep { line, column });
        }
        match self.depth {
            0 if name != "domain" => {
                return Err(RawXmlError::WrongRoot { found: name.chars().take(40).collect() });
            }
            0 if !has_type => return Err(RawXmlError::NoDomainType),
            0 => self.root_begun = true,
            1 => {
                if SINGLE.contains(&name.as_str()) && self.seen.contains(&name) {
                    return Err(RawXmlError::Twice { line, column, element: name });
                }
                self.seen.push(name);
            }
            2.. => {}
        }
        self.depth += 1;
        Ok(())
    }

    fn close(&mut self) {
        // The reader has checked that every end tag has its start tag.
        self.depth -= 1;
        self.root_ended = self.depth == 0;
    }

    fn content(&self, at: usize, blank: bool) -> Result<(), RawXmlError> {
        if blank || self.depth > 0 {
            return Ok(());
        }
        let (line, column) = line_column(self.text, at);
        if self.root_ended {
            return Err(RawXmlError::AfterRoot { line, column });
        }
        let detail = "text stands where <domain> must begin".to_owned();
        Err(RawXmlError::Malformed { line, column, detail })
    }

    fn end(self) -> Result<(), RawXmlError> {
        if !self.root_begun {
            return Err(RawXmlError::NoRoot);
        }
        if !self.root_ended {
            let (line, column) = line_column(self.text, self.text.len());
            let detail = "the document ends before </domain>".to_owned();
            return Err(RawXmlError::Malformed { line, column, detail });
        }
        for element in ["os", "devices"] {
            if !self.seen.iter().any(|s| s == element) {
                return Err(RawXmlError::Missing { element });
            }
        }
        Ok(())
    }
}

/// The parser's message, without its name for the kind of error.
/// Converts a byte offset to line and column. Both start at 1; columns count characters.
fn line_column(text: &str, offset: usize) -> (usize, usize) {
    let mut offset = offset.min(text.len());
    while !text.is_char_boundary(offset) {
        offset -= 1;
    }
    let before = &text[..offset];
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or("").chars().count() + 1;
    (line, column)
}
