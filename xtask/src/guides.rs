//! Checks the commands in README.md, in docs/ and in the programs' help with the programs' own parsers. Every command
//! must be valid, and every port must be the right one for its program.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::dist;

/// The port of `pvcd`, on which every coordinator serves gRPC.
const COORDINATOR: u16 = pvc_host::daemon_config::PORT;
/// The port of `pvc-api`.
const HTTP: u16 = pvc_gateway::config::PORT;

/// The programs whose commands can be checked.
fn programs() -> Vec<Command> {
    dist::programs().into_iter().map(|(program, _)| program).collect()
}

/// A command in a guide.
#[derive(Debug, PartialEq, Eq)]
struct Written {
    line: usize,
    words: Vec<String>,
    /// Whether the command is in a code block. Otherwise it is in a sentence, which may contain only a part of it.
    whole: bool,
}

pub fn check(root: &Path) -> Result<()> {
    let programs = programs();
    let mut wrong = Vec::new();
    let mut count = 0;
    for path in guides(root)? {
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let shown = path.strip_prefix(root).unwrap_or(&path).display().to_string();
        let written = written(&text);
        count += written.len();
        for url in wrong_urls(&text) {
            wrong.push(format!("{shown}: {url}: pvc-api listens on {HTTP}"));
        }
        for one in &written {
            for why in refused(&programs, one).into_iter().chain(wrong_port(&one.words)) {
                wrong.push(format!("{shown}:{}: `{}`: {why}", one.line, one.words.join(" ")));
            }
        }
    }
    for program in &programs {
        examples(program, program.get_name(), &mut |command, example| {
            count += 1;
            for words in commands(example) {
                if let Some(why) = refused(&programs, &Written { line: 0, words, whole: true }) {
                    wrong.push(format!("the help of {command}: `{example}`: {why}"));
                }
            }
        });
    }
    if wrong.is_empty() {
        println!("guides: {count} commands, all as the programs take them");
        return Ok(());
    }
    bail!("commands that nobody takes:\n  {}", wrong.join("\n  "))
}

fn guides(root: &Path) -> Result<Vec<PathBuf>> {
    let mut guides = vec![root.join("README.md")];
    let development = fs::read_dir(root.join("docs/development")).context("docs/development")?;
    for entry in fs::read_dir(root.join("docs")).context("docs")?.chain(development) {
        guides.push(entry?.path());
    }
    guides.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    guides.sort();
    Ok(guides)
}

/// Calls `each` with the examples in the help of each command.
fn examples(command: &Command, words: &str, each: &mut impl FnMut(&str, &str)) {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    for line in text.lines().filter(|line| line.starts_with("  pvc")) {
        each(words, line.trim());
    }
    for below in command.get_subcommands() {
        examples(below, &format!("{words} {}", below.get_name()), each);
    }
}

/// Finds all commands of a guide, in code blocks and between backquotes. Blocks that are marked as text are drawings.
fn written(text: &str) -> Vec<Written> {
    let mut found = Vec::new();
    let mut prose = String::new();
    let mut fenced = None;
    let mut begun: Option<(usize, String)> = None;
    for (index, line) in text.lines().enumerate() {
        if line.starts_with("```") {
            fenced = if fenced.is_none() { Some(line) } else { None };
        } else if fenced == Some("```text") {
            // no commands
        } else if fenced.is_some() || line.starts_with("    ") || begun.is_some() {
            let (at, mut code) = begun.take().unwrap_or((index + 1, String::new()));
            code.push_str(line.trim());
            match code.strip_suffix('\\') {
                Some(more) => begun = Some((at, more.to_owned())),
                None => found.extend(commands(&code).into_iter().map(|words| Written {
                    line: at,
                    words,
                    whole: true,
                })),
            }
        } else {
            prose.push_str(line);
        }
        // Add a newline for every line, so that the line numbers stay correct.
        prose.push('\n');
    }
    let mut line = 1;
    for (index, part) in prose.split('`').enumerate() {
        if index % 2 == 1 {
            let code = part.replace("\\|", "|").split_whitespace().collect::<Vec<_>>().join(" ");
            found.extend(commands(&code).into_iter().map(|words| Written { line, words, whole: false }));
        }
        line += part.matches('\n').count();
    }
    found.sort_by_key(|one| one.line);
    found
}

/// The calls of our own programs in a line of shell, as lists of words.
fn commands(line: &str) -> Vec<Vec<String>> {
    let words = shlex::split(line).unwrap_or_default();
    let parts = words.split(|word| matches!(word.as_str(), "|" | "||" | "&&" | ";" | "&"));
    parts.filter_map(|words| ours(words.to_vec())).collect()
}

