//! Reads from a libvirt domain XML what the CLI needs: its vCPUs, memory and UUID. The rest is passed on unchanged, and
//! the cluster checks it.

use pvc_proto::domain_xml::tree::{self, Element};
use pvc_proto::domain_xml::{RawXmlError, check_raw_xml, size_bytes};

/// Why a text is not a domain XML.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum XmlError {
    #[error(transparent)]
    NotDomain(#[from] RawXmlError),
    #[error("it can't be read: {0}")]
    Unreadable(String),
    #[error("line {line}: <{element}> holds \"{text}\", which is not {wanted}")]
    BadFigure { line: usize, element: &'static str, text: String, wanted: &'static str },
}

/// The values found in a domain XML. Missing values are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Domain {
    pub vcpus: Option<u32>,
    pub memory_mib: Option<u64>,
    pub uuid: String,
}

/// Parses the whole text, so that malformed XML is refused here.
pub fn read(text: &str) -> Result<Domain, XmlError> {
    check_raw_xml(text)?;
    let root = tree::parse(text).map_err(|error| XmlError::Unreadable(error.to_string()))?;
    let said = |name| root.find(name).map(|e| (e, e.own_text())).filter(|(_, text)| !text.is_empty());
    let vcpus = said("vcpu").map(|(element, text)| {
        let wanted = "a number of vCPUs";
        text.parse().map_err(|_| XmlError::BadFigure { line: element.line(), element: "vcpu", text, wanted })
    });
    Ok(Domain {
        vcpus: vcpus.transpose()?,
        memory_mib: said("memory").map(|(element, text)| memory_mib(element, &text)).transpose()?,
        uuid: said("uuid").map(|(_, text)| text.to_ascii_lowercase()).unwrap_or_default(),
    })
}

fn memory_mib(element: &Element, text: &str) -> Result<u64, XmlError> {
    let unit = element.attribute("unit").unwrap_or_default();
    let bad = || {
        let text = format!("{text} {unit}").trim_end().to_owned();
        let wanted = "a size in libvirt's units, as in <memory unit='GiB'>2</memory>";
        XmlError::BadFigure { line: element.line(), element: "memory", text, wanted }
    };
    let bytes = size_bytes(text, element).ok_or_else(bad)?;
    Ok(bytes.div_ceil(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(inside: &str) -> String {
        format!(
            "<domain type='kvm'>\n{inside}<os/><devices><memory model='dimm'>x</memory></devices></domain>\n"
        )
    }

    #[test]
    fn reads_what_the_guest_is() {
        let text = domain(
            "<uuid>A64B5202-51f3-49a2-a721-000000000001</uuid><memory unit='GiB'>2</memory><vcpu placement='static'>4</vcpu>",
        );
        let uuid = "a64b5202-51f3-49a2-a721-000000000001".to_owned();
        assert_eq!(read(&text), Ok(Domain { vcpus: Some(4), memory_mib: Some(2048), uuid }));
        let text = domain("<memory>524288</memory>");
        assert_eq!(read(&text), Ok(Domain { memory_mib: Some(512), ..Domain::default() }));
    }

    #[test]
    fn garbage_is_refused_with_its_place() {
        for (text, error) in [
            (
                "<network/>".to_owned(),
                "the document's root is <network>; a libvirt domain begins with <domain type='…'>",
            ),
            (
                domain("<memory unit='stone'>2</memory>"),
                "line 2: <memory> holds \"2 stone\", which is not a size in libvirt's units, as in <memory unit='GiB'>2</memory>",
            ),
            (domain("<vcpu>two</vcpu>"), "line 2: <vcpu> holds \"two\", which is not a number of vCPUs"),
            (
                domain("<memory>1</memory><memory>2</memory>"),
                "line 2, column 19: a second <memory> in <domain>",
            ),
        ] {
            assert_eq!(read(&text).expect_err("it is refused").to_string(), error);
        }
        let ampersand = domain("<description>R&D server</description>");
        let error = read(&ampersand).expect_err("it is refused").to_string();
        assert!(error.contains("line 2"), "{error}");
    }
}
