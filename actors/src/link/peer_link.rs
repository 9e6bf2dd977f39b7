//! Peer link: everything that leaves this node for one peer, for all groups.
//!
//! ```text
//! groups, batchers ─SendEnvelopes→ [outbox] ─frames→ Transport
//! Tick ─HeartbeatInterval→ one frame with the heartbeats of all groups (TK-5)
//! ```
//!
//! Promise: sending never blocks a group; what cannot be sent is dropped, counted, and reported to
//! the groups concerned as unreachable (TR-4). Order within (group, lane) is kept, but that long queries and answers
//! are overtaken.
//! Not here: what arrives (`link_events`), connections and identity (`polyraft-transport`), merging
//! (`polyraft_core::wire::outbox`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use metrics::{Counter, Histogram};
use polyraft_core::cluster::fitness::PROBED_LANES;
use polyraft_core::ids::NodeId;
use polyraft_core::ports::{FrameParts, Lane, SendError, Transport};
use polyraft_core::status::Role;
use polyraft_core::wire::heartbeat_wire::encode_probe;
use polyraft_core::wire::long_wire::{self, LongSender, SHORT_BYTES_MAX};
use polyraft_core::wire::message::Envelope;
use polyraft_core::wire::outbox::{Outbox, OutboxLimits};

use crate::directory::Directory;
use crate::link::outgoing::{refuse_forward, report_unreachable};
use crate::messages::group::{ForwardsLost, PeerUnreachable};
use crate::messages::link::{Connection, ProbeLanes, SendEnvelopes, Writable};
use crate::messages::reconciler::CheckAlive;
use crate::messages::tick::HeartbeatInterval;
use crate::runtime::gauge_share::GaugeShare;
use crate::runtime::guard::{DownGuard, killable};
use crate::runtime::mailbox::{ActorKind, Turn, messages, offer};

messages!(Flush, Probe, ReleaseHeartbeats);

/// To itself: test the lanes that are used, or in doubt.
struct Probe;

/// To itself: send what is queued, behind everything that is already in the mailbox.
struct Flush;

/// To itself: the heartbeats of this interval have had time to arrive.
struct ReleaseHeartbeats;

/// From an interval's boundary to its frame. The tick tells groups and links at once, on different
/// threads: without it, heartbeats that lose that race would wait for a whole interval.
const HEARTBEAT_GATHER: Duration = Duration::from_millis(5);
/// Of one lane. Older ones have failed.
const WAITING_PROBES_MAX: usize = 8;

/// The actor.
pub struct PeerLink {
    peer: NodeId,
    outbox: Outbox,
    long: LongSender,
    transport: Arc<dyn Transport>,
    directory: Arc<Directory>,
    /// Lanes that are full, each with the frame that it gave back.
    blocked: BTreeMap<Lane, FrameParts>,
    /// By lane: whether it has had frames since the last probes, and the probes that wait for it.
    is_used: [bool; Lane::ALL.len()],
    probes: [VecDeque<u64>; Lane::ALL.len()],
    connected: bool,
    /// Whether the transport has reported a change. Until then, a frame that it takes shows that it is connected.
    is_reported: bool,
    flush_notified: bool,
    probe_notified: bool,
    /// An interval has passed for which no heartbeat has arrived yet.
    heartbeats_due: bool,
    queue_bytes: GaugeShare,
    frames: BTreeMap<Lane, Counter>,
    frame_bytes: Histogram,
    turn: Turn,
    _guard: DownGuard,
}

