//! Prints lists, once or continuously (`--watch`). A change event only triggers a new query of the list, so the filters
//! and numbers always come from the cluster.
//!
//! On a terminal the list is redrawn. Otherwise lines are appended: one row for each changed object, with `-o json` the
//! whole reply on one line, with `-o yaml` the whole reply as one document.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use pvc_proto::call::{Call, ListAnswer, ListRequest, ObjectMessage, StreamCall};
use serde::Serialize;

use crate::args::{Output, Watch};
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::output::Tone;
use crate::output::page::paint;
use crate::show;
use crate::show::words::name;

/// Waiting time after a change event, so that changes in quick succession are shown together.
const SETTLE: Duration = Duration::from_millis(200);
/// Refresh interval, for numbers that change without an event.
const REFRESH: Duration = Duration::from_secs(2);
/// Waiting time before a failed watch is started again.
const RETRY: Duration = Duration::from_secs(1);

/// A list of objects of one kind: the options of a command.
pub trait Listing {
    type Request: ListRequest<Answer: ListAnswer<Object: ObjectMessage> + Serialize>;
    /// The request of a watch that reports changes of these objects.
    type Watch: StreamCall;

    /// The request for the first page.
    fn request(&self) -> Self::Request;

    /// `None`: the API has no watch for this list.
    fn watch(&self, start_revision: u64) -> Option<Self::Watch>;

    fn table(objects: &[&Object<Self>], colour: bool) -> String {
        show::plain::table(objects.iter().copied(), colour)
    }
}

type Answer<L> = <<L as Listing>::Request as Call>::Answer;
type Object<L> = <Answer<L> as ListAnswer>::Object;

/// Fetches all pages of the list.
pub async fn fetch<L: Listing>(cx: &mut Context<'_>, listing: &L) -> Result<Answer<L>, Failure> {
    all_pages(cx, || listing.request()).await
}

pub async fn all_pages<R: ListRequest<Answer: ListAnswer>>(
    cx: &mut Context<'_>,
    first: impl Fn() -> R,
) -> Result<R::Answer, Failure> {
    let mut all = cx.call(first()).await?;
    while !all.next_page_token().is_empty() {
        let mut request = first();
        request.set_page_token(all.next_page_token().to_owned());
        all.append(cx.call(request).await?);
    }
    Ok(all)
}

/// Prints the list once, or continuously with `--watch`.
pub async fn run<L: Listing>(cx: &mut Context<'_>, listing: &L, watch: Watch) -> Result<(), Failure> {
    if watch.watch {
        return follow(cx, listing).await;
    }
    let reply = fetch(cx, listing).await?;
    let objects: Vec<&Object<L>> = reply.objects().iter().collect();
    cx.reply(&reply, |colour| L::table(&objects, colour), || names::<L>(&objects))
}

fn names<L: Listing>(objects: &[&Object<L>]) -> Vec<String> {
    objects.iter().map(|object| name(object.meta()).to_owned()).collect()
}

/// Runs until the user presses Ctrl-C, which is the normal way to end a watch, or until the output is closed.
async fn follow<L: Listing>(cx: &mut Context<'_>, listing: &L) -> Result<(), Failure> {
    let mut shown = Shown::default();
    let mut wakes: Option<BoxStream<'static, ()>> = None;
    let mut troubled = false;
    loop {
        let pause = match fetch(cx, listing).await {
            Ok(reply) => {
                troubled = false;
                shown.show::<L>(cx, &reply)?;
                if wakes.is_none()
                    && let Some(watch) = listing.watch(reply.revision())
                {
                    // The command continues without a watch, because the list is also read periodically.
                    wakes = cx.session()?.stream(watch).await.ok().map(wakes_of);
                }
                if wakes.is_none() { RETRY } else { REFRESH }
            }
            Err(failure) if failure.exit == Exit::Unreachable && !shown.never => {
                if !troubled {
                    cx.io.note(format!("{}; trying again", failure.detail));
                }
                troubled = true;
                RETRY
            }
            Err(failure) => return Err(failure),
        };
        tokio::select! {
            woken = next(&mut wakes) => {
                if woken {
                    tokio::time::sleep(SETTLE).await;
                    drain(&mut wakes);
                } else {
                    wakes = None;
                    tokio::time::sleep(RETRY).await;
                }
            }
            () = tokio::time::sleep(pause) => {}
            _ = tokio::signal::ctrl_c() => return Ok(()),
        }
    }
}

