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
        Output::Json => print_json(io, reply)?,
        Output::Yaml => print_yaml(io, reply)?,
        Output::Name => print_names(io, names())?,
    }
    io.out.flush()?;
    Ok(())
}

fn print_json(io: &mut Io, reply: &dyn Serialize) -> Result<(), Failure> {
    let text = json(reply)?;
    if io.out_terminal {
        io.line(shown_json(&text))?
    } else {
        io.line(text)?
    }
    Ok(())
}

fn print_yaml(io: &mut Io, reply: &dyn Serialize) -> Result<(), Failure> {
    let text = yaml(reply)?;
    if io.out_terminal {
        io.out.write_all(shown_lines(&text).as_bytes())?
    } else {
        io.out.write_all(text.as_bytes())?
    }
    Ok(())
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
