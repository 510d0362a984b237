//! `pvc-bootstrap install`: the installer for servers that have booted from the cluster's network.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, bail};

use crate::install::{self, ASK_EVERY, Boot, Machine, Screen};
use crate::tool::is_root;

/// How long the last lines can be read.
const LAST_WORDS: Duration = Duration::from_secs(5);

/// Installs this server, and restarts it. Returns only if that is not possible.
pub async fn run() -> anyhow::Result<()> {
    let machine = Machine::default();
    let command_line = fs::read_to_string(machine.proc.join("cmdline"));
    let boot = Boot::read(&command_line.context("could not read the kernel's command line")?)?;
    if !is_root() {
        bail!("only root can install a server");
    }
    let screen = Screen::of_kernel(&machine.sys, &machine.dev);
    install::set_clock(boot.time, &screen).await;
    install::bring_up(&boot, &machine.sys, &screen).await?;
    install::install(&boot, &machine, &screen, ASK_EVERY).await?;
    tokio::time::sleep(LAST_WORDS).await;
    restart().context("could not restart this server: power it off and on")
}

/// Restarts the machine at once. All that matters is on the disk already.
fn restart() -> std::io::Result<()> {
    // SAFETY: `reboot` takes a number and touches no memory.
    unsafe { libc::reboot(libc::LINUX_REBOOT_CMD_RESTART) };
    Err(std::io::Error::last_os_error())
}
