//! Reports: a program describes its node to any other node that asks. The runtime passes the bytes unread.

use std::sync::PoisonError;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::{Outcome, Refused, Unavailable};
use crate::node::node_parts::NodeParts;

/// Longest report, in bytes.
pub const REPORT_BYTES_MAX: usize = 4 << 20;
/// Requests that wait for the program. More are refused.
const WAITING_MAX: usize = 64;

/// Takes one report.
pub type ReportRequest = oneshot::Sender<Bytes>;

/// The requests for this node's report. An earlier receiver gets no more.
pub fn requests(parts: &NodeParts) -> mpsc::Receiver<ReportRequest> {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    *parts.slots.cluster.reporter.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
    receiver
}

pub(super) async fn answer(parts: &NodeParts) -> Outcome<Bytes> {
    let reporter =
        parts.slots.cluster.reporter.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let reporter = reporter.ok_or_else(|| Refused("its program makes no reports".into()))?;
    let silent = || Unavailable("its program does not answer".into());
    let (request, report) = oneshot::channel();
    reporter.try_send(request).map_err(|_| silent())?;
    match report.await.map_err(|_| silent())? {
        report if report.len() <= REPORT_BYTES_MAX => Ok(report),
        report => Err(Refused(format!("its report has {} bytes, which is too long", report.len()))),
    }
}
