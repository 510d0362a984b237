//! Checks that docs/cli.md matches the program's commands.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::builder::PossibleValue;
use clap::{Arg, Command};

const BEGIN: &str = "<!-- commands: begin -->\n";
const END: &str = "<!-- commands: end -->";

fn path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/cli.md")
}

fn guide() -> String {
    std::fs::read_to_string(path()).unwrap()
}

/// Text of the program as Markdown. Its backticks are Markdown's.
fn escaped(text: &str) -> String {
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`").replace('\n', " ")
}

fn value_name(argument: &Arg) -> String {
    argument.get_value_names().map_or(argument.get_id().as_str(), |names| names[0].as_str()).to_uppercase()
}

fn usage(command: &Command, words: &str) -> String {
    let mut usage = words.to_owned();
    for argument in command.get_positionals().filter(|argument| !argument.is_hide_set()) {
        let several = if argument.get_num_args().is_some_and(|n| n.max_values() > 1) { "…" } else { "" };
        let name = value_name(argument) + several;
        let shown = if argument.is_required_set() { format!(" {name}") } else { format!(" [{name}]") };
        usage.push_str(&shown);
    }
    usage
}

/// One line of a list, for an option or a positional argument.
fn item(argument: &Arg) -> String {
    let takes_value = argument.get_action().takes_values();
    let mut names = Vec::from_iter(argument.get_short().map(|letter| format!("-{letter},")));
    names.extend(argument.get_long().map(|long| format!("--{long}")));
    names.extend(takes_value.then(|| value_name(argument)));
    let mut help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let values = argument.get_possible_values();
    let values: Vec<&str> =
        values.iter().filter(|value| !value.is_hide_set()).map(PossibleValue::get_name).collect();
    if takes_value && !values.is_empty() {
        write!(help, " [values: {}]", values.join(", ")).unwrap();
    }
    if let Some(default) = argument.get_default_values().first().filter(|_| takes_value) {
        write!(help, " [default: {}]", default.display()).unwrap();
    }
    format!("- `{}`: {}\n", names.join(" "), escaped(help.trim()))
}

fn items<'c>(arguments: impl Iterator<Item = &'c Arg>) -> String {
    let is_listed = |argument: &&Arg| {
        let is_explained = argument.get_help().is_some() || !argument.get_possible_values().is_empty();
        is_explained && !argument.is_hide_set() && argument.get_id() != "help"
    };
    let list: String = arguments.filter(is_listed).map(item).collect();
    if list.is_empty() { list } else { format!("\n{list}") }
}

/// Adds each command below this one, with its description and options.
fn describe(command: &Command, words: &str, text: &mut String) {
    if command.has_subcommands() {
        for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
            describe(below, &format!("{words} {}", below.get_name()), text);
        }
        return;
    }
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let aliases: String = command.get_visible_aliases().map(|alias| format!(" Alias: `{alias}`.")).collect();
    let about = escaped(about.trim_end_matches('.'));
    writeln!(text, "\n#### `{}`\n\n{about}.{aliases}", usage(command, words)).unwrap();
    text.push_str(&items(command.get_arguments().filter(|argument| !argument.is_global_set())));
}

fn all_commands() -> String {
    let mut command = pvc_cli::command();
    command.build();
    let mut text = format!("\n### Options of every command\n{}", items(command.get_arguments()));
    for noun in command.get_subcommands().filter(|noun| !noun.is_hide_set()) {
        writeln!(text, "\n### {}", noun.get_name()).unwrap();
        describe(noun, &format!("pvc {}", noun.get_name()), &mut text);
    }
    text + "\n"
}

#[test]
fn the_guide_has_every_command() {
    let guide = guide();
    let (before, rest) = guide.split_once(BEGIN).unwrap();
    let (_, after) = rest.split_once(END).unwrap();
    let fresh = format!("{before}{BEGIN}{}{END}{after}", all_commands());
    if guide != fresh && std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path(), &fresh).unwrap();
        return;
    }
    assert!(
        guide == fresh,
        "docs/cli.md is not what pvc is; make it so by: UPDATE_DOCS=1 cargo nextest run -p pvc-cli guide"
    );
}

#[test]
fn the_guide_has_every_exit_code() {
    let help = pvc_cli::command().get_after_help().unwrap().to_string();
    let guide = guide();
    let codes: Vec<_> = help.lines().skip(1).filter_map(|line| line.trim().split_once("  ")).collect();
    assert_eq!(codes.len(), 10);
    for (code, meaning) in codes {
        let row = format!("| {code} | {meaning} |");
        assert!(guide.contains(&row), "docs/cli.md lacks: {row}");
    }
}
