//! Prints replies in the format selected by `-o`, in the same way for every command.
//!
//! JSON is the reply's own JSON form, the same as over HTTP. YAML is generated from the same data by serde. No command
//! has a second struct for its output, so no field can be missing.

pub mod page;
pub mod safe;
pub mod table;

use erased_serde::Serialize;

use self::safe::{shown, shown_json, shown_lines};
use crate::args::Output;
use crate::failure::{Exit, Failure};
use crate::io::Io;

/// How important or healthy a state is. It determines the colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Plain,
    /// As expected.
    Good,
    /// In transition.
    Busy,
    /// Needs an administrator.
    Bad,
    /// Less important.
    Dim,
}

/// Prints a reply in the format selected by `-o`. `table` builds the table, `names` returns the names in the reply.
pub fn reply(
    io: &mut Io,
    output: Output,
    reply: &dyn Serialize,
    table: impl FnOnce(bool) -> String,
    names: impl FnOnce() -> Vec<String>,
) -> Result<(), Failure> {
    match output {
        Output::Table => {
            let text = table(io.out_colour());
            io.out.write_all(text.as_bytes())?;
        }
        Output::Json => print_json(io, &json(reply)?)?,
        Output::Yaml => print_yaml(io, reply)?,
        Output::Name => print_names(io, names())?,
    }
    io.out.flush()?;
    Ok(())
}

fn print_json(io: &mut Io, text: &str) -> Result<(), Failure> {
    if io.out_terminal {
        io.line(shown_json(text))?
    } else {
        io.line(text)?
    }
    Ok(())
}

fn print_yaml(io: &mut Io, reply: &dyn Serialize) -> Result<(), Failure> {
    let text = document(io, yaml(reply)?);
    Ok(io.out.write_all(text.as_bytes())?)
}

/// Prints one of a watch's replies, on one line.
pub fn watched_json(io: &mut Io, reply: &dyn Serialize) -> Result<(), Failure> {
    print_json(io, &json_line(reply)?)
}

/// Prints one of a watch's replies, as a document of its own.
pub fn watched_yaml(io: &mut Io, reply: &dyn Serialize) -> Result<(), Failure> {
    io.line("---")?;
    print_yaml(io, reply)
}

/// YAML or XML for stdout: escaped for a terminal, and unchanged for a file or a pipe.
pub fn document(io: &Io, text: String) -> String {
    if io.out_terminal { shown_lines(&text).into_owned() } else { text }
}

fn print_names(io: &mut Io, names: Vec<String>) -> Result<(), Failure> {
    for name in names {
        if io.out_terminal { io.line(shown(&name))? } else { io.line(name)? }
    }
    Ok(())
}

/// Pretty JSON without a final newline.
pub fn json(reply: &dyn Serialize) -> Result<String, Failure> {
    serde_json::to_string_pretty(reply).map_err(|e| Failure::new(Exit::Other, "json", e.to_string()))
}

/// JSON on one line.
pub fn json_line(reply: &dyn Serialize) -> Result<String, Failure> {
    serde_json::to_string(reply).map_err(|e| Failure::new(Exit::Other, "json", e.to_string()))
}

/// YAML with a final newline.
pub fn yaml(reply: &dyn Serialize) -> Result<String, Failure> {
    let text =
        serde_saphyr::to_string(&reply).map_err(|e| Failure::new(Exit::Other, "yaml", e.to_string()))?;
    Ok(if text.ends_with('\n') { text } else { text + "\n" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_escapes_texts_only_for_a_terminal() {
        let reply = serde_json::json!({"note": "abc\u{202e}fed"});
        let printed = |out_terminal| {
            let file = tempfile::NamedTempFile::new().expect("a file");
            let mut io = Io { out: Box::new(file.reopen().expect("a file")), out_terminal, ..Io::silent() };
            assert!(watched_json(&mut io, &reply).is_ok() && watched_yaml(&mut io, &reply).is_ok());
            std::fs::read_to_string(file.path()).expect("text")
        };
        assert!(printed(true).is_ascii());
        assert!(printed(false).contains('\u{202e}'));
    }
}
