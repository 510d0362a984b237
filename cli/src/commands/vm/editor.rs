//! `pvc vm edit`.

use std::io::Write as _;
use std::process::Command;

use super::edit;
use super::get;
use crate::args::vm::Expected;
use crate::args::vm_edit::Modify;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::spec;

/// Opens the spec in the user's editor, and makes the VM as the file is then.
pub async fn edit(cx: &mut Context<'_>, name: String) -> Result<(), Failure> {
    let subject = format!("vm/{name}");
    let failed = |error: std::io::Error| Failure::new(Exit::Other, &subject, error.to_string());
    let vm = get(cx, &name).await?;
    let before = spec::write_yaml(&vm.spec.clone().unwrap_or_default())?;
    let mut file =
        tempfile::Builder::new().prefix(&format!("{name}-")).suffix(".yaml").tempfile().map_err(failed)?;
    file.write_all(before.as_bytes()).map_err(failed)?;
    let editor = ["VISUAL", "EDITOR"].into_iter().filter_map(std::env::var_os).find(|one| !one.is_empty());
    let editor = editor.unwrap_or_else(|| "editor".into());
    // The variable may contain options: EDITOR="code --wait".
    #[expect(
        clippy::disallowed_methods,
        reason = "an editor needs the user's terminal, and all the time in the world"
    )]
    let opened = Command::new("sh").args(["-c", "$0 \"$1\""]).arg(&editor).arg(file.path()).status();
    if !opened.map_err(failed)?.success() {
        let editor = editor.to_string_lossy();
        return Err(Failure::new(
            Exit::Interrupted,
            &subject,
            format!("{editor} has failed; nothing was changed"),
        ));
    }
    if std::fs::read_to_string(file.path()).map_err(failed)? == before {
        return cx.done(&vm, &name, format!("{subject} stays as it is"));
    }
    let modify = Modify {
        vm: name,
        file: Some(file.path().to_owned()),
        expected: Expected { expected_revision: vm.meta.map_or(0, |meta| meta.revision) },
        ..Modify::default()
    };
    let modified = edit::modify(cx, modify).await;
    modified.map_err(|failure| match file.keep() {
        // What was typed must not be lost.
        Ok((_, path)) => {
            let help = format!("{}\nyour text is in {}", failure.help, path.display());
            failure.help(help.trim_start())
        }
        Err(_) => failure,
    })
}
