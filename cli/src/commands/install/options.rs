//! Checks that need no host. They run first, so a typing error costs no installation of packages.

use std::net::IpAddr;

use ipnet::IpNet;
use pvc_proto::convert::parse_subnet;

use super::plan::{self, is_none};
use crate::args::install::Settings;
use crate::failure::Failure;

pub const IMAGES: [&str; 2] = ["debian-13", "debian-12"];

/// Checks the settings that are already decided.
pub fn check(settings: &Settings, hosts: usize) -> Result<(), Failure> {
    if settings.coordinators.is_some_and(|count| ![1, 3, 5].contains(&count) || count > hosts) {
        return Err(Failure::usage(
            "--coordinators",
            format!("must be 1, 3 or 5, and at most the {hosts} hosts"),
        ));
    }
    if given(&settings.image).is_some_and(|image| !IMAGES.contains(&image)) {
        return Err(Failure::usage("--image", "must be debian-13, debian-12 or none"));
    }
    for (option, setting) in [
        ("--cluster-network", &settings.cluster_network),
        ("--storage-network", &settings.storage_network),
        ("--migration-network", &settings.migration_network),
        ("--subnet", &settings.subnet),
    ] {
        given(setting).map(|text| subnet(option, text)).transpose()?;
    }
    given(&settings.floating_address).map(floating_address).transpose()?;
    settings.name.as_deref().map(plan::cluster_name).transpose()?;
    settings.storage.as_deref().map(plan::storage).transpose()?;
    settings.admin_password.as_deref().map(plan::admin_password).transpose()?;
    settings.layout.as_deref().map(plan::layout).transpose()?;
    Ok(())
}

fn given(setting: &Option<String>) -> Option<&str> {
    setting.as_deref().filter(|text| !is_none(text))
}

pub fn subnet(option: &str, text: &str) -> Result<IpNet, Failure> {
    let subnet = parse_subnet::<IpNet>(text.trim());
    Ok(subnet.map_err(|_| Failure::usage(option, "must be a subnet, such as 10.0.0.0/24"))?.trunc())
}

/// A prefix length is ignored.
pub fn floating_address(text: &str) -> Result<IpAddr, Failure> {
    let address = text.split('/').next().unwrap_or_default().parse();
    address.map_err(|_| Failure::usage("--floating-address", "must be an IP address, or none"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_option_is_named_without_a_host() {
        let checked =
            |line: &str| check(&toml::from_str(line).unwrap(), 3).map_err(|failure| failure.subject);
        assert_eq!(checked("image = 'None'\nsubnet = ' 10.1.0.1/24'\ncoordinators = 3"), Ok(()));
        for (line, option) in [
            ("coordinators = 5", "--coordinators"),
            ("image = 'debian-11'", "--image"),
            ("storage-network = '10.2.0.0'", "--storage-network"),
            ("floating-address = 'web'", "--floating-address"),
            ("storage = 'cpeh'", "--storage"),
        ] {
            assert_eq!(checked(line), Err(option.to_owned()));
        }
    }
}
