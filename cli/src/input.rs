//! Reads the files that users pass to commands. The text is the same whatever encoding an editor has saved it in.

use std::io::Read;
use std::path::{Path, PathBuf};

use pvc_model::written::{first_line, text};

use crate::context::Context;
use crate::failure::Failure;

/// Size limit for files. It is larger than the largest object that the cluster stores.
const FILE_BYTES_MAX: u64 = 1 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A text and its origin, which error messages name.
#[derive(Debug)]
pub struct Given {
    pub text: String,
    pub origin: String,
}

/// Reads a file, or stdin if the path is `-`.
pub fn read(cx: &mut Context<'_>, path: &Path) -> Result<Given, Failure> {
    if path == Path::new("-") {
        return stdin(cx);
    }
    Ok(Given { text: file(path)?, origin: path.display().to_string() })
}

/// Expands `~/`. Shells leave it alone in files, and in `--ssh-key=~/.ssh/id.pub`.
pub fn in_home(path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::var_os("HOME")) {
        (Some(rest), Some(home)) => Path::new(&home).join(rest),
        _ => path.into(),
    }
}

/// Reads all of stdin.
pub fn stdin(cx: &mut Context<'_>) -> Result<Given, Failure> {
    let origin = "stdin".to_owned();
    let text = cx.io.input.take().map_or(Ok(String::new()), |input| whole(input, &origin))?;
    Ok(Given { text, origin })
}

/// Reads a file. `-` does not mean stdin here.
pub fn file(path: &Path) -> Result<String, Failure> {
    let origin = path.display().to_string();
    let file = std::fs::File::open(path).map_err(|error| unreadable(&origin, &error))?;
    whole(file, &origin)
}

/// Where a password comes from. It is never an argument, because all users of a host can see the arguments of processes.
#[derive(Clone, Copy, Debug)]
pub struct Secret<'a> {
    pub file: Option<&'a Path>,
    pub stdin: bool,
}

/// Reads a password from the first line of a file or of stdin, or asks for it on the terminal.
pub fn password(
    cx: &mut Context<'_>,
    subject: &str,
    question: &str,
    from: Secret<'_>,
) -> Result<String, Failure> {
    let text = match (from.file, from.stdin) {
        (Some(path), _) => file(path)?,
        (None, true) => stdin(cx)?.text,
        (None, false) if cx.io.in_terminal => cx
            .io
            .ask_secret(question)
            .map_err(|error| Failure::usage(subject, format!("no password could be read: {error}")))?,
        (None, false) => {
            return Err(Failure::usage(subject, "there is no terminal to ask for the password on")
                .rule("password-needed")
                .help("use --password-file FILE or --password-stdin"));
        }
    };
    let line = first_line(&text).to_owned();
    if line.is_empty() {
        return Err(Failure::usage(subject, "the password is empty").rule("password-needed"));
    }
    Ok(line)
}

/// A file that is compressed with gzip, as user-data often is, is decompressed.
fn whole(input: impl Read, origin: &str) -> Result<String, Failure> {
    let mut bytes = limited(input, origin)?;
    if bytes.starts_with(&GZIP_MAGIC) {
        bytes = limited(flate2::read::MultiGzDecoder::new(bytes.as_slice()), origin)?;
    }
    text(&bytes).map_err(|error| unreadable(origin, &error))
}

fn limited(input: impl Read, origin: &str) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| unreadable(origin, &error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Failure::usage(origin, "it is larger than 1 MiB").rule("file-must-be-small"));
    }
    Ok(bytes)
}

fn unreadable(origin: &str, error: &dyn std::fmt::Display) -> Failure {
    Failure::usage(origin, error.to_string()).rule("file-must-be-readable")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_decompressed_up_to_the_limit() {
        let read =
            |text: &str| whole(flate2::read::GzEncoder::new(text.as_bytes(), Default::default()), "file");
        assert_eq!(read("#cloud-config\n").expect("it is small"), "#cloud-config\n");
        assert_eq!(read(&"#".repeat(2 << 20)).expect_err("it is large").rule, "file-must-be-small");
    }
}
