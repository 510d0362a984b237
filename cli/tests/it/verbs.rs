//! The same five verbs work for every noun that has the action.

use clap::Command;

const SYNONYMS: [(&[&str], &[&str]); 4] = [
    (&["create"], &["add", "define", "deploy"]),
    (&["list", "info"], &["ls", "get", "show", "detail"]),
    (&["modify"], &["update", "set"]),
    (&["remove"], &["delete", "revoke", "clear", "destroy"]),
];
/// These words mean something else there.
const EXCEPTIONS: [&str; 2] = ["pvc storage osd set", "pvc cluster voter add"];

fn missing(noun: &Command, words: &str) -> Vec<String> {
    let mut found = Vec::new();
    for below in noun.get_subcommands() {
        let path = format!("{words} {}", below.get_name());
        let synonyms = SYNONYMS.iter().find(|(_, others)| others.contains(&below.get_name()));
        if let Some((verbs, _)) = synonyms.filter(|_| !EXCEPTIONS.contains(&path.as_str()))
            && verbs.iter().all(|verb| noun.find_subcommand(verb).is_none())
        {
            found.push(format!("{path} needs the alias {}", verbs.join(" or ")));
        }
        found.extend(missing(below, &path));
    }
    found
}

#[test]
fn every_action_has_its_usual_verb() {
    assert_eq!(missing(&pvc_cli::command(), "pvc"), [""; 0]);
}
