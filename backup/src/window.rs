//! Runs a few blocking calls at once, and returns their results in order.

use std::collections::VecDeque;
use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// It is never dropped, so the program can end while a thread hangs in a dead mount.
pub static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("threads can be started")
});

pub struct Window<T> {
    running: VecDeque<JoinHandle<T>>,
    size: usize,
}

impl<T: Send + 'static> Window<T> {
    pub fn new(size: usize) -> Self {
        Window { running: VecDeque::new(), size }
    }

    /// Returns the oldest result if the window was full.
    pub fn push(&mut self, call: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let oldest = if self.running.len() >= self.size { self.pop() } else { None };
        self.running.push_back(RUNTIME.spawn_blocking(call));
        oldest
    }

    pub fn pop(&mut self) -> Option<T> {
        let joined = RUNTIME.block_on(self.running.pop_front()?);
        Some(joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())))
    }
}

/// Like `Iterator::map`, with `size` calls at once.
pub fn map<I: Send + 'static, T: Send + 'static>(
    items: impl IntoIterator<Item = I>,
    size: usize,
    call: impl Fn(I) -> T + Clone + Send + 'static,
) -> impl Iterator<Item = T> {
    let (mut items, mut window) = (items.into_iter().fuse(), Window::new(size));
    std::iter::from_fn(move || {
        let call = |item| {
            let call = call.clone();
            window.push(move || call(item))
        };
        items.find_map(call).or_else(|| window.pop())
    })
}
