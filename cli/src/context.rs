//! The context of a running command: its streams, the global options and the connection, which is opened on first use.

use crate::args::{Global, Output};
use crate::call::Session;
use crate::failure::{Exit, Failure};
use crate::io::Io;
use crate::output;
use crate::output::safe::shown_lines;
use pvc_client::OnWait;
use pvc_proto::call::Call;
use serde::Serialize;

pub struct Context<'a> {
    pub io: &'a mut Io,
    pub global: Global,
    session: Option<Session>,
}

impl<'a> Context<'a> {
    pub fn new(io: &'a mut Io, global: Global) -> Context<'a> {
        Context { io, global, session: None }
    }

    /// Creates a context with a connection that is already open.
    pub fn with_session(io: &'a mut Io, global: Global, session: Session) -> Context<'a> {
        Context { io, global, session: Some(session) }
    }

    /// Returns the connection to the cluster, and opens it on first use.
    pub fn session(&mut self) -> Result<Session, Failure> {
        if let Some(session) = &self.session {
            return Ok(session.clone());
        }
        let on_wait = self.on_wait();
        let session = Session::open(self.global.connection.as_deref(), self.global.timeout, on_wait)?;
        if self.global.verbose {
            self.io.note(format!("connection {}", session.describe()));
        }
        self.session = Some(session.clone());
        Ok(session)
    }

    /// Makes a call. The type of the request says which one.
    pub async fn call<Q: Call>(&mut self, request: Q) -> Result<Q::Answer, Failure> {
        self.session()?.call(request).await
    }

    /// Closes the connection; the next call opens a new one. Needed when the certificate has changed.
    pub fn reconnect(&mut self) {
        self.session = None;
    }

    /// Returns the callback that reports what a call waits for. `None` with -q.
    pub fn on_wait(&self) -> Option<OnWait> {
        (!self.global.quiet).then(|| self.io.beside())
    }

    /// Whether the output format is a table. Only a table may show information that is not part of the reply.
    pub fn is_for_people(&self) -> bool {
        self.global.output == Output::Table
    }

    /// Prints a reply in the format selected by `-o`.
    pub fn reply<R: Serialize>(
        &mut self,
        reply: &R,
        table: impl FnOnce(bool) -> String,
        names: impl FnOnce() -> Vec<String>,
    ) -> Result<(), Failure> {
        match output::reply(self.io, self.global.output, reply, table, names) {
            // It would end the command as a success, without its further steps and its own exit code.
            Err(failure) if failure.is_broken_pipe() => Ok(()),
            printed => printed,
        }
    }

    /// Prints the result of an action: as a sentence in table format (nothing with -q), otherwise the reply.
    pub fn done<R: Serialize>(&mut self, reply: &R, name: &str, sentence: String) -> Result<(), Failure> {
        if self.global.quiet && self.global.output == Output::Table {
            return Ok(());
        }
        self.reply(reply, |_| shown_lines(&sentence).into_owned() + "\n", || vec![name.to_owned()])
    }

    /// Whether `confirm` waits for an answer.
    pub fn asks(&self) -> bool {
        self.io.in_terminal && !self.global.yes
    }

    /// Asks for confirmation before a destructive action. `what` is a sentence: "vm/web1 and its volumes are removed".
    pub fn confirm(&mut self, subject: &str, what: &str) -> Result<(), Failure> {
        if self.global.yes {
            return Ok(());
        }
        if !self.io.in_terminal {
            return Err(Failure::usage(
                subject,
                format!("this needs a confirmation, and there is no terminal to ask on: {}", what.trim_end()),
            )
            .rule("destruction-needs-yes")
            .help("use -y to confirm"));
        }
        let end = if what.ends_with('\n') { "" } else { ". " };
        if self.io.ask(&format!("{what}{end}Go on?")) {
            Ok(())
        } else {
            Err(Failure::new(Exit::Interrupted, subject, "not confirmed; nothing was changed"))
        }
    }
}
