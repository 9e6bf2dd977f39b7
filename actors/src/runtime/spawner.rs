//! Spawner: where every actor runs, decided in one place.
//!
//! ```text
//! start(spawner, Place, kind, factory) → arbiter → actor, built on its own thread
//! ```
//!
//! In production each [`Place`] maps to threads by its needs: what blocks (log writer, state
//! flusher) is alone, groups and links are spread over shards by id, and the tick shares only with the
//! watchdog; where the system allows it, the tick's thread goes before the others when all cores are
//! busy. The transport's tasks share a lone shard's thread, or else have a pool. Under the simulator every place is the
//! one current arbiter.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use actix::dev::channel::{self, AddressReceiver};
use actix::prelude::*;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::prefetch;
use tokio::runtime::{Builder, Handle, Runtime};

#[doc(hidden)]
pub use crate::deprecated::spawner::*;
use crate::runtime::mailbox::{ActorKind, capacity};
use crate::runtime::{tally, yield_before_park};

/// Names what an actor needs of the thread it runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Place {
    /// The shard of a group: its group actor, batcher and applier. State machines themselves run on
    /// [`crate::runtime::workers`], so none of the three ever blocks.
    Shard(GroupId),
    /// The log writer's own thread; it blocks in every commit.
    LogWriter,
    /// The transport's own tasks, and the peer links unless [`Spawner::link_arbiter`] has another place for them.
    Transport,
    /// The node's timer.
    Tick,
    /// The supervisor.
    Supervisor,
    /// The state flusher's own thread; it blocks in every flush.
    StateFlusher,
}

impl Place {
    /// Its name as a metrics label.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Shard(_) => "shard",
            Self::LogWriter => "log_writer",
            Self::Transport => "transport",
            Self::Tick => "tick",
            Self::Supervisor => "supervisor",
            Self::StateFlusher => "state_flusher",
        }
    }
}

/// An actor with its mailbox, as its arbiter runs it.
pub type ActorFuture = Pin<Box<dyn Future<Output = ()>>>;
/// Wraps the future of an actor of this kind.
pub type WrapActor = dyn Fn(ActorKind, ActorFuture) -> ActorFuture + Send + Sync;

/// Finds the arbiter for a place.
pub trait Spawner: Send + Sync + 'static {
    /// The arbiter that serves `place`; always the same one for equal places.
    fn arbiter(&self, place: Place) -> ArbiterHandle;

    /// The arbiter of the link to `peer`. That of [`Place::Transport`], unless overridden.
    fn link_arbiter(&self, _peer: NodeId) -> ArbiterHandle {
        self.arbiter(Place::Transport)
    }

    /// The arbiters that must never block, each with its label, for the watchdog.
    fn watched(&self) -> Vec<(&'static str, ArbiterHandle)>;

    /// What is put around every actor's future, on its own thread: how a simulation delays, pauses and drops
    /// actors. Nothing, unless overridden.
    fn wrap(&self) -> Option<Arc<WrapActor>> {
        None
    }

    /// Stops every arbiter that this spawner started and waits for its thread. Idempotent.
    /// Actors still running there are dropped. Must not be called from one of those threads.
    fn stop(&self);
}

/// An actor whose address is known and which has not started: actors that need each other's address
/// are prepared first.
pub struct Prepared<A: Actor> {
    /// Its address. Messages wait until it starts.
    pub addr: Addr<A>,
    receiver: AddressReceiver<A>,
    kind: ActorKind,
}

/// Makes the address of an actor; the mailbox has its capacity from the table.
pub fn prepare<A: Actor>(kind: ActorKind) -> Prepared<A> {
    let (sender, receiver) = channel::channel(capacity(kind));
    Prepared { addr: Addr::new(sender), receiver, kind }
}

impl<A: Actor<Context = Context<A>>> Prepared<A> {
    /// Starts the actor on `place`. `factory` runs there, so the actor need not be `Send`.
    pub fn start<F>(self, spawner: &dyn Spawner, place: Place, factory: F) -> Addr<A>
    where
        F: FnOnce(&mut Context<A>) -> A + Send + 'static,
    {
        self.start_on(spawner, &spawner.arbiter(place), factory)
    }

    /// The same on one of the spawner's arbiters.
    pub(crate) fn start_on<F>(
        self,
        spawner: &dyn Spawner,
        arbiter: &ArbiterHandle,
        factory: F,
    ) -> Addr<A>
    where
        F: FnOnce(&mut Context<A>) -> A + Send + 'static,
    {
        let Self { addr, receiver, kind } = self;
        let wrap = spawner.wrap();
        let started = arbiter.spawn_fn(move || {
            let mut ctx = Context::with_receiver(receiver);
            let actor = factory(&mut ctx);
            let mut running = ctx.into_future(actor);
            let future = std::future::poll_fn(move |task| {
                prefetch::value(&running);
                tally::count_turn(kind.as_str());
                Pin::new(&mut running).poll(task)
            });
            match wrap {
                Some(wrap) => actix::spawn(wrap(kind, Box::pin(future))),
                None => actix::spawn(future),
            };
        });
        if !started {
            tracing::warn!(actor = kind.as_str(), "not started: its arbiter has stopped");
        }
        addr
    }
}

