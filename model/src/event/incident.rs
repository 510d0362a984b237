//! The events of a node's failure and of the recovery from it, as data. Events are stored as sentences, also by earlier
//! releases, so the sentences are written and read with the same constants. Changing one needs its old form here too.

pub(super) const UNREACHABLE: &str = "it became unreachable";
const UNREACHABLE_IN_0_1: &str = "it fell silent";
pub(super) const REACHABLE: &str = "it is reachable again";
pub(super) const FENCE_BEGAN: &str = "its fence began";
pub(super) const FENCE_CANCELLED: &str = "its fence was cancelled";
pub(super) const FENCED: &str = "it is fenced";
pub(super) const PLACED: &str = "it is placed on ";
pub(super) const AFTER: &str = ", after ";
pub(super) const WAS_FENCED: &str = ", which was fenced";
pub(super) const RUNS: &str = "it runs on ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident<'a> {
    Unreachable,
    Reachable,
    FenceBegan,
    FenceCancelled,
    Fenced,
    /// A VM of a fenced node was placed on another.
    Recovered {
        from: &'a str,
        to: &'a str,
    },
    Running,
}

impl<'a> Incident<'a> {
    pub fn of(topic: &str, text: &'a str) -> Option<Self> {
        match topic {
            "contact" if text == UNREACHABLE || text == UNREACHABLE_IN_0_1 => Some(Incident::Unreachable),
            "contact" if text == REACHABLE => Some(Incident::Reachable),
            "fence" if text.starts_with(FENCE_BEGAN) => Some(Incident::FenceBegan),
            "fence" if text.starts_with(FENCE_CANCELLED) => Some(Incident::FenceCancelled),
            "fence" if text.starts_with(FENCED) => Some(Incident::Fenced),
            "state" if text.starts_with(RUNS) => Some(Incident::Running),
            "placement" => {
                let (to, from) = text.strip_prefix(PLACED)?.split_once(WAS_FENCED)?.0.split_once(AFTER)?;
                Some(Incident::Recovered { from, to })
            }
            _ => None,
        }
    }
}
