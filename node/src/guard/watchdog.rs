//! The host's watchdog device. It resets the host when it has not been petted for a while. The guard opens it only
//! while it is armed, and closes it properly only when it is disarmed, or ends after all guests. If a guard dies while
//! the device is open, the host is reset.
//!
//! What must never happen here: opening a watchdog that can't be stopped (`nowayout`), because then every end of the
//! guard would reset the host.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::ioctl::{Getter, Opcode, Updater, ioctl, opcode};

use super::{Kind, WATCHDOG_TIMEOUT};

/// A watchdog that is running: it resets the host unless it is petted.
pub(super) trait Watchdog: Send {
    fn pet(&mut self) -> io::Result<()>;

    /// Stops the watchdog, so that it no longer resets the host.
    fn let_go(self: Box<Self>) -> io::Result<()>;
}

/// An open watchdog with its kind and name.
pub(super) struct Held {
    pub watchdog: Box<dyn Watchdog>,
    pub kind: Kind,
    pub name: String,
}

/// Where the watchdog device is. None: no watchdog is used.
#[derive(Clone, Debug)]
pub struct WatchdogDevice {
    pub device: Option<PathBuf>,
    /// The kernel's directory of watchdogs in sysfs.
    pub class: PathBuf,
    /// The parameters of the driver `ipmi_watchdog`. It uses the host's BMC, and is not in the directory of watchdogs.
    pub ipmi: PathBuf,
}

impl WatchdogDevice {
    pub fn at(device: Option<PathBuf>) -> Self {
        WatchdogDevice {
            device,
            class: PathBuf::from("/sys/class/watchdog"),
            ipmi: PathBuf::from("/sys/module/ipmi_watchdog/parameters"),
        }
    }

    /// None: no watchdog can be used, and the log says why.
    pub(super) fn open(&self) -> Option<Held> {
        let device = self.device.as_ref()?;
        if !device.exists() {
            tracing::info!(device = %device.display(), "there is no watchdog: this process guards alone");
            return None;
        }
        if let Some(which) = cannot_be_let_go(&self.class) {
            tracing::warn!(
                which,
                "the host's watchdog can't be stopped once it runs (nowayout): this process guards alone"
            );
            return None;
        }
        let ipmi = Ipmi::read(&self.ipmi);
        if let Some(Err(why)) = &ipmi {
            tracing::warn!(why, "the watchdog of this host's BMC can't be used: this process guards alone");
            return None;
        }
        match Device::open(device, ipmi.is_some()) {
            Ok(held) => {
                tracing::info!(
                    kind = ?held.kind, name = held.name,
                    "the watchdog resets this host if the guard or the kernel freezes"
                );
                Some(held)
            }
            Err(error) => {
                tracing::warn!(device = %device.display(), %error, "the watchdog can't be used: this process guards alone");
                None
            }
        }
    }
}

fn cannot_be_let_go(class: &Path) -> Option<String> {
    let dogs = fs::read_dir(class).ok()?;
    dogs.flatten().find_map(|watchdog| {
        let told = fs::read_to_string(watchdog.path().join("nowayout")).unwrap_or_default();
        (told.trim() == "1").then(|| watchdog.file_name().to_string_lossy().into_owned())
    })
}

/// What the driver `ipmi_watchdog` says about itself. This is read before the device is opened, because the watchdog
/// starts to count when the device is closed without having been stopped.
struct Ipmi;

impl Ipmi {
    /// None: the driver is not loaded. An error says why it must not be opened.
    fn read(parameters: &Path) -> Option<Result<Ipmi, String>> {
        if !parameters.exists() {
            return None;
        }
        let read = |name: &str| fs::read_to_string(parameters.join(name)).map(|text| text.trim().to_owned());
        Some(match (read("nowayout"), read("action")) {
            (Ok(nowayout), _) if !matches!(nowayout.as_str(), "N" | "0") => {
                Err("ipmi_watchdog can't be stopped once it runs: load it with nowayout=0".to_owned())
            }
            (Ok(_), Ok(action)) if action == "none" => {
                Err("ipmi_watchdog does not reset the host: load it with action=reset".to_owned())
            }
            (Ok(_), Ok(_)) => Ok(Ipmi),
            (Err(error), _) | (_, Err(error)) => {
                Err(format!("the settings of ipmi_watchdog can't be read: {error}"))
            }
        })
    }
}

/// `struct watchdog_info` of linux/watchdog.h.
#[repr(C)]
struct Info {
    options: u32,
    firmware: u32,
    identity: [u8; 32],
}

const GET_SUPPORT: Opcode = opcode::read::<Info>(b'W', 0);
const SET_TIMEOUT: Opcode = opcode::read_write::<i32>(b'W', 6);
/// The watchdog can be stopped by writing a `V`.
const MAGIC_CLOSE: u32 = 0x0100;
/// The name that the kernel's software watchdog reports.
const SOFTDOG: &str = "Software Watchdog";
/// The name that `ipmi_watchdog` reports. It can be stopped with a `V`, but it reports no options.
const IPMI: &str = "IPMI";

impl Info {
    fn name(&self) -> String {
        let end = self.identity.iter().position(|byte| *byte == 0).unwrap_or(self.identity.len());
        String::from_utf8_lossy(&self.identity[..end]).trim().to_owned()
    }

