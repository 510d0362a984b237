//! The steps in a guest whose NICs look different after the move.

/// Windows binds its settings to an adapter's model and PCI path, not to its MAC address.
pub const WINDOWS_ADAPTERS: &str = "\
Windows gives a new adapter none of the old one's settings, such as a static address.
1. Before the move, save them: netsh interface ipv4 dump > C:\\addresses.txt. Make sure that a local administrator can sign in.
2. After it, sign in on the VM's screen. In Device Manager, show hidden devices and uninstall the old adapter.
3. Give the new adapter the old name, and run: netsh -f C:\\addresses.txt";

pub fn link_file(label: &str, mac: &str, name: &str) -> String {
    format!(
        "To keep the name of {label}, write /etc/systemd/network/10-{label}.link in the guest, with the name that \
         `ip link` shows there, and rebuild its initramfs:\n[Match]\nMACAddress={mac}\n[Link]\nName={name}"
    )
}
