//! Lists: filters by regular expression, pages, and the queue in which lists wait.

use std::sync::Arc;

use pvc_model::{Name, Rejection};
use regex::{Regex, RegexBuilder};
use tokio::sync::{Mutex, Semaphore};
use tonic::Status;

use super::shared::refuse;
use crate::status;

/// The largest page, which is also the size if the request has none.
pub const PAGE_SIZE_MAX: usize = 1000;
/// A page of large objects ends early, so that it passes through a gateway.
const PAGE_BYTES: usize = 32 << 20;
/// Longest filter, in bytes.
const FILTER_BYTES_MAX: usize = 256;
/// Memory limit for a compiled filter.
const FILTER_COMPILED_BYTES_MAX: usize = 1 << 18;

/// A full page of VMs takes about 5 ms, so the last list waits for a second or two.
const LISTS_WAITING_MAX: usize = 256;

/// One page is built at a time, so that lists leave the other threads to other calls. Clones share the queue.
#[derive(Clone)]
pub struct ListQueue(Arc<(Semaphore, Mutex<()>)>);

impl Default for ListQueue {
    fn default() -> Self {
        ListQueue(Arc::new((Semaphore::new(LISTS_WAITING_MAX), Mutex::new(()))))
    }
}

impl ListQueue {
    pub(super) async fn run<T>(&self, build: impl FnOnce() -> T) -> Result<T, Status> {
        let (places, building) = &*self.0;
        let _place = places.try_acquire().map_err(|_| status::busy("too many lists are waiting"))?;
        let _building = building.lock().await;
        Ok(build())
    }
}

/// A filter for names. None: all names match.
pub fn name_filter(pattern: &str) -> Result<Option<Regex>, Status> {
    let bad = |detail: String| {
        let help = "a regular expression, such as '^web[0-9]+$'";
        refuse(Rejection::invalid("name-filter", "request", format!("name_filter: {detail}")).help(help))
    };
    if pattern.is_empty() {
        return Ok(None);
    }
    if pattern.len() > FILTER_BYTES_MAX {
        return Err(bad(format!("at most {FILTER_BYTES_MAX} bytes, not {}", pattern.len())));
    }
    let compiled = RegexBuilder::new(pattern).size_limit(FILTER_COMPILED_BYTES_MAX).build();
    compiled.map(Some).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => bad("it is too complex".to_owned()),
        // The last line of the message describes the error. The lines above only mark the place, which needs
        // a terminal.
        other => bad(other.to_string().lines().last().unwrap_or("it is not valid").trim().to_owned()),
    })
}

/// The position and size of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub size: usize,
    /// The list continues after this key.
    pub after: Option<String>,
    /// Revision of the previous page. 0 for the first page.
    pub revision: u64,
}

impl Page {
    /// `token` is "REVISION.KEY". Clients must not interpret it.
    pub fn parse(size: u32, token: &str) -> Result<Self, Status> {
        let size = size as usize;
        if size > PAGE_SIZE_MAX {
            let detail = format!("page_size: 0 to {PAGE_SIZE_MAX}, not {size}");
            return Err(refuse(Rejection::invalid("out-of-range", "request", detail)));
        }
        let size = if size == 0 { PAGE_SIZE_MAX } else { size };
        if token.is_empty() {
            return Ok(Page { size, after: None, revision: 0 });
        }
        let parsed = token.split_once('.').and_then(|(revision, key)| Some((revision.parse().ok()?, key)));
        match parsed {
            Some((revision, key)) if !key.is_empty() => {
                Ok(Page { size, after: Some(key.to_owned()), revision })
            }
            _ => {
                let detail = "page_token: must be the next_page_token of an earlier answer";
                Err(refuse(Rejection::invalid("page-token", "request", detail)))
            }
        }
    }

    /// The name after which the list continues. For lists that are sorted by name.
    pub fn after_name(&self) -> Result<Option<Name>, Status> {
        let Some(after) = &self.after else { return Ok(None) };
        after.parse().map(Some).map_err(|_| {
            let detail = "page_token: must be the next_page_token of an earlier answer";
            refuse(Rejection::invalid("page-token", "request", detail))
        })
    }

    /// Takes one page from the matching objects. Also returns the token for the next page, which is empty if
    /// there is none.
    pub fn cut<T>(
        &self,
        matching: impl Iterator<Item = T>,
        revision: u64,
        key: impl Fn(&T) -> String,
    ) -> (Vec<T>, String) {
        self.cut_sized(matching, revision, key, |_| 0)
    }

    /// Like `cut`, for objects that can be large.
    pub fn cut_sized<T>(
        &self,
        mut matching: impl Iterator<Item = T>,
        revision: u64,
        key: impl Fn(&T) -> String,
        mut bytes: impl FnMut(&T) -> usize,
    ) -> (Vec<T>, String) {
        let (mut page, mut total) = (Vec::new(), 0);
        while page.len() < self.size
            && total < PAGE_BYTES
            && let Some(object) = matching.next()
        {
            total += bytes(&object);
            page.push(object);
        }
        let more = matching.next().is_some();
        let token = page.last().filter(|_| more).map(|last| format!("{revision}.{}", key(last)));
        (page, token.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_limited_and_explained() {
        assert!(name_filter("").expect("none").is_none());
        assert!(name_filter("^web[0-9]+$").expect("a filter").expect("some").is_match("web12"));
        let message = |pattern: &str| name_filter(pattern).expect_err("refused").message().to_owned();
        assert!(message("web[").contains("unclosed character class"), "{}", message("web["));
        assert!(message(&"a".repeat(300)).contains("at most 256 bytes"));
        assert!(message("(a{500}){500}").contains("too complex"));
    }

    #[tokio::test]
    async fn a_full_queue_refuses_at_once_and_serves_the_rest() {
        let queue = ListQueue::default();
        let building = queue.0.1.lock().await;
        let mut lists: Vec<_> = (0..LISTS_WAITING_MAX).map(|_| Box::pin(queue.run(|| ()))).collect();
        for list in &mut lists {
            assert!(futures::poll!(tokio::task::unconstrained(list)).is_pending());
        }
        assert_eq!(queue.run(|| ()).await.expect_err("refused").code(), tonic::Code::ResourceExhausted);
        drop(building);
        assert!(futures::future::join_all(lists).await.iter().all(Result::is_ok));
        queue.run(|| ()).await.expect("there is room again");
    }

    #[test]
    fn pages_follow_each_other() {
        let names: Vec<String> = (0..5).map(|i| format!("vm{i}")).collect();
        let page = Page::parse(2, "").expect("a page");
        let (first, token) = page.cut(names.iter(), 9, |name| (*name).clone());
        assert_eq!((first.len(), token.as_str()), (2, "9.vm1"));
        let next = Page::parse(2, &token).expect("a page");
        assert_eq!((next.revision, next.after.as_deref()), (9, Some("vm1")));
        assert_eq!(page.cut_sized(names.iter(), 9, |name| (*name).clone(), |_| PAGE_BYTES).1, "9.vm0");
        let rest = names.iter().skip(4);
        assert_eq!(next.cut(rest, 9, |name| (*name).clone()).1, "");
        for bad in ["x", "9.", "-1.a", "a.b"] {
            assert!(Page::parse(0, bad).is_err(), "{bad}");
        }
        assert!(Page::parse(1001, "").is_err());
    }
}