    /// `ipmi`: whether the driver `ipmi_watchdog` is loaded and may be used.
    fn can_be_let_go(&self, ipmi: bool) -> bool {
        self.options & MAGIC_CLOSE != 0 || ipmi && self.name() == IPMI
    }
}

struct Device {
    file: File,
}

impl Device {
    fn open(path: &Path, ipmi: bool) -> io::Result<Held> {
        let file = OpenOptions::new().write(true).open(path)?;
        let mut device = Device { file };
        match device.set_up(ipmi) {
            Ok((kind, name)) => Ok(Held { watchdog: Box::new(device), kind, name }),
            Err(error) => {
                Box::new(device).let_go()?;
                Err(error)
            }
        }
    }

    fn set_up(&mut self, ipmi: bool) -> io::Result<(Kind, String)> {
        // SAFETY: the opcode is that of linux/watchdog.h, and fills a struct of this very layout.
        let info = unsafe { ioctl(&self.file, Getter::<GET_SUPPORT, Info>::new())? };
        if !info.can_be_let_go(ipmi) {
            return Err(io::Error::other("it can't be stopped once it runs"));
        }
        let mut seconds = WATCHDOG_TIMEOUT.as_secs() as i32;
        // SAFETY: the opcode is that of linux/watchdog.h, and reads and writes one int.
        unsafe { ioctl(&self.file, Updater::<SET_TIMEOUT, i32>::new(&mut seconds))? };
        // The driver may choose another timeout, and returns it.
        if Duration::from_secs(seconds.max(0).unsigned_abs().into()) > WATCHDOG_TIMEOUT {
            return Err(io::Error::other(format!("its shortest timeout is {seconds} s, which is too long")));
        }
        let name = info.name();
        let kind = if name == SOFTDOG { Kind::Softdog } else { Kind::Device };
        self.pet()?;
        Ok((kind, name))
    }
}

impl Watchdog for Device {
    fn pet(&mut self) -> io::Result<()> {
        self.file.write_all(b"\0")
    }

    fn let_go(mut self: Box<Self>) -> io::Result<()> {
        self.file.write_all(b"V")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watchdog_that_cannot_be_let_go_is_not_opened() {
        let dir = tempfile::tempdir().expect("a directory");
        let (class, device) = (dir.path().join("class"), dir.path().join("watchdog"));
        fs::create_dir_all(class.join("watchdog0")).expect("made");
        fs::write(class.join("watchdog0/nowayout"), "1\n").expect("written");
        fs::write(&device, "").expect("written");
        let ipmi = dir.path().join("ipmi");
        let watchdog_device = WatchdogDevice { device: Some(device.clone()), class: class.clone(), ipmi };
        assert!(watchdog_device.open().is_none());
        assert_eq!(fs::read(&device).expect("read"), b"", "nothing was asked of it");
        fs::write(class.join("watchdog0/nowayout"), "0\n").expect("written");
        assert!(watchdog_device.open().is_none(), "a file is no watchdog");
        assert_eq!(fs::read(&device).expect("read"), b"V", "what was opened is let go");
        assert!(WatchdogDevice::at(None).open().is_none());
    }

    fn info(options: u32, name: &str) -> Info {
        let mut identity = [0; 32];
        identity[..name.len()].copy_from_slice(name.as_bytes());
        Info { options, firmware: 1, identity }
    }

    #[test]
    fn a_bmc_s_watchdog_is_known_by_its_name_and_its_parameters() {
        // The values that drivers/char/ipmi/ipmi_watchdog.c reports.
        let bmc = info(0, "IPMI");
        assert!(bmc.can_be_let_go(true) && !bmc.can_be_let_go(false));
        assert!(!info(0, "Some Watchdog").can_be_let_go(true));
        assert!(info(MAGIC_CLOSE, SOFTDOG).can_be_let_go(false));

        let dir = tempfile::tempdir().expect("a directory");
        let parameters = dir.path().join("parameters");
        assert!(Ipmi::read(&parameters).is_none(), "the driver is not there");
        fs::create_dir(&parameters).expect("made");
        let said = |nowayout: &str, action: &str| {
            fs::write(parameters.join("nowayout"), nowayout).expect("written");
            fs::write(parameters.join("action"), action).expect("written");
            match Ipmi::read(&parameters).expect("it is there") {
                Ok(Ipmi) => String::new(),
                Err(why) => why,
            }
        };
        assert_eq!(said("N\n", "reset\n"), "");
        assert_eq!(said("N\n", "power_off\n"), "");
        assert!(said("Y\n", "reset\n").contains("nowayout=0"));
        assert!(said("N\n", "none\n").contains("action=reset"));
    }

    #[test]
    fn a_bmc_s_watchdog_that_cannot_be_let_go_is_not_opened() {
        let dir = tempfile::tempdir().expect("a directory");
        let (device, ipmi) = (dir.path().join("watchdog"), dir.path().join("ipmi"));
        fs::create_dir(&ipmi).expect("made");
        fs::write(ipmi.join("nowayout"), "Y\n").expect("written");
        fs::write(&device, "").expect("written");
        let watchdog_device =
            WatchdogDevice { device: Some(device.clone()), class: dir.path().join("class"), ipmi };
        assert!(watchdog_device.open().is_none());
        assert_eq!(fs::read(&device).expect("read"), b"", "nothing was asked of it");
    }
}