/// Prepares an actor and starts it on `place`.
pub fn start<A, F>(spawner: &dyn Spawner, place: Place, kind: ActorKind, factory: F) -> Addr<A>
where
    A: Actor<Context = Context<A>>,
    F: FnOnce(&mut Context<A>) -> A + Send + 'static,
{
    prepare(kind).start(spawner, place, factory)
}

/// Arbiters on threads of their own. Needs a running actix `System` when it is made.
pub struct ArbiterSpawner {
    shards: Vec<ArbiterHandle>,
    log_writer: ArbiterHandle,
    state_flusher: ArbiterHandle,
    transport: ArbiterHandle,
    transport_runtime: Handle,
    tick: ArbiterHandle,
    supervisor: ArbiterHandle,
    owned: Mutex<Vec<Arbiter>>,
}

impl ArbiterSpawner {
    /// As [`Self::named`], with the prefix `raft`.
    ///
    /// # Errors
    /// As there.
    pub fn new(shards: usize) -> io::Result<Self> {
        Self::named("raft", shards)
    }

    /// Starts the threads, `shards` of them for groups and links. With more than one, as many again run the transport's tasks and
    /// take work from each other. The system knows each thread by `prefix` and its job.
    ///
    /// # Errors
    /// A runtime cannot be made.
    ///
    /// # Panics
    /// If `shards` is 0, without a current actix `System`, or if a thread cannot be started.
    pub fn named(prefix: &str, shards: usize) -> io::Result<Self> {
        assert!(shards > 0, "a node needs a shard");
        let runtime = |_| {
            Builder::new_current_thread()
                .on_thread_park(yield_before_park::before_sleep)
                .thread_name(format!("{prefix}-waits"))
                .enable_all()
                .build()
        };
        let runtimes: Vec<_> = (0..shards).map(runtime).collect::<io::Result<_>>()?;
        let pool = (shards > 1).then(|| transport_pool(prefix, shards)).transpose()?;
        let transport_runtime = pool.as_ref().unwrap_or(&runtimes[0]).handle().clone();
        let mut owned = Vec::new();
        let mut arbiter = |job: &str, runtime: Option<Runtime>| {
            let arbiter =
                runtime.map_or_else(Arbiter::new, |it| Arbiter::with_tokio_rt(move || it));
            let (handle, name) = (arbiter.handle(), format!("{prefix}-{job}"));
            handle.spawn_fn(move || name_thread(&name));
            owned.push(arbiter);
            handle
        };
        let shards = runtimes.into_iter().enumerate();
        let shards =
            Vec::from_iter(shards.map(|(at, it)| arbiter(&format!("shard-{at}"), Some(it))));
        let spawner = Self {
            transport: pool.map_or_else(|| shards[0].clone(), |it| arbiter("quic", Some(it))),
            shards,
            log_writer: arbiter("log", None),
            state_flusher: arbiter("flusher", None),
            transport_runtime,
            tick: arbiter("tick", None),
            supervisor: arbiter("control", None),
            owned: Mutex::new(owned),
        };
        spawner.tick.spawn_fn(go_first);
        Ok(spawner)
    }

    /// The runtime of the transport's tasks. It ends with `stop`.
    pub fn transport_runtime(&self) -> &Handle {
        &self.transport_runtime
    }
}

/// Each connection is a task, which encrypts and decrypts its packets on whichever of these threads is free.
fn transport_pool(prefix: &str, threads: usize) -> io::Result<Runtime> {
    let (prefix, started) = (prefix.to_owned(), AtomicUsize::new(0));
    let name = move || format!("{prefix}-quic-{}", started.fetch_add(1, Relaxed));
    Builder::new_multi_thread().worker_threads(threads).thread_name_fn(name).enable_all().build()
}

/// For `top` and `perf`; actix gives all its threads one name. The system keeps 15 bytes.
#[cfg(target_os = "linux")]
fn name_thread(name: &str) {
    if let Ok(name) = std::ffi::CString::new(name) {
        let _ = rustix::thread::set_name(&name);
    }
}

/// The thread keeps the name that actix gave it.
#[cfg(not(target_os = "linux"))]
fn name_thread(_name: &str) {}

