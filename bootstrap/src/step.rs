//! Steps that bring a host into the desired state. Each step can be interrupted at any moment and run again.
//!
//! ```text
//!        ┌────────┐ in place ┌──────┐
//!  ─────▶│ check  ├─────────▶│ done │
//!        └───┬────┘          └──────┘
//!            │ missing          ▲
//!            ▼                  │ in place
//!        ┌────────┐          ┌──┴───┐ missing
//!        │  act   ├─────────▶│check ├────────▶ error: the step did not take
//!        └────────┘          └──────┘
//! ```
//! There is no record of completed steps; each check examines the host itself. Therefore a first run, a repeated run,
//! and a run after a crash use the same code. A step may rely on the steps before it.

use async_trait::async_trait;

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// The step's work is already done.
    InPlace,
    /// The step's work is missing. The text describes it for the user.
    Missing(String),
}

/// A step. All steps of a list share a context `C`.
#[async_trait]
pub trait Step<C: Send + Sync>: Send + Sync {
    /// A short name for the step's work, such as "cluster CA".
    fn name(&self) -> &'static str;

    /// Checks whether the step's work is done, without changing anything. Returns an error if the work would overwrite
    /// something important, such as another cluster's identity.
    async fn check(&self, context: &mut C) -> anyhow::Result<Finding>;

    /// Does the work. May be interrupted at any point. In that case, [`Step::check`] must return `Missing`.
    async fn act(&self, context: &mut C) -> anyhow::Result<()>;
}

/// Why a list of steps stopped.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error("step \"{step}\" could not check the current state")]
    Check {
        step: &'static str,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error(
        "step \"{step}\" failed; run the same command again when the cause is repaired: it continues here"
    )]
    Act {
        step: &'static str,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("step \"{step}\" was carried out, but this is still missing: {missing}")]
    DidNotTake { step: &'static str, missing: String },
}

/// Runs the steps in order and reports each to `progress` in one line. Returns how many steps had work to do.
pub async fn run<C: Send + Sync>(
    steps: &[Box<dyn Step<C>>],
    context: &mut C,
    progress: &mut (dyn FnMut(&str) + Send),
) -> Result<usize, StepError> {
    let mut acted = 0;
    for step in steps {
        let name = step.name();
        let check_failed = |source: anyhow::Error| StepError::Check { step: name, source: source.into() };
        let missing = match step.check(context).await.map_err(check_failed)? {
            Finding::InPlace => {
                progress(&format!("{name}: in place"));
                continue;
            }
            Finding::Missing(missing) => missing,
        };
        progress(&format!("{name}: setting up: {missing}"));
        step.act(context).await.map_err(|source| StepError::Act { step: name, source: source.into() })?;
        acted += 1;
        if let Finding::Missing(missing) = step.check(context).await.map_err(check_failed)? {
            return Err(StepError::DidNotTake { step: name, missing });
        }
    }
    Ok(acted)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test data: three numbers. A step raises its own number to 2 in two moves, and a crash may follow each of them.
    #[derive(Debug, Default, Clone, PartialEq, Eq)]
    struct World {
        done: [u8; 3],
        moves_left: usize,
    }

    struct Raise {
        index: usize,
        to: u8,
    }

    #[async_trait]
    impl Step<World> for Raise {
        fn name(&self) -> &'static str {
            ["first", "second", "third"][self.index]
        }

        async fn check(&self, world: &mut World) -> anyhow::Result<Finding> {
            if self.index > 0 && world.done[self.index - 1] < 2 {
                anyhow::bail!("the step before is not done");
            }
            Ok(match world.done[self.index] {
                2 => Finding::InPlace,
                now => Finding::Missing(format!("at {now}")),
            })
        }

        async fn act(&self, world: &mut World) -> anyhow::Result<()> {
            for value in 1..=self.to {
                if world.moves_left == 0 {
                    anyhow::bail!("power cut");
                }
                world.moves_left -= 1;
                world.done[self.index] = value;
            }
            Ok(())
        }
    }

    fn steps(to: u8) -> Vec<Box<dyn Step<World>>> {
        (0..3).map(|index| Box::new(Raise { index, to }) as Box<dyn Step<World>>).collect()
    }

    async fn run_quietly(steps: &[Box<dyn Step<World>>], world: &mut World) -> Result<usize, StepError> {
        run(steps, world, &mut |_| ()).await
    }

    #[tokio::test]
    async fn interrupted_anywhere_and_run_again_the_end_is_the_same() {
        for cut_after in 0..6 {
            let mut world = World { moves_left: cut_after, ..World::default() };
            let error = run_quietly(&steps(2), &mut world).await.unwrap_err();
            assert!(matches!(error, StepError::Act { .. }), "{error}");
            world.moves_left = 100;
            run_quietly(&steps(2), &mut world).await.unwrap();
            assert_eq!(world.done, [2, 2, 2], "cut after {cut_after}");
        }
    }

    #[tokio::test]
    async fn a_second_run_does_nothing_and_says_so() {
        let mut world = World { moves_left: 100, ..World::default() };
        assert_eq!(run_quietly(&steps(2), &mut world).await.unwrap(), 3);
        world.moves_left = 0;
        let mut lines = Vec::new();
        let acted = run(&steps(2), &mut world, &mut |line| lines.push(line.to_owned())).await;
        assert_eq!(acted.unwrap(), 0);
        assert_eq!(lines, ["first: in place", "second: in place", "third: in place"]);
    }

    #[tokio::test]
    async fn a_step_that_does_not_take_stops_the_list() {
        let mut world = World { moves_left: 100, ..World::default() };
        let error = run_quietly(&steps(1), &mut world).await.unwrap_err();
        assert_eq!(error.to_string(), "step \"first\" was carried out, but this is still missing: at 1");
        assert_eq!(world.done, [1, 0, 0]);
    }
}
