//! The host's service manager.

use std::path::Path;

/// Whether systemd has booted this host. The hosts of a local cluster have none.
pub fn runs() -> bool {
    Path::new("/run/systemd/system").exists()
}
