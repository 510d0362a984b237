//! The later steps of a task have the rights of who has requested it.

use super::admin_only;
use crate::command::draft::Draft;
use crate::name::Name;
use crate::rejection::Rejection;

/// Makes all changes of `change`, or none. The task's own claims are not in its way.
pub(in crate::command) fn on_behalf_of(
    draft: &mut Draft<'_>,
    task: &Name,
    change: impl FnOnce(&mut Draft<'_>) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    let before = draft.world.clone();
    let mut own = Draft::new(&before, "", draft.context);
    own.task = Some(task.clone());
    change(&mut own)?;
    let changes = own.finish();
    if before.task(task)?.below_admin {
        admin_only::refuse_changes(&before, &changes)?;
    }
    draft.include(&changes);
    Ok(())
}

/// Refuses at the request what a later step would refuse. It changes nothing.
pub(in crate::command) fn rehearse(
    draft: &mut Draft<'_>,
    task: &Name,
    change: impl FnOnce(&mut Draft<'_>) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    on_behalf_of(&mut Draft::new(&draft.world, "", draft.context), task, change)
}
