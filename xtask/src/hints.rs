//! Checks the commands that the programs recommend in their messages: each subcommand and each long option must exist.
//! Sentences go on after a command, so its arguments are not checked.

use std::fs;
use std::path::Path;

use clap::Command;

use crate::dist;

/// A command in a message begins after one of these.
const BEFORE: [&str; 7] = ["\"", "`", ": ", ", ", "or ", "; ", "\\n"];
const ENDS: [char; 10] = ['"', '`', ',', ';', ':', '.', '|', '(', ')', '\\'];

fn wrong_in(programs: &[Command], line: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    for program in programs {
        let start = format!("{} ", program.get_name());
        for (at, _) in
            line.match_indices(&start).filter(|(at, _)| BEFORE.iter().any(|it| line[..*at].ends_with(it)))
        {
            let text = line[at + start.len()..].split(ENDS).next().unwrap_or_default();
            wrong.extend(unknown_word(program, text).map(|word| format!("{start}{text}: {word}")));
        }
    }
    wrong
}

fn unknown_word<'t>(program: &Command, text: &'t str) -> Option<&'t str> {
    let mut words = text.split_whitespace().take_while(|word| !matches!(*word, "or" | "and")).peekable();
    // Otherwise it is a sentence about the program.
    let mut command = words
        .next_if(|word| !word.starts_with('-'))
        .map_or(Some(program), |it| program.find_subcommand(it))?;
    while command.has_subcommands()
        && let Some(word) = words.next_if(|word| word.starts_with(char::is_lowercase))
    {
        match command.find_subcommand(word) {
            Some(below) => command = below,
            None if command.is_subcommand_required_set() => return Some(word),
            None => break,
        }
    }
    let exists = |name: &str| {
        let names = command
            .get_arguments()
            .flat_map(|it| it.get_all_aliases().into_iter().flatten().chain(it.get_long()));
        name.contains('{') || names.into_iter().any(|known| known == name)
    };
    words.find(|word| word.strip_prefix("--").is_some_and(|it| !exists(it.split('=').next().unwrap_or(it))))
}

fn wrong_below(programs: &[Command], folder: &Path, wrong: &mut Vec<String>) {
    for path in fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path()) {
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        }
        if path.is_dir() {
            wrong_below(programs, &path, wrong);
        } else if path.extension().is_some_and(|it| it == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let found = text
                .lines()
                .take_while(|line| *line != "mod tests {")
                .flat_map(|line| wrong_in(programs, line));
            wrong.extend(found.map(|why| format!("{}: {why}", path.display())));
        }
    }
}

fn programs() -> Vec<Command> {
    let mut programs: Vec<Command> = dist::programs().into_iter().map(|(program, _)| program).collect();
    // This gives the subcommands the global options.
    programs.iter_mut().for_each(Command::build);
    programs
}

#[test]
fn every_command_in_a_message_exists() {
    let (programs, mut wrong) = (programs(), Vec::new());
    for folder in fs::read_dir(crate::root()).unwrap().map(|entry| entry.unwrap().path()) {
        if !folder.ends_with("xtask") {
            wrong_below(&programs, &folder.join("src"), &mut wrong);
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn unknown_subcommands_and_options_are_found() {
    let programs = programs();
    for line in [
        "\"pvc vm modify {} --ssh-key FILE gives it one\"",
        "\"see `pvc vm fly`\"",
        "\"a, or pvc node list --al\"",
    ] {
        assert_eq!(wrong_in(&programs, line).len(), 1, "{line}");
    }
    for line in [
        "\"pvc task list shows how far it is\"",
        "\"pvc vm start {name} --no-wait --quiet\"",
        "\"pvc is too old\"",
    ] {
        assert!(wrong_in(&programs, line).is_empty(), "{line}");
    }
}