impl PeerLink {
    /// A link to `peer`.
    pub fn new(
        peer: NodeId,
        limits: OutboxLimits,
        transport: Arc<dyn Transport>,
        directory: Arc<Directory>,
        guard: DownGuard,
    ) -> Self {
        let links = transport.link_status();
        let connected = links.iter().any(|link| link.peer == peer && link.connected);
        let queue_bytes = metrics::gauge!("polyraft_link_queue_bytes", "peer" => peer.to_string());
        let frames =
            |lane: Lane| metrics::counter!("polyraft_link_frames_total", "lane" => lane.as_str());
        Self {
            peer,
            outbox: Outbox::new(limits),
            long: LongSender::default(),
            transport,
            directory,
            blocked: BTreeMap::new(),
            is_used: Default::default(),
            probes: Default::default(),
            connected,
            is_reported: false,
            flush_notified: false,
            probe_notified: false,
            heartbeats_due: false,
            queue_bytes: GaugeShare::new(queue_bytes),
            frames: Lane::ALL.map(|lane| (lane, frames(lane))).into(),
            frame_bytes: metrics::histogram!("polyraft_link_frame_bytes"),
            turn: Turn::of(ActorKind::PeerLink),
            _guard: guard,
        }
    }

    fn touched(&mut self, ctx: &mut Context<Self>) {
        self.turn.message();
        if !self.flush_notified {
            self.flush_notified = true;
            ctx.notify(Flush);
        }
    }

    fn queue(&mut self, envelopes: Vec<Envelope>) {
        let mut unreachable = BTreeSet::new();
        for envelope in envelopes {
            let group = envelope.group;
            if !self.connected && refuse_forward(&self.directory, &envelope) {
                continue;
            }
            let is_long = long_wire::request_of(&envelope.body).is_some()
                && (envelope.charged_bytes() > SHORT_BYTES_MAX || !self.outbox.has_room(&envelope))
                && self.directory.beats.has_long_messages();
            let is_taken =
                if is_long { self.long.push(envelope) } else { self.outbox.push(envelope).is_ok() };
            if !is_taken {
                metrics::counter!("polyraft_link_dropped_total", "reason" => "outbox").increment(1);
                unreachable.insert(group);
            }
        }
        report_unreachable(&self.directory, self.peer, unreachable);
    }

    fn flush(&mut self) {
        for lane in Lane::ALL {
            while !self.blocked.contains_key(&lane) {
                let Some(frame) = self.next_frame(lane) else { break };
                self.send(lane, frame);
            }
        }
        while !self.blocked.contains_key(&Lane::Request)
            && let Some(piece) = self.long.next_frame()
        {
            self.is_used[Lane::Request as usize] = true;
            self.send(Lane::Request, piece.into());
        }
        let waiting: usize = self.outbox.stats().lanes.iter().map(|lane| lane.queued_bytes).sum();
        self.queue_bytes.set((waiting + self.long.charged_bytes()) as u64);
    }

    /// Probes pass the outbox: they measure the link, and not how much is asked of it.
    fn next_frame(&mut self, lane: Lane) -> Option<FrameParts> {
        if let Some(number) = self.probes[lane as usize].pop_front() {
            return Some(encode_probe(number).into());
        }
        self.outbox.next_frame_parts(lane).inspect(|_| self.is_used[lane as usize] = true)
    }

    fn plan_probes(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.probe_notified, true) {
            ctx.notify_later(Probe, self.directory.fitness.conditions().probe_interval());
        }
    }

    fn queue_probes(&mut self) {
        let mut conditions = self.directory.fitness.conditions();
        for lane in PROBED_LANES {
            let is_used =
                take(&mut self.is_used[lane as usize]) || self.blocked.contains_key(&lane);
            let probes = &mut self.probes[lane as usize];
            probes.extend(conditions.next_probe(self.peer, lane, is_used));
            if probes.len() > WAITING_PROBES_MAX {
                probes.pop_front();
            }
        }
    }

    fn send(&mut self, lane: Lane, frame: FrameParts) {
        let bytes = frame.len();
        match self.transport.try_send_parts(self.peer, lane, frame.clone()) {
            Ok(()) => {
                self.connected |= !self.is_reported;
                self.frames[&lane].increment(1);
                self.frame_bytes.record(bytes as f64);
            }
            Err(SendError::Full) => {
                self.blocked.insert(lane, frame);
            }
            Err(_) => {
                (self.connected, self.long) =
                    (self.connected && self.is_reported, LongSender::default());
                metrics::counter!("polyraft_link_dropped_total", "reason" => "disconnected")
                    .increment(1);
                // The groups were notified when the connection closed; Raft repeats what matters.
            }
        }
    }
}

