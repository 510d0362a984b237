//! Reads what libvirt reports of the host's processor.

use pvc_model::cpu;
use ring::digest;

use pvc_proto::domain_xml::tree::{self, Element};

#[derive(Debug, Default)]
pub struct HostCpu {
    /// Its model, and a number for its features. Empty: unknown.
    pub name: String,
    /// The models that guests can have.
    pub models: Vec<String>,
    /// The flags against processor vulnerabilities that guests can have.
    pub flags: Vec<String>,
}

impl HostCpu {
    /// `expand` gives a `<cpu>` document the features of its model.
    pub fn read(domain_capabilities: &str, expand: impl Fn(&str) -> Option<String>) -> HostCpu {
        let Ok(root) = tree::parse(domain_capabilities) else { return HostCpu::default() };
        let modes =
            || root.find("cpu").into_iter().flat_map(Element::elements).filter(|e| e.name() == "mode");
        let mode = |name| modes().find(|mode| mode.attribute("name") == Some(name));
        let own = mode("host-model").filter(|mode| mode.attribute("supported") == Some("yes"));
        let models = mode("custom").into_iter().flat_map(Element::elements);
        let usable = models.filter(|model| model.attribute("usable") == Some("yes")).map(Element::own_text);
        HostCpu {
            name: own.and_then(name).unwrap_or_default(),
            models: usable.filter(|model| cpu::rank(model).is_some()).collect(),
            flags: own.and_then(|own| mitigation_flags(own, expand)).unwrap_or_default(),
        }
    }
}

fn name(own: &Element) -> Option<String> {
    let mut features: Vec<&str> = own.elements().filter_map(|e| e.attribute("name")).collect();
    features.sort_unstable();
    let sum = digest::digest(&digest::SHA256, features.join(" ").as_bytes());
    let number: String = sum.as_ref().iter().take(4).map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{} {number}", own.find("model")?.own_text()))
}

/// `own` names only the features in which the processor differs from its model.
fn mitigation_flags(own: &Element, expand: impl Fn(&str) -> Option<String>) -> Option<Vec<String>> {
    let model = Element::new("model").text(&own.find("model")?.own_text());
    let model = Element::new("cpu").child(Element::new("arch").text("x86_64")).child(model);
    let model = tree::parse(&expand(&tree::text_of(&model).ok()?)?).ok()?;
    let is_required = |flag: &&str| {
        let feature = own.elements().chain(model.elements()).find(|e| e.attribute("name") == Some(flag));
        feature.is_some_and(|feature| feature.attribute("policy") == Some("require"))
    };
    Some(cpu::MITIGATION_FLAGS.into_iter().filter(is_required).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use virt::connect::Connect;
    use virt::sys::VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES;

    use super::*;

    #[test]
    fn flags_come_from_the_model_and_from_its_differences() {
        let libvirt = Connect::open(Some("test:///default")).expect("the test driver");
        let host = HostCpu::read(
            "<domainCapabilities><cpu><mode name='host-model' supported='yes'>\
             <model fallback='forbid'>Cascadelake-Server</model><vendor>Intel</vendor><maxphysaddr mode='passthrough'/>\
             <feature policy='require' name='md-clear'/><feature policy='require' name='vmx'/>\
             <feature policy='disable' name='pcid'/></mode><mode name='custom' supported='yes'>\
             <model usable='yes'>Broadwell</model><model usable='no'>EPYC</model></mode></cpu></domainCapabilities>",
            |model| libvirt.baseline_cpu(&[model], VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES).ok(),
        );
        assert!(host.name.starts_with("Cascadelake-Server "), "{}", host.name);
        assert_eq!(host.models, ["Broadwell"]);
        assert_eq!(host.flags, ["md-clear", "spec-ctrl", "ssbd"]);
    }
}
