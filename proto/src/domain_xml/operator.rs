//! Decides which documents an operator may define: those that refer to nothing on the host. `operator.txt`
//! lists what is allowed. Everything else needs the role admin, and so do features that libvirt may get in
//! the future.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::files::XmlContext;
use super::tree::Element;
use crate::v1;

static LIST: LazyLock<HashMap<&str, Vec<Allowed<'static>>>> = LazyLock::new(|| {
    let lines = include_str!("operator.txt").lines().map(str::trim);
    let parse = |line: &'static str| {
        let mut words = line.split_whitespace();
        (words.next().unwrap_or_default(), words.map(Allowed::parse).collect())
    };
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(parse).collect()
});

/// An allowed attribute, or "." for the text, with its allowed values. No values: any value is allowed.
struct Allowed<'a> {
    key: &'a str,
    values: Vec<&'a str>,
}

impl<'a> Allowed<'a> {
    fn parse(word: &'a str) -> Self {
        let (key, values) = word.split_once('=').unwrap_or((word, ""));
        Allowed { key, values: values.split('|').filter(|value| !value.is_empty()).collect() }
    }

    fn takes(&self, key: &str, value: &str) -> bool {
        let fits = |allowed: &&str| match allowed.strip_suffix('*') {
            Some(beginning) => value.starts_with(beginning) && !value.contains(".."),
            None => value == *allowed,
        };
        (self.key == key || (self.key == "*" && key != "."))
            && (self.values.is_empty() || self.values.iter().any(fits))
    }
}

/// The parts of a document that need the role admin, each with its line number. At most a few of them.
pub fn needs_admin(domain: &Element, context: &XmlContext<'_>) -> Vec<String> {
    const NAMED_MAX: usize = 5;
    let mut found = Vec::new();
    look(domain, domain.name(), context, &mut found);
    found.truncate(NAMED_MAX);
    found
}

fn look(element: &Element, path: &str, context: &XmlContext<'_>, found: &mut Vec<String>) {
    let line = element.line();
    if LIST.contains_key(format!("{path}/**").as_str()) || is_shared_file(element, path, context) {
        return;
    }
    let Some(allowed) = LIST.get(path).or_else(|| LIST.get(of_any_device(path)?.as_str())) else {
        return found.push(format!("line {line}: <{}>", element.name()));
    };
    found.extend(implied_resource(element, path).map(|part| format!("line {line}: {part}")));
    let text = element.own_text();
    // Only the declaration of a prefix is harmless. libvirt reads an attribute whatever its prefix is, and overlooks an
    // element in a default namespace.
    let attributes = element.attributes().filter(|(key, _)| !key.starts_with("xmlns:"));
    let text = (!text.is_empty()).then_some((".", text.as_str()));
    for (key, value) in attributes.chain(text) {
        if !allowed.iter().any(|allowed| allowed.takes(key, value)) {
            found.push(match key {
                "." => format!("line {line}: <{}>{value}", element.name()),
                _ => format!("line {line}: <{} {key}='{value}'>", element.name()),
            });
        }
    }
    for child in element.elements() {
        let below = format!("{path}/{}", child.name());
        // A CD image that is allowed needs no further check of its source.
        if !(child.name() == "source" && is_shared_cd(element, path, context)) {
            look(child, &below, context, found);
        }
    }
}

/// What gives access to the host although the list allows each of its attributes.
fn implied_resource(element: &Element, path: &str) -> Option<String> {
    match path {
        // libvirt's default is `user`, whose guest reaches the host's loopback.
        "domain/devices/interface" if element.attribute("type").is_none() => {
            Some("<interface> without a type".to_owned())
        }
        // libvirt appends the name to a directory, and replaces the file there with a socket, as root.
        "domain/devices/channel/target" => {
            let name = element.attribute("name").filter(|name| name.contains('/'))?;
            Some(format!("<target name='{name}'>"))
        }
        // The kernel ignores a colon and what follows it. The NIC would be on a network without its firewall.
        "domain/devices/interface/source" => {
            let bridge = element.attribute("bridge").filter(|bridge| bridge.contains(':'))?;
            Some(format!("<source bridge='{bridge}'>"))
        }
        // QEMU also takes the path of a file.
        "domain/devices/graphics" => {
            let keymap = element.attribute("keymap").filter(|keymap| keymap.contains('/'))?;
            Some(format!("<graphics keymap='{keymap}'>"))
        }
        _ => None,
    }
}

/// Turns "domain/devices/video/alias" into "domain/devices/*/alias".
fn of_any_device(path: &str) -> Option<String> {
    let (device, part) = path.strip_prefix("domain/devices/")?.split_once('/')?;
    (!device.is_empty() && !part.contains('/')).then(|| format!("domain/devices/*/{part}"))
}

/// Like `needs_admin`, for the direct boot of a VM without a document.
pub fn boot_needs_admin(boot: &v1::DirectBoot, context: &XmlContext<'_>) -> Vec<String> {
    let paths = [("kernel", &boot.kernel), ("initrd", &boot.initrd)];
    let of_host = |path: &str| !path.is_empty() && !context.is_shared_boot_file(path);
    paths
        .iter()
        .filter(|(_, path)| of_host(path))
        .map(|(field, path)| format!("boot.{field}: {path}"))
        .collect()
}

/// Whether the element is a kernel or initrd that an administrator has put into a storage pool's directory
/// for general use.
fn is_shared_file(element: &Element, path: &str, context: &XmlContext<'_>) -> bool {
    matches!(path, "domain/os/kernel" | "domain/os/initrd")
        && element.elements().next().is_none()
        && element.attributes().next().is_none()
        && context.is_shared_boot_file(&element.own_text())
}

/// The same for a CD image. Guests can only read it.
fn is_shared_cd(disk: &Element, path: &str, context: &XmlContext<'_>) -> bool {
    let drivers = disk.elements().filter(|e| e.name() == "driver");
    let raw = drivers.filter_map(|driver| driver.attribute("type")).all(|kind| kind == "raw");
    let source = disk.find("source").filter(|source| source.elements().next().is_none());
    let only_file = source.filter(|s| s.attributes().all(|(key, _)| matches!(key, "file" | "startupPolicy")));
    path == "domain/devices/disk"
        && raw
        && disk.attribute("type") == Some("file")
        && disk.attribute("device") == Some("cdrom")
        && disk.elements().filter(|e| e.name() == "source").count() == 1
        && only_file.and_then(|s| s.attribute("file")).is_some_and(|file| context.is_shared(file))
}
