//! Parsers for what users write: sizes, durations and text files. All programs use them, so that they accept
//! the same forms. Invalid input is never guessed at. The refusal repeats the input and gives an example.

mod clip;
mod duration;
mod number;
#[cfg(test)]
mod properties;
mod shown;
mod size;
mod task_title;
mod text;

pub use clip::clip;
pub use duration::{DurationError, parse_duration};
pub use number::Decimal;
pub use shown::{counted, disk_label, listed, show_bytes, show_seconds};
pub use size::{SizeError, parse_bytes, parse_mib};
pub use task_title::task_title;
pub use text::{TextError, first_line, text};
