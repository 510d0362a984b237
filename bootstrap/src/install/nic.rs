//! Brings up the network device that the server has booted from. No DHCP is needed: the address is known.

use std::fs;
use std::path::Path;
use std::time::Duration;

use pvc_model::vm::Mac;

use super::boot::Boot;
use super::screen::Screen;
use crate::tool::{self, ToolError};

/// How often to look for a device whose driver is still starting.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// Waits for the device, and gives it its address and the route to other networks.
pub async fn bring_up(boot: &Boot, sys: &Path, screen: &Screen) -> Result<(), ToolError> {
    let device = loop {
        if let Some(device) = find(sys, boot.mac) {
            break device;
        }
        screen.status(&format!("Waiting for the network device {}", boot.mac));
        tokio::time::sleep(LOOK_AGAIN).await;
    };
    tool::ip(&["link", "set", "dev", &device, "up"]).await?;
    tool::ip(&["address", "replace", &boot.address.to_string(), "dev", &device]).await?;
    if let Some(router) = boot.router {
        tool::ip(&["route", "replace", "default", "via", &router.to_string(), "dev", &device]).await?;
    }
    Ok(())
}

/// The name of the device with this address.
pub(super) fn find(sys: &Path, mac: Mac) -> Option<String> {
    let devices = fs::read_dir(sys.join("class/net")).ok()?;
    devices.filter_map(Result::ok).find_map(|device| {
        let address = fs::read_to_string(device.path().join("address")).ok()?;
        (address.parse() == Ok(mac)).then(|| device.file_name().into_string().ok())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_device_is_found_by_its_address() {
        let sys = tempfile::tempdir().unwrap();
        for (name, address) in [("lo", "00:00:00:00:00:00"), ("ens3", "52:54:00:aa:bb:01"), ("ib0", "80:00")]
        {
            let folder = sys.path().join("class/net").join(name);
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("address"), format!("{address}\n")).unwrap();
        }
        let found = |mac: &str| find(sys.path(), mac.parse().unwrap());
        assert_eq!(found("52:54:00:AA:BB:01").as_deref(), Some("ens3"));
        assert_eq!(found("52:54:00:aa:bb:02"), None);
    }
}
