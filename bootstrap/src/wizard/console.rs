//! Asks questions on a terminal: one line for each, without colours or cursor movements. So it works on a serial
//! console and with a screen reader.

use std::io::{self, BufRead, IsTerminal as _, Write};

/// The user has ended the input instead of answering, or the terminal is gone.
#[derive(Debug, thiserror::Error)]
#[error("there is no answer, so nothing was changed")]
pub struct Cancelled;

/// Where questions are asked.
pub struct Console {
    input: Box<dyn BufRead + Send>,
    output: Box<dyn Write + Send>,
    /// How a secret is read, so that it is not shown.
    read_secret: fn(&mut Console) -> io::Result<String>,
    /// How many questions were asked. Repeating one does not count.
    asked: usize,
}

impl Console {
    /// The terminal of this program. `None`: there is none, so nobody can answer.
    pub fn of_terminal() -> Option<Self> {
        (io::stdin().is_terminal() && io::stderr().is_terminal()).then(|| Console {
            input: Box::new(io::BufReader::new(io::stdin())),
            output: Box::new(io::stderr()),
            read_secret: |_| rpassword::read_password(),
            asked: 0,
        })
    }

    /// Reads answers from `input`, and writes questions to `output`.
    pub fn over(input: impl BufRead + Send + 'static, output: impl Write + Send + 'static) -> Self {
        let read_secret =
            |console: &mut Console| console.line().map_err(|_| io::ErrorKind::UnexpectedEof.into());
        Console { input: Box::new(input), output: Box::new(output), read_secret, asked: 0 }
    }

    pub fn asked(&self) -> usize {
        self.asked
    }

    pub fn tell(&mut self, text: &str) {
        // Without a terminal, the next question finds out.
        let _ = writeln!(self.output, "{text}");
    }

    /// Asks until `accept` takes the answer. Its error explains what is wrong. An empty answer means `default`.
    pub fn ask<T>(
        &mut self,
        question: &str,
        default: Option<&str>,
        accept: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, Cancelled> {
        self.asked += 1;
        loop {
            match default {
                Some(default) => write!(self.output, "{question} [{default}]: "),
                None => write!(self.output, "{question}: "),
            }
            .and_then(|()| self.output.flush())
            .map_err(|_| Cancelled)?;
            let line = self.line()?;
            let answer = match (line.trim(), default) {
                ("", Some(default)) => default,
                ("", None) => {
                    self.tell("  This needs an answer. Ctrl-C ends without changing anything.");
                    continue;
                }
                (answer, _) => answer,
            };
            match accept(answer) {
                Ok(taken) => return Ok(taken),
                Err(why) => self.tell(&format!("  {answer:?} can't be used: {why}")),
            }
        }
    }

    /// Asks for a secret, which is not shown. It may be empty.
    pub fn ask_secret(&mut self, question: &str) -> Result<String, Cancelled> {
        self.asked += 1;
        write!(self.output, "{question}: ").and_then(|()| self.output.flush()).map_err(|_| Cancelled)?;
        let secret = (self.read_secret)(self).map_err(|_| Cancelled)?;
        Ok(secret.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Asks for a yes or a no.
    pub fn confirm(&mut self, question: &str, default: bool) -> Result<bool, Cancelled> {
        let asked = self.asked;
        let answer = self.ask(question, Some(if default { "yes" } else { "no" }), |answer| {
            match answer.to_lowercase().as_str() {
                "y" | "yes" => Ok(true),
                "n" | "no" => Ok(false),
                _ => Err("answer yes or no".to_owned()),
            }
        });
        self.asked = asked;
        answer
    }

    fn line(&mut self) -> Result<String, Cancelled> {
        let mut bytes = Vec::new();
        match self.input.read_until(b'\n', &mut bytes) {
            Ok(0) | Err(_) => {
                // The end of the input leaves the cursor after the question.
                let _ = writeln!(self.output);
                Err(Cancelled)
            }
            Ok(_) => Ok(String::from_utf8_lossy_owned(bytes)),
        }
    }
}

#[cfg(test)]
pub mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    /// What the console has written.
    #[derive(Clone, Default)]
    pub struct Screen(Arc<Mutex<Vec<u8>>>);

    impl Screen {
        pub fn text(&self) -> String {
            String::from_utf8(self.0.lock().clone()).unwrap()
        }
    }

    impl Write for Screen {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// A console on which somebody types these lines.
    pub fn typing(lines: &str) -> (Console, Screen) {
        let screen = Screen::default();
        (Console::over(io::Cursor::new(lines.to_owned()), screen.clone()), screen)
    }

    fn number(text: &str) -> Result<u8, String> {
        text.parse().map_err(|_| "it is not a number up to 255".to_owned())
    }

    #[test]
    fn a_wrong_answer_is_explained_and_asked_again() {
        let (mut console, screen) = typing("300\n\n  7 \r\n");
        assert_eq!(console.ask("How many", None, number).unwrap(), 7);
        assert_eq!(console.asked(), 1);
        let text = screen.text();
        assert!(text.contains("\"300\" can't be used: it is not a number up to 255\nHow many: "), "{text}");
        assert!(text.contains("This needs an answer"), "{text}");
    }

    #[test]
    fn an_empty_answer_means_the_default_and_the_end_of_input_cancels() {
        let (mut console, screen) = typing("\nno\n");
        assert_eq!(console.ask("How many", Some("3"), number).unwrap(), 3);
        assert!(screen.text().starts_with("How many [3]: "));
        assert!(!console.confirm("Go on?", true).unwrap());
        assert_eq!(console.asked(), 1, "a confirmation is no question");
        assert!(console.ask("How many", Some("3"), number).is_err());
        assert!(console.confirm("Go on?", true).is_err(), "silence is no yes");
    }
}