/// Puts the current thread before all that are not of real time, where the process may
/// (`CAP_SYS_NICE`, `LimitRTPRIO=`): the tick runs for microseconds at a time, and a late one delays
/// every group's heartbeats. What it gains while all cores are busy is row TK-1-policies.
fn go_first() {
    #[cfg(unix)]
    {
        use thread_priority::unix::{
            RealtimeThreadSchedulePolicy, ThreadSchedulePolicy, set_thread_priority_and_policy,
            thread_native_id,
        };
        let policy = ThreadSchedulePolicy::Realtime(RealtimeThreadSchedulePolicy::RoundRobin);
        let lowest = thread_priority::ThreadPriority::from_posix(thread_priority::ScheduleParams {
            sched_priority: 1,
        });
        if let Err(error) = set_thread_priority_and_policy(thread_native_id(), lowest, policy) {
            tracing::debug!(%error, "the tick's thread keeps its priority");
        }
    }
}

/// The member of `pool` for a group or a peer. Ids are handed out in sequence, so a remainder spreads evenly.
fn pick(pool: &[ArbiterHandle], id: u64) -> ArbiterHandle {
    pool[(id % pool.len() as u64) as usize].clone()
}

impl Spawner for ArbiterSpawner {
    fn link_arbiter(&self, peer: NodeId) -> ArbiterHandle {
        pick(&self.shards, peer.get())
    }

    fn arbiter(&self, place: Place) -> ArbiterHandle {
        match place {
            Place::Shard(group) => pick(&self.shards, group.get()),
            Place::LogWriter => self.log_writer.clone(),
            Place::StateFlusher => self.state_flusher.clone(),
            Place::Transport => self.transport.clone(),
            Place::Tick => self.tick.clone(),
            Place::Supervisor => self.supervisor.clone(),
        }
    }

    fn watched(&self) -> Vec<(&'static str, ArbiterHandle)> {
        let shards = self.shards.iter().map(|shard| ("shard", shard));
        let singles = [
            ("transport", &self.transport),
            ("tick", &self.tick),
            ("supervisor", &self.supervisor),
        ];
        shards.chain(singles).map(|(name, arbiter)| (name, arbiter.clone())).collect()
    }

    fn stop(&self) {
        let owned =
            std::mem::take(&mut *self.owned.lock().expect("no code panics while holding it"));
        for arbiter in &owned {
            arbiter.stop();
        }
        for arbiter in owned {
            if arbiter.join().is_err() {
                tracing::error!("an arbiter's thread panicked");
            }
        }
    }
}

/// Puts every actor on the arbiter that was current when it was made: one thread, one order.
#[derive(Debug, Clone)]
pub struct LocalSpawner {
    arbiter: ArbiterHandle,
}

impl LocalSpawner {
    /// A spawner onto the current arbiter.
    ///
    /// # Panics
    /// Outside an actix `System`.
    pub fn current() -> Self {
        Self { arbiter: Arbiter::current() }
    }
}

impl Spawner for LocalSpawner {
    fn arbiter(&self, _: Place) -> ArbiterHandle {
        self.arbiter.clone()
    }

    /// None: simulated time does not pass while an actor runs.
    fn watched(&self) -> Vec<(&'static str, ArbiterHandle)> {
        Vec::new()
    }

    /// Nothing: the arbiter belongs to the owner of the system.
    fn stop(&self) {}
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use super::*;

    struct WhereAreYou;

    impl Message for WhereAreYou {
        type Result = String;
    }

    struct Located;

    impl Actor for Located {
        type Context = Context<Self>;
    }

    impl Handler<WhereAreYou> for Located {
        type Result = String;

        fn handle(&mut self, _: WhereAreYou, _: &mut Self::Context) -> String {
            format!("{:?}", thread::current().id())
        }
    }

    async fn locate(spawner: &dyn Spawner, place: Place) -> String {
        let addr = start(spawner, place, ActorKind::Group, |_| Located);
        addr.send(WhereAreYou).await.expect("the actor runs")
    }

    fn here() -> String {
        let id: ThreadId = thread::current().id();
        format!("{id:?}")
    }

    #[test]
    fn places_map_to_threads() {
        System::new().block_on(async {
            let spawner = ArbiterSpawner::new(2).expect("a runtime");
            let shard = |n| Place::Shard(GroupId::new(n));
            let one = locate(&spawner, shard(1)).await;
            assert_eq!(one, locate(&spawner, shard(3)).await);
            assert_ne!(one, locate(&spawner, shard(2)).await);
            let writer = locate(&spawner, Place::LogWriter).await;
            let flusher = locate(&spawner, Place::StateFlusher).await;
            assert_ne!(writer, flusher);
            assert!(![one, here()].contains(&writer));
            spawner.stop();
            spawner.stop();
            let late = start(&spawner, Place::Tick, ActorKind::Tick, |_| Located);
            assert!(late.send(WhereAreYou).await.is_err());
        });
    }

    #[test]
    fn the_local_spawner_stays_here() {
        System::new().block_on(async {
            let spawner = LocalSpawner::current();
            assert_eq!(here(), locate(&spawner, Place::LogWriter).await);
            assert_eq!(here(), locate(&spawner, Place::Shard(GroupId::new(9))).await);
        });
    }
}
