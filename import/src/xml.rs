//! Reads XML of strangers, whatever prefixes its namespaces have.

use pvc_model::Rejection;
use pvc_proto::domain_xml::tree;
pub use pvc_proto::domain_xml::tree::Element;
use quick_xml::events::Event;

use crate::unreadable;

const DEPTH_MAX: usize = 64;
const ELEMENTS_MAX: usize = 50_000;

pub fn parse(text: &str) -> Result<Element, Rejection> {
    let wrong = |error: tree::ParseError| unreadable(format!("it is no XML: {error}"));
    let (mut reader, mut depth, mut elements) = (quick_xml::Reader::from_str(text), 0_usize, 0);
    loop {
        match reader.read_event().map_err(|error| wrong(error.into()))? {
            Event::Start(_) => (depth, elements) = (depth + 1, elements + 1),
            Event::Empty(_) => elements += 1,
            Event::End(_) => depth = depth.saturating_sub(1),
            Event::Eof if elements == 0 => return Err(unreadable("it is no XML")),
            Event::Eof if depth > 0 => {
                return Err(unreadable("it is not complete: its XML ends within an element"));
            }
            Event::Eof => return tree::parse(text).map_err(wrong),
            _ => {}
        }
        if depth > DEPTH_MAX || elements > ELEMENTS_MAX {
            return Err(unreadable(format!(
                "its XML has more than {ELEMENTS_MAX} elements, or more than {DEPTH_MAX} levels"
            )));
        }
    }
}

/// Without its prefix.
pub fn local(qualified: &str) -> &str {
    qualified.rsplit(':').next().unwrap_or_default()
}

/// Its name. Before OVF 1.0, a type took the place of some names.
pub fn kind(element: &Element) -> &str {
    match (local(element.name()), local(attribute(element, "type")).strip_suffix("_Type")) {
        ("Section" | "Content", Some(kind)) => kind,
        (name, _) => name,
    }
}

pub fn children<'e>(element: &'e Element, name: &'e str) -> impl Iterator<Item = &'e Element> {
    element.elements().filter(move |child| kind(child).eq_ignore_ascii_case(name))
}

pub fn child<'e>(element: &'e Element, name: &str) -> Option<&'e Element> {
    element.elements().find(|child| kind(child).eq_ignore_ascii_case(name))
}

/// At any depth, in the document's order.
pub fn all<'e>(root: &'e Element, name: &str) -> Vec<&'e Element> {
    let (mut found, mut waiting) = (Vec::new(), vec![root]);
    while let Some(element) = waiting.pop() {
        found.extend(kind(element).eq_ignore_ascii_case(name).then_some(element));
        let first = waiting.len();
        waiting.extend(element.elements());
        waiting[first..].reverse();
    }
    found
}

/// The text of a child. Empty: there is none.
pub fn value(element: &Element, name: &str) -> String {
    child(element, name).map(Element::own_text).unwrap_or_default()
}

pub fn attribute<'e>(element: &'e Element, key: &str) -> &'e str {
    element
        .attributes()
        .find(|(name, _)| local(name).eq_ignore_ascii_case(key))
        .map_or("", |(_, value)| value.trim())
}

/// An attribute of a child.
pub fn attribute_of<'e>(element: &'e Element, name: &str, key: &str) -> &'e str {
    child(element, name).map_or("", |child| attribute(child, key))
}

/// What a reader has not looked at. `read` has children that are read wholly, such as "alias", and single attributes, such
/// as "source@file" or, of the element itself, "@type".
pub fn unread(element: &Element, read: &[&str]) -> Vec<String> {
    let attributes = |element: &Element, name: &str| {
        let paths = element.attributes().map(|(key, value)| (format!("{name}@{}", local(key)), value));
        let paths = paths.filter(|(path, _)| !read.contains(&path.as_str()));
        paths.map(|(path, value)| format!("{}={value}", path.replace('@', " ").trim())).collect::<Vec<_>>()
    };
    let mut found = attributes(element, "");
    for child in element.elements().filter(|child| !read.contains(&kind(child))) {
        let name = kind(child);
        if read.iter().any(|path| path.split_once('@').is_some_and(|(owner, _)| owner == name)) {
            found.extend(attributes(child, name));
        } else {
            found.push(name.to_owned());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_mistake() {
        let refusal = parse("<Envelope><Disk></Envelope>").unwrap_err().to_string();
        assert!(refusal.contains("</Disk>"), "{refusal}");
    }
}
