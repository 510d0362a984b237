//! A busy cluster sends each node two bookmarks a second. They must cause no call to the hypervisor.

use std::sync::Arc;

use tokio::sync::watch;

use super::link::{AssignmentStream, Assignments, LinkError};
use super::view::NodeView;

/// The next assignments. If the agent `is_settled`, bookmarks only advance the view. Cancel-safe.
pub(super) async fn skip(
    stream: &mut dyn AssignmentStream,
    view: &mut NodeView,
    view_out: &watch::Sender<Arc<NodeView>>,
    is_settled: bool,
) -> Result<Assignments, LinkError> {
    loop {
        let assignments = stream.next().await?;
        if !is_settled || !is_bookmark(&assignments, view) {
            return Ok(assignments);
        }
        view.revision = assignments.revision;
        view_out.send_replace(Arc::new(view.clone()));
    }
}

/// Whether it only brings a new revision. Each message repeats the incarnation, the feature level and the fence delay.
fn is_bookmark(assignments: &Assignments, view: &NodeView) -> bool {
    let bookmark = Assignments {
        revision: assignments.revision,
        incarnation: view.incarnation,
        level: view.level,
        fence_delay_seconds: view.fence_delay_seconds,
        ..Assignments::default()
    };
    *assignments == bookmark
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Messages(std::vec::IntoIter<Assignments>);

    #[async_trait::async_trait]
    impl AssignmentStream for Messages {
        async fn next(&mut self) -> Result<Assignments, LinkError> {
            Ok(self.0.next().expect("another message"))
        }
    }

    #[tokio::test]
    async fn only_news_reach_a_settled_agent() {
        let bookmark =
            |revision| Assignments { revision, level: 2, fence_delay_seconds: 30, ..Assignments::default() };
        let messages = vec![
            bookmark(1),
            bookmark(2),
            Assignments { count_guests: true, ..bookmark(3) },
            Assignments { incarnation: 1, ..bookmark(4) },
            Assignments { level: 3, ..bookmark(5) },
            Assignments { fence_delay_seconds: 60, ..bookmark(6) },
        ];
        let mut stream = Messages(messages.into_iter());
        let mut view = NodeView::default();
        view.take(bookmark(0));
        let shown = watch::Sender::default();
        for (is_settled, returned, passed) in
            [(false, 1, 0), (true, 3, 2), (true, 4, 2), (true, 5, 2), (true, 6, 2)]
        {
            let assignments = skip(&mut stream, &mut view, &shown, is_settled).await.expect("a message");
            assert_eq!(
                (assignments.revision, view.revision, shown.borrow().revision),
                (returned, passed, passed)
            );
        }
    }
}
