//! An XML document as a tree. It also keeps the parts that PVC does not know.

use std::borrow::Cow;
use std::error::Error as _;

use quick_xml::Reader;
use quick_xml::Writer;
use quick_xml::events::{BytesStart, BytesText, Event};

/// Shows the cause. quick-xml's own message only says "ill-formed XML".
#[derive(Debug, thiserror::Error)]
#[error("{}", self.0.source().unwrap_or(&self.0))]
pub struct ParseError(quick_xml::Error);

impl From<quick_xml::Error> for ParseError {
    fn from(error: quick_xml::Error) -> Self {
        ParseError(error)
    }
}

#[derive(Clone, Debug)]
pub enum Node {
    Element(Element),
    /// Text, comments and other events, unchanged.
    Other(Event<'static>),
}

#[derive(Clone, Debug)]
pub struct Element {
    name: String,
    attributes: Vec<(String, String)>,
    pub children: Vec<Node>,
    /// The line of its start tag in the parsed text. 0: it was created by PVC.
    line: usize,
}

impl Element {
    pub fn new(name: &str) -> Self {
        Element { name: name.to_owned(), attributes: Vec::new(), children: Vec::new(), line: 0 }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn line(&self) -> usize {
        self.line
    }

    pub fn attributes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.attributes.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    pub fn drop_attribute(&mut self, key: &str) {
        self.attributes.retain(|(k, _)| k != key);
    }

    /// The element's own text as an XML parser reads it: with references resolved, without comments, and
    /// trimmed.
    pub fn own_text(&self) -> String {
        let mut text = String::new();
        for child in &self.children {
            match child {
                Node::Other(Event::Text(part)) => match quick_xml::escape::unescape(part) {
                    Ok(plain) => text.push_str(&plain),
                    Err(_) => text.push_str(part),
                },
                Node::Other(Event::CData(part)) => text.push_str(part),
                Node::Other(Event::GeneralRef(part)) => {
                    let whole = format!("&{};", &**part);
                    let plain = quick_xml::escape::unescape(&whole).map(Cow::into_owned);
                    text.push_str(&plain.unwrap_or(whole));
                }
                Node::Other(_) | Node::Element(_) => {}
            }
        }
        text.trim().to_owned()
    }

    /// Sets an attribute. An existing attribute keeps its position.
    pub fn with(mut self, key: &str, value: impl Into<String>) -> Self {
        self.set(key, value);
        self
    }

    pub fn set(&mut self, key: &str, value: impl Into<String>) {
        match self.attributes.iter_mut().find(|(k, _)| k == key) {
            Some(there) => there.1 = value.into(),
            None => self.attributes.push((key.to_owned(), value.into())),
        }
    }

    pub fn attribute(&self, key: &str) -> Option<&str> {
        self.attributes.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    pub fn child(mut self, child: Element) -> Self {
        self.children.push(Node::Element(child));
        self
    }

    pub fn text(mut self, text: &str) -> Self {
        self.children.push(Node::Other(Event::Text(BytesText::new(text).into_owned())));
        self
    }

    pub fn elements(&self) -> impl Iterator<Item = &Element> {
        self.children.iter().filter_map(|n| match n {
            Node::Element(e) => Some(e),
            Node::Other(_) => None,
        })
    }

    pub fn elements_mut(&mut self) -> impl Iterator<Item = &mut Element> {
        self.children.iter_mut().filter_map(|n| match n {
            Node::Element(e) => Some(e),
            Node::Other(_) => None,
        })
    }

    pub fn find(&self, name: &str) -> Option<&Element> {
        self.elements().find(|e| e.name == name)
    }

    /// The first child with this name. It is created if there is none.
    pub fn find_or_add(&mut self, name: &str) -> &mut Element {
        let at = self.children.iter().position(|n| matches!(n, Node::Element(e) if e.name == name));
        let at = at.unwrap_or_else(|| {
            self.children.push(Node::Element(Element::new(name)));
            self.children.len() - 1
        });
        match &mut self.children[at] {
            Node::Element(e) => e,
            Node::Other(_) => unreachable!("position {at} was found by its element"),
        }
    }

    /// Replaces the first child that has the same name as `child`. If there is none, appends `child`.
    pub fn replace(&mut self, child: Element) {
        let name = child.name.clone();
        *self.find_or_add(&name) = child;
    }

    /// Removes all children with this name except the first. If there are several, some versions of libvirt
    /// use the last one.
    pub fn keep_first(&mut self, name: &str) {
        let mut found = false;
        self.children.retain(
            |n| !matches!(n, Node::Element(e) if e.name == name && std::mem::replace(&mut found, true)),
        );
    }

    /// Removes the children for which `unwanted` is true.
    pub fn drop_elements(&mut self, unwanted: impl Fn(&Element) -> bool) {
        self.children.retain(|n| !matches!(n, Node::Element(e) if unwanted(e)));
    }

    pub fn write(&self, writer: &mut Writer<Vec<u8>>) -> std::io::Result<()> {
        let mut start = BytesStart::new(self.name.as_str());
        for (key, value) in &self.attributes {
            start.push_attribute((key.as_str(), value.as_str()));
        }
        if self.children.is_empty() {
            return writer.write_event(Event::Empty(start));
        }
        let end = start.to_end().into_owned();
        writer.write_event(Event::Start(start))?;
        for child in &self.children {
            match child {
                Node::Element(e) => e.write(writer)?,
                Node::Other(event) => writer.write_event(event.borrow())?,
            }
        }
        writer.write_event(Event::End(end))
    }
}

/// Writes the element as text.
pub fn text_of(root: &Element) -> std::io::Result<String> {
    let mut writer = Writer::new(Vec::new());
    root.write(&mut writer)?;
    Ok(String::from_utf8_lossy(&writer.into_inner()).into_owned())
}

/// Returns the root element. Everything outside it is dropped.
pub fn parse(text: &str) -> Result<Element, ParseError> {
    let mut reader = Reader::from_str(text);
    let mut open: Vec<Element> = Vec::new();
    let (mut line, mut counted) = (1, 0);
    loop {
        let at = reader.buffer_position() as usize;
        line += text.as_bytes()[counted..at].iter().filter(|byte| **byte == b'\n').count();
        counted = at;
        let done = match reader.read_event()? {
            Event::Start(start) => {
                open.push(begin(&start, line)?);
                continue;
            }
            Event::Empty(start) => begin(&start, line)?,
            Event::End(_) => match open.pop() {
                Some(element) => element,
                None => continue,
            },
            Event::Eof => return Ok(open.into_iter().next().unwrap_or_else(|| Element::new(""))),
            other => {
                if let Some(parent) = open.last_mut() {
                    parent.children.push(Node::Other(other.into_owned()));
                }
                continue;
            }
        };
        match open.last_mut() {
            Some(parent) => parent.children.push(Node::Element(done)),
            None => return Ok(done),
        }
    }
}

fn begin(start: &BytesStart<'_>, line: usize) -> Result<Element, ParseError> {
    let mut element = Element { line, ..Element::new(start.name().as_ref()) };
    for attribute in start.attributes() {
        let attribute = attribute.map_err(quick_xml::Error::from)?;
        let value: Cow<'_, str> = attribute.normalized_value(quick_xml::XmlVersion::Explicit1_0)?;
        element.attributes.push((attribute.key.as_ref().to_owned(), value.into_owned()));
    }
    Ok(element)
}