fn ours(mut words: Vec<String>) -> Option<Vec<String>> {
    let before = |word: &String| word == "sudo" || (word.contains('=') && !word.starts_with('-'));
    let begin = words.iter().position(|word| !before(word))?;
    words.drain(..begin);
    let program = words.first_mut()?;
    *program = program.rsplit('/').next().unwrap_or_default().to_owned();
    if let Some(end) = words.iter().position(|word| word.starts_with(['>', '<']) || word.starts_with("2>")) {
        words.truncate(end);
    }
    // Nothing is left of `<uuid>`.
    let known = matches!(words.first()?.as_str(), "pvc" | "pvcd" | "pvc-api" | "pvc-bootstrap" | "pvc-local");
    // `pvc NOUN VERB` tells how commands look.
    (known && !is_placeholder(words.get(1)?)).then_some(words)
}

/// Why the program refuses the command. `None` if it is valid.
fn refused(programs: &[Command], written: &Written) -> Option<String> {
    let program = programs.iter().find(|program| program.get_name() == written.words[0])?;
    let mut words: Vec<&str> = Vec::new();
    for word in &written.words {
        // "…" stands for omitted words, or for the value of an option if it follows one.
        let is_value = words.last().is_some_and(|last| last.starts_with("--") && !last.contains('='));
        if word != "…" || is_value {
            words.push(word);
        }
    }
    let error = program.clone().try_get_matches_from(words).err()?;
    let given = match error.get(ContextKind::InvalidValue) {
        Some(ContextValue::String(value)) => value.as_str(),
        _ => "",
    };
    let left_out = given.is_empty() && !written.whole;
    let taken = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => left_out || is_placeholder(given),
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => !written.whole,
        _ => false,
    };
    (!taken).then(|| error.to_string().lines().next().unwrap_or_default().to_owned())
}

/// Placeholders for the reader, such as NAME, SIZE or […].
fn is_placeholder(value: &str) -> bool {
    value == "…" || (value.contains(char::is_uppercase) && !value.contains(char::is_lowercase))
}

/// Ports in commands must be those of coordinators. Ports in URLs must be the gateway's.
fn wrong_port(words: &[String]) -> Option<String> {
    let coordinators = ["-a", "--address", "--coordinator", "--coordinators"];
    let named = words
        .windows(2)
        .filter(|two| coordinators.contains(&two[0].as_str()))
        .flat_map(|two| two[1].split(','));
    let ports = named.filter_map(|address| address.rsplit_once(':')?.1.parse::<u16>().ok());
    // BMCs have their own port.
    let mut ports = ports.filter(|port| *port != COORDINATOR && *port != 623);
    ports.next().map(|port| format!("coordinators listen on {COORDINATOR}, not on {port}"))
}

/// Finds API URLs with a wrong port.
fn wrong_urls(text: &str) -> Vec<String> {
    let api = |word: &&str| word.starts_with("https://") && word.contains("/api/v1");
    let words = text.split(|c: char| c.is_whitespace() || matches!(c, '`' | '"' | '\''));
    let port = |url: &str| url["https://".len()..].split('/').next()?.rsplit_once(':')?.1.parse::<u16>().ok();
    words.filter(api).filter(|url| port(url).is_some_and(|port| port != HTTP)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_port_of_the_guides_is_right() {
        check(&crate::root()).expect("all are taken");
    }

    #[test]
    fn commands_are_found_wherever_they_stand() {
        let text = "Ask `pvc node\nlist` or:\n\n    sudo pvc-bootstrap join --coordinator a:1 \\\n      --token …   # once\n\n\
                    ```sh\nX=1 target/release/pvc vm list -o json | jq . > a\n```\nnot `vm list`\n";
        let found: Vec<_> =
            written(text).into_iter().map(|one| (one.line, one.words.join(" "), one.whole)).collect();
        assert_eq!(
            found,
            [
                (1, "pvc node list".to_owned(), false),
                (4, "pvc-bootstrap join --coordinator a:1 --token …".to_owned(), true),
                (8, "pvc vm list -o json".to_owned(), true),
            ]
        );
    }

    #[test]
    fn what_no_program_takes_is_found() {
        let programs = programs();
        let words = |text: &str| commands(text).remove(0);
        let refused =
            |text: &str, whole| refused(&programs, &Written { line: 1, words: words(text), whole }).is_some();
        for (text, whole) in [
            ("pvc network peer add outside --address 10.200.0.2 --asn 64999", true),
            ("pvc vm fly web1", false),
            ("pvc vm start", true),
            ("pvc vm list --state asleep", false),
        ] {
            assert!(refused(text, whole), "{text}");
        }
        for (text, whole) in [
            ("pvc vm start NAME", true),
            ("pvc token create NAME --role ROLE", false),
            ("pvc cluster set --admission", false),
            ("pvc vm define web1 … --priority 900", true),
            ("pvc vm", false),
        ] {
            assert!(!refused(text, whole), "{text}");
        }
        assert!(wrong_port(&words("pvc connection add x -a hv1:7370")).is_some());
        assert_eq!(wrong_urls("curl https://hv1:7743/api/v1/vms").len(), 1);
    }
}
