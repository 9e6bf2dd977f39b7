//! Permitted notices: those of a stream, with each event held back until its watcher's [`Permit`] is current.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::task::JoinHandle;
use tonic::Status;

use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::statuses;
use crate::messages::etcdserverpb::WatchResponse;
use crate::watch::notice::Notice;
use crate::watch::outbox::Notices;
use crate::watch::permit::Permit;

pub(super) struct PermittedNotices {
    notices: Notices,
    /// Of the watchers that have begun and not ended, as far as the client has read.
    permits: BTreeMap<i64, Box<Permit>>,
    waiting: Option<Waiting>,
}

/// A watcher's events, while its user is checked.
struct Waiting {
    watch: i64,
    events: Notice,
    /// A task: the stream is polled only while its client reads.
    renewal: JoinHandle<Result<Box<Permit>, Status>>,
}

impl PermittedNotices {
    pub fn new(notices: Notices) -> Self {
        Self { notices, permits: BTreeMap::new(), waiting: None }
    }

    /// The next notice, or the stream's end if its user has lost the right to it.
    pub fn poll_recv(
        &mut self,
        keyspace: &KeyspaceHandle,
        context: &mut Context<'_>,
    ) -> Poll<Option<Notice>> {
        while self.waiting.is_none() {
            let Some(notice) = ready!(self.notices.poll_recv(context)) else {
                return Poll::Ready(None);
            };
            if let Some(notice) = self.admit(notice, keyspace) {
                return Poll::Ready(Some(notice));
            }
        }
        self.poll_renewal(context)
    }

    /// Returns the notice if it may leave now.
    fn admit(&mut self, notice: Notice, keyspace: &KeyspaceHandle) -> Option<Notice> {
        match notice {
            Notice::Created(response, permit) => {
                self.permits.insert(response.watch_id, permit);
                return Some(Notice::Answer(response));
            }
            Notice::Compacted { watch, .. }
            | Notice::Cancelled { watch, .. }
            | Notice::Answer(WatchResponse { watch_id: watch, canceled: true, .. }) => {
                self.permits.remove(&watch);
            }
            // Events that arrive behind their watcher's end have no permit, and are dropped.
            Notice::Events { watch, .. } | Notice::Large { watch, .. }
                if !self.permits.get(&watch)?.is_current() =>
            {
                let (mut permit, keyspace) = (self.permits.remove(&watch)?, keyspace.clone());
                let renewal = async move { permit.renew(&keyspace).await.map(|()| permit) };
                self.waiting =
                    Some(Waiting { watch, events: notice, renewal: tokio::spawn(renewal) });
                return None;
            }
            _ => {}
        }
        Some(notice)
    }

    fn poll_renewal(&mut self, context: &mut Context<'_>) -> Poll<Option<Notice>> {
        let Some(mut waiting) = self.waiting.take() else { return Poll::Ready(None) };
        let Poll::Ready(renewed) = Pin::new(&mut waiting.renewal).poll(context) else {
            self.waiting = Some(waiting);
            return Poll::Pending;
        };
        Poll::Ready(Some(match renewed.unwrap_or_else(|_| Err(statuses::stopped())) {
            Ok(permit) => {
                self.permits.insert(waiting.watch, permit);
                waiting.events
            }
            Err(status) => Notice::End(status),
        }))
    }
}
