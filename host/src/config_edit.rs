//! Changes single settings in the daemon's configuration, and keeps people's comments.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use toml_edit::{DocumentMut, table, value};

use crate::durable_file::{self, FileError};

/// Writes the file `from`, with the changes, to `to`. A key is `NAME` or `TABLE.NAME`. None removes it.
pub fn edit(from: &Path, to: &Path, changes: &[(&str, Option<String>)]) -> Result<(), FileError> {
    let unreadable = |source| FileError::new("read", from, source);
    let mut document: DocumentMut =
        durable_file::read_text(from)?.parse().map_err(io::Error::other).map_err(unreadable)?;
    for (key, new) in changes {
        let (place, name) = match key.split_once('.') {
            Some((section, _)) if new.is_none() && !document.contains_key(section) => continue,
            Some((section, name)) => (document.entry(section).or_insert_with(table), name),
            None => (document.as_item_mut(), *key),
        };
        match new {
            Some(text) => place[name] = value(text),
            None => drop(place.as_table_like_mut().and_then(|table| table.remove(name))),
        }
    }
    let mode = std::fs::metadata(from).map_err(unreadable)?.permissions().mode();
    durable_file::write(to, document.to_string().as_bytes(), mode & 0o777)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_other_settings_stay() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pvcd.toml");
        std::fs::write(&file, "# mine\nlisten = \"a\"\n\n[network]\nold = 1\nenabled = true\n").unwrap();
        let text = |text: &str| Some(text.to_owned());
        edit(
            &file,
            &file,
            &[("listen", text("b")), ("network.old", None), ("network.new", text("c")), ("no.such", None)],
        )
        .unwrap();
        assert_eq!(
            std::fs::read_to_string(&file).unwrap(),
            "# mine\nlisten = \"b\"\n\n[network]\nenabled = true\nnew = \"c\"\n"
        );
    }
}