impl Actor for PeerLink {
    type Context = Context<Self>;
}

killable!(PeerLink);

impl Handler<SendEnvelopes> for PeerLink {
    type Result = ();

    fn handle(&mut self, message: SendEnvelopes, ctx: &mut Self::Context) {
        self.queue(message.envelopes);
        if self.heartbeats_due && self.outbox.stats().heartbeats_held > 0 {
            self.heartbeats_due = false;
            ctx.notify_later(ReleaseHeartbeats, HEARTBEAT_GATHER);
        }
        self.touched(ctx);
    }
}

impl Handler<HeartbeatInterval> for PeerLink {
    type Result = ();

    fn handle(&mut self, _: HeartbeatInterval, ctx: &mut Self::Context) {
        ctx.notify_later(ReleaseHeartbeats, HEARTBEAT_GATHER);
    }
}

impl Handler<ReleaseHeartbeats> for PeerLink {
    type Result = ();

    fn handle(&mut self, _: ReleaseHeartbeats, ctx: &mut Self::Context) {
        self.heartbeats_due = self.outbox.stats().heartbeats_held == 0;
        self.outbox.release_heartbeats();
        self.touched(ctx);
    }
}

impl Handler<Probe> for PeerLink {
    type Result = ();

    fn handle(&mut self, _: Probe, ctx: &mut Self::Context) {
        self.probe_notified = false;
        self.queue_probes();
        if self.directory.fitness.conditions().is_probing(self.peer) {
            self.plan_probes(ctx);
            self.touched(ctx);
        }
    }
}

impl Handler<ProbeLanes> for PeerLink {
    type Result = ();

    fn handle(&mut self, _: ProbeLanes, ctx: &mut Self::Context) {
        if !std::mem::replace(&mut self.probe_notified, true) {
            ctx.notify(Probe);
        }
    }
}

impl Handler<CheckAlive> for PeerLink {
    type Result = ();

    fn handle(&mut self, CheckAlive(reply): CheckAlive, _: &mut Self::Context) {
        drop(reply);
    }
}

impl Handler<Writable> for PeerLink {
    type Result = ();

    fn handle(&mut self, Writable(lane): Writable, ctx: &mut Self::Context) {
        if let Some(frame) = self.blocked.remove(&lane) {
            self.send(lane, frame);
        }
        self.touched(ctx);
    }
}

impl Handler<Connection> for PeerLink {
    type Result = ();

    fn handle(&mut self, Connection { up }: Connection, ctx: &mut Self::Context) {
        self.blocked.clear();
        (self.connected, self.is_reported) = (up, true);
        if up {
            return self.touched(ctx);
        }
        let (node, peer) = (self.peer, self.peer);
        for (_, cell) in self.directory.groups() {
            let Some(addrs) = cell.addrs() else { continue };
            // Only a leader knows what others have.
            if cell.with_status(|status| status.role == Role::Leader) {
                let _ = offer(&addrs.group, ActorKind::Group, PeerUnreachable { node });
            }
            let _ = offer(&addrs.batcher, ActorKind::Batcher, ForwardsLost { peer });
        }
    }
}

impl Handler<Flush> for PeerLink {
    type Result = ();

    fn handle(&mut self, _: Flush, ctx: &mut Self::Context) {
        self.flush_notified = false;
        self.turn.end();
        self.flush();
        if PROBED_LANES
            .into_iter()
            .any(|lane| self.is_used[lane as usize] || self.blocked.contains_key(&lane))
        {
            self.plan_probes(ctx);
        }
    }
}
