//! Stores the spec of a VM in its dump. A domain XML can't express a VM's tags, home node or restart policy,
//! and the XML of a running guest has more details than the spec. With the spec in it, an unchanged dump
//! defines the same VM again. If the user has changed the dump, it counts as the user's own document, and the
//! spec adds what the document can't express.

use std::collections::BTreeSet;

use pvc_model::Rejection;

use super::files::XmlContext;
use super::tree::{self, Element, Node};
use crate::call::Reflected as _;
use crate::convert::FieldPath;
use crate::v1;

/// PVC's element in the metadata of a domain, and the element with the spec in it.
const OURS: &str = "pvc:vm";
const SPEC: &str = "pvc:spec";
const SUM: &str = "sum";

pub(super) struct Printed {
    spec: v1::VmSpec,
    /// The document has not been changed since it was printed.
    untouched: bool,
}

/// Returns the document with the spec in it. A document that PVC did not create is returned unchanged.
pub fn print(document: &str, spec: &v1::VmSpec) -> String {
    let with_spec = || {
        let mut domain = tree::parse(document).ok()?;
        let mut bare = domain.clone();
        forget(&mut bare);
        // If the dump was made from the user's own XML, that XML is not stored a second time.
        let raw = !spec.raw_xml.is_empty();
        let spec = serde_json::to_string(&v1::VmSpec { raw_xml: String::new(), ..spec.clone() }).ok()?;
        let mut element = Element::new(SPEC).text(&spec);
        if !raw {
            element.set(SUM, sum(&bare));
        }
        let ours = domain
            .elements_mut()
            .find(|e| e.name() == "metadata")?
            .elements_mut()
            .find(|e| e.name() == OURS)?;
        ours.replace(element);
        tree::text_of(&domain).ok()
    };
    with_spec().unwrap_or_else(|| document.to_owned())
}

/// Removes PVC's element from a document and returns its content.
pub(super) fn take(at: &FieldPath<'_>, domain: &mut Element) -> Result<Option<Printed>, Rejection> {
    let ours = domain.find("metadata").and_then(|metadata| metadata.find(OURS));
    let found = ours
        .and_then(|ours| ours.find(SPEC))
        .map(|spec| (spec.own_text(), spec.attribute(SUM).map(str::to_owned)));
    forget(domain);
    let Some((text, printed_sum)) = found else { return Ok(None) };
    let spec = serde_json::from_str(&text).map_err(|error| {
        let detail = format!("the <{SPEC}> in its metadata can't be read: {error}");
        at.refuse("spec-must-fit", detail).help(format!("take <{OURS}> out of the document"))
    })?;
    Ok(Some(Printed { spec, untouched: printed_sum.is_some_and(|printed| printed == sum(domain)) }))
}

impl Printed {
    /// Fills the fields of `spec` that are not set. `asked` is the spec before the document was read into it.
    /// Returns true if the result is the printed spec, which needs no document.
    pub fn complete(self, asked: &v1::VmSpec, spec: &mut v1::VmSpec, context: &XmlContext<'_>) -> bool {
        let Printed { spec: mut printed, untouched } = self;
        let says_no_hardware = asked.disks.is_empty()
            && asked.nics.is_empty()
            && asked.boot.is_none()
            && asked.cpu_model.is_empty()
            && asked.machine.is_empty();
        // The printed spec is used only if its volumes have the same names as the present ones.
        let names =
            |spec: &v1::VmSpec| spec.disks.iter().map(|disk| disk.volume.clone()).collect::<BTreeSet<_>>();
        let whole = untouched && says_no_hardware && names(spec) == names(&printed);
        // The document is checked elsewhere. Nothing in its metadata may replace it.
        printed.raw_xml.clear();
        if whole {
            (spec.raw_xml, spec.disks, spec.nics) = Default::default();
            // The volumes that were created with the VM exist. They must not be created again as blank ones.
            printed.disks.iter_mut().for_each(|disk| disk.create_bytes = 0);
        } else {
            for nic in &mut spec.nics {
                if let Some(said) = printed.nics.iter().find(|said| said.mac == nic.mac) {
                    (nic.trusted, nic.addresses) = (said.trusted, said.addresses.clone());
                    if nic.name.is_empty() {
                        nic.name.clone_from(&said.name);
                    }
                }
            }
            // The changed document describes the hardware.
            (printed.disks, printed.nics, printed.boot) = Default::default();
            (printed.cpu_model, printed.machine) = Default::default();
            (printed.firmware, printed.tpm, printed.os, printed.boot_order) = Default::default();
            (printed.max_vcpus, printed.max_memory_mib, printed.sockets, printed.threads) =
                Default::default();
            (printed.io_thread, printed.watchdog, printed.smbios, printed.pci_addresses) = Default::default();
        }
        // Another cluster may not have these nodes.
        if !printed.node_limit.iter().all(|node| (context.is_node)(node)) {
            printed.node_limit.clear();
        }
        if !(context.is_node)(&printed.home) {
            printed.home.clear();
        }
        let mut filled = spec.reflected();
        for (field, value) in printed.reflected().fields() {
            if !filled.has_field(&field) {
                filled.set_field(&field, value.clone());
            }
        }
        if let Ok(filled) = filled.transcode_to() {
            *spec = filled;
        }
        whole
    }
}

fn forget(domain: &mut Element) {
    if let Some(metadata) = domain.elements_mut().find(|e| e.name() == "metadata") {
        metadata.drop_elements(|e| e.name() == OURS);
    }
}

/// FNV-1a hash of the document's content, without white space between elements. It detects changes by
/// accident or by hand. It need not resist forgery, because nobody would gain anything by it.
fn sum(element: &Element) -> String {
    fn add(sum: &mut u64, text: &str) {
        for byte in text.bytes().chain([0]) {
            *sum = (*sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    fn add_element(sum: &mut u64, element: &Element) {
        add(sum, element.name());
        element.attributes().for_each(|(key, value)| {
            add(sum, key);
            add(sum, value);
        });
        add(sum, &element.own_text());
        for child in &element.children {
            if let Node::Element(child) = child {
                add_element(sum, child);
            }
        }
        add(sum, "/");
    }
    let mut sum = 0xcbf2_9ce4_8422_2325;
    add_element(&mut sum, element);
    format!("{sum:016x}")
}
