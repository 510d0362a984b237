//! Lets Ceph's manager load its Python modules on Debian 13. It runs each in a subinterpreter, where Debian's `bcrypt` and `OpenSSL`
//! cannot be imported. All modules import them, although only the dashboard and `restful` use them. Without its modules, Ceph
//! neither balances data nor adjusts placement groups.

use std::path::PathBuf;
use std::{fs, io};

use super::Places;
use super::files::replace;

const OPTIONAL_MODULES: [&str; 2] = ["bcrypt", "OpenSSL"];

/// Fills the folder for the manager's `PYTHONPATH`, and returns it.
pub(super) fn python_path(places: &Places) -> io::Result<PathBuf> {
    let folder = places.run.join("python");
    fs::create_dir_all(&folder)?;
    for module in OPTIONAL_MODULES {
        replace(&folder.join(format!("{module}.py")), include_str!("manager/optional_import.py"))?;
    }
    Ok(folder)
}
