//! Refusals advise only commands that exist. The check of the manual can't see those that are put together at run time.

use pvc_model::Rejection;
use pvc_model::change::Collection;

#[test]
fn a_missing_object_of_any_kind_advises_a_real_command() {
    let nouns = Collection::ALL.iter().map(|collection| collection.noun()).chain(["osd"]);
    let is_wrong = |help: &String| {
        let command = help.split('`').nth(1).expect("a command");
        pvc_cli::command().try_get_matches_from(command.split(' ')).is_err()
    };
    let wrong: Vec<String> =
        nouns.map(|noun| Rejection::not_found(format!("{noun}/x")).help).filter(is_wrong).collect();
    assert_eq!(wrong, [""; 0]);
}