/// Returns true after a change, and false when the watch has ended. Without a watch, it never returns.
async fn next(wakes: &mut Option<BoxStream<'static, ()>>) -> bool {
    match wakes {
        Some(stream) => stream.next().await.is_some(),
        None => std::future::pending().await,
    }
}

fn drain(wakes: &mut Option<BoxStream<'static, ()>>) {
    use futures::FutureExt;
    if let Some(stream) = wakes {
        while let Some(Some(())) = stream.next().now_or_never() {}
    }
}

/// What is on the screen or has been printed.
struct Shown {
    never: bool,
    revisions: BTreeMap<String, u64>,
}

impl Default for Shown {
    fn default() -> Shown {
        Shown { never: true, revisions: BTreeMap::new() }
    }
}

impl Shown {
    fn show<L: Listing>(&mut self, cx: &mut Context<'_>, reply: &Answer<L>) -> Result<(), Failure> {
        let objects = reply.objects();
        let key = |object: &Object<L>| {
            object.meta().map_or((String::new(), 0), |meta| (meta.name.clone(), meta.revision))
        };
        let now: BTreeMap<String, u64> = objects.iter().map(key).collect();
        let changed: Vec<&Object<L>> = objects
            .iter()
            .filter(|object| {
                let (name, revision) = key(object);
                self.revisions.get(&name) != Some(&revision)
            })
            .collect();
        let gone: Vec<&String> = self.revisions.keys().filter(|name| !now.contains_key(*name)).collect();
        let colour = cx.io.out_colour();
        let news = self.never || !changed.is_empty() || !gone.is_empty();
        match cx.global.output {
            Output::Table if cx.io.out_terminal => {
                let all: Vec<&Object<L>> = objects.iter().collect();
                redraw(cx, &L::table(&all, colour))?;
            }
            Output::Table if self.never => {
                cx.io.out.write_all(L::table(&changed, colour).as_bytes())?;
            }
            Output::Table => {
                if !changed.is_empty() {
                    // Skip the table's header, which has already been printed.
                    for line in L::table(&changed, colour).lines().skip(1) {
                        cx.io.line(line)?;
                    }
                }
                for name in &gone {
                    cx.io.line(format!("{name}  gone"))?;
                }
            }
            Output::Json if news => output::watched_json(cx.io, reply)?,
            Output::Yaml if news => output::watched_yaml(cx.io, reply)?,
            Output::Name => {
                for name in names::<L>(&changed) {
                    cx.io.line(name)?;
                }
            }
            Output::Json | Output::Yaml => {}
        }
        cx.io.out.flush()?;
        self.revisions = now;
        self.never = false;
        Ok(())
    }
}

/// Redraws from the top of the screen. Each line is cleared just before it is written, which avoids flicker.
fn redraw(cx: &mut Context<'_>, table: &str) -> Result<(), Failure> {
    let mut text = String::from("\x1b[H");
    for line in table.lines() {
        text.push_str(line);
        text.push_str("\x1b[K\n");
    }
    text.push_str(&paint("Ctrl-C ends", Tone::Dim, cx.io.out_colour()));
    text.push_str("\x1b[K\n\x1b[J");
    cx.io.out.write_all(text.as_bytes())?;
    Ok(())
}

/// Reduces the messages of a watch to events without content. The stream ends if the watch fails.
fn wakes_of<M: Send + 'static>(changes: tonic::Streaming<M>) -> BoxStream<'static, ()> {
    changes.take_while(|change| std::future::ready(change.is_ok())).map(|_| ()).boxed()
}
