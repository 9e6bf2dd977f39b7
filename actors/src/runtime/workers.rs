//! Workers: threads on which state machines run, so that no actor ever waits for one.
//!
//! ```text
//! Applier ─slice (state, machine, entries)→ [worker] ─slice done→ Applier
//! ```
//!
//! An applier has at most one job here at a time, so a group that sleeps in `apply` holds one
//! worker and delays nobody while others are free (AP-10). The queue is bounded by the number of
//! groups. All threads but the first are started when they are needed, up to the limit.
//!
//! Most jobs take less time than it takes to wake a thread. So one thread is woken for the first job
//! and goes on with those that follow, while another watches for jobs that wait too long. It joins
//! while fewer threads work than there are cores; threads whose jobs take long do not count.
//!
//! Promise: every job runs, once; [`LocalWorkers`] runs them on the current thread, in order.
//! A job must not panic: the submitter catches its own panics.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use actix::ArbiterHandle;

/// Work that may block.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs away from the actors' threads.
pub trait Workers: Send + Sync + 'static {
    /// Runs `job` as soon as a worker is free. Never blocks.
    fn run(&self, job: Job);

    /// The same for several jobs, which begin in this order.
    fn run_all(&self, jobs: Vec<Job>) {
        jobs.into_iter().for_each(|job| self.run(job));
    }

    /// How many jobs run at once at most. By default there is no limit.
    fn threads_max(&self) -> usize {
        usize::MAX
    }

    /// Drops the jobs that wait and joins the threads after their current job. Idempotent.
    fn stop(&self);
}

/// Default limit of [`ThreadWorkers`]: sleeping machines cost a stack each, not a core.
pub const WORKERS_MAX_DEFAULT: usize = 16;

/// How long a job waits behind others before one more thread works. With more, a slow state machine
/// delays its siblings for longer; with less, threads are woken for jobs that were about to run.
const JOB_WAIT_MAX: Duration = Duration::from_micros(200);
/// Threads that take no job for this long may be blocked, and no longer count against the cores.
const BLOCKED_AFTER: Duration = Duration::from_millis(1);

/// A bounded pool of threads over one queue.
pub struct ThreadWorkers {
    pool: Arc<Pool>,
}

struct Pool {
    queue: Mutex<Queue>,
    stopping: Condvar,
    prefix: String,
    threads_max: usize,
    cores: usize,
}

/// While jobs wait, one thread works, and another watches, unless every thread works.
#[derive(Default)]
struct Queue {
    /// Each with when it came.
    jobs: VecDeque<(Instant, Job)>,
    threads: Vec<JoinHandle<()>>,
    /// Threads that wait for a call. The last one is called first: its memory is still in the caches.
    idle: Vec<Thread>,
    /// Threads that were called, and are woken once the queue is unlocked.
    to_wake: Vec<Thread>,
    /// Calls that no thread has followed yet.
    calls: VecDeque<Duty>,
    /// Threads that work, but for those that were given up.
    working: usize,
    /// Counts how often all busy workers were given up, because none had taken a job for [`BLOCKED_AFTER`].
    given_up: u64,
    taken_at: Option<Instant>,
    /// Whether a thread watches or was called to.
    is_watched: bool,
    stopped: bool,
}

/// Why a thread is woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Duty {
    /// To run jobs until none waits.
    Work,
    /// To work too as soon as a job has waited for [`JOB_WAIT_MAX`].
    Watch,
}

impl Queue {
    /// The duty of a thread that nobody has called. Jobs may wait for which no thread was idle when they came.
    fn missing_duty(&mut self) -> Option<Duty> {
        if self.jobs.is_empty() || self.is_watched {
            return None;
        }
        self.is_watched = true;
        Some(Duty::Watch)
    }
}

impl ThreadWorkers {
    /// A pool of at most `threads_max` threads, of which one is started now.
    ///
    /// # Panics
    /// If `threads_max` is 0, or the system has no thread left.
    pub fn new(threads_max: usize) -> Self {
        Self::named("raft", threads_max)
    }

    /// The same, with threads whose names begin with `prefix`.
    ///
    /// # Panics
    /// As [`Self::new`].
    pub fn named(prefix: &str, threads_max: usize) -> Self {
        assert!(threads_max > 0, "a pool without threads would never run a job");
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let (queue, stopping) = Default::default();
        let pool = Arc::new(Pool { queue, stopping, prefix: prefix.into(), threads_max, cores });
        assert!(pool.start_thread(&mut pool.lock()), "no thread for state machines can be started");
        Self { pool }
    }
}

impl Pool {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no job runs while the queue is locked")
    }

    /// Has an idle thread or a new one do its duty. False if there is neither.
    fn call(self: &Arc<Self>, queue: &mut Queue, duty: Duty) -> bool {
        match queue.idle.pop() {
            Some(thread) => queue.to_wake.push(thread),
            None if self.start_thread(queue) => {}
            None => return false,
        }
        queue.calls.push_back(duty);
        true
    }

    fn start_thread(self: &Arc<Self>, queue: &mut Queue) -> bool {
        if queue.threads.len() >= self.threads_max {
            return false;
        }
        let pool = Arc::clone(self);
        let name = format!("{}-apply-{}", self.prefix, queue.threads.len());
        match thread::Builder::new().name(name).spawn(move || pool.serve()) {
            Ok(thread) => {
                queue.threads.push(thread);
                true
            }
            // With others running, jobs only wait longer.
            Err(error) => {
                tracing::warn!(%error, "cannot start an apply worker");
                false
            }
        }
    }

    /// The loop of a thread.
    fn serve(self: &Arc<Self>) {
        let (own, mut queue) = (thread::current(), self.lock());
        while !queue.stopped {
            queue = match queue.calls.pop_front().or_else(|| queue.missing_duty()) {
                Some(Duty::Work) => self.work(queue),
                Some(Duty::Watch) => self.watch(queue),
                None => {
                    queue.idle.push(own.clone());
                    unlock(queue);
                    thread::park();
                    queue = self.lock();
                    queue.idle.retain(|idle| idle.id() != own.id()); // It may wake without a call.
                    queue
                }
            };
        }
    }

    fn work<'a>(&'a self, mut queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        queue.working += 1;
        let mut given_up = queue.given_up;
        while let Some((_, job)) = queue.jobs.pop_front() {
            queue.taken_at = Some(Instant::now());
            unlock(queue);
            job();
            queue = self.lock();
            if std::mem::replace(&mut given_up, queue.given_up) != queue.given_up {
                queue.working += 1; // The job took long, and this thread counts again.
            }
        }
        queue.working -= 1;
        queue
    }

    fn watch<'a>(self: &'a Arc<Self>, mut queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        let mut pause = JOB_WAIT_MAX;
        loop {
            let waited = self.stopping.wait_timeout(queue, pause);
            queue = waited.expect("no job runs while the queue is locked").0;
            let Some((came, _)) = queue.jobs.front() else {
                queue.is_watched = false;
                return queue;
            };
            pause = JOB_WAIT_MAX.saturating_sub(came.elapsed());
            if !pause.is_zero() {
                continue;
            }
            if queue.taken_at.is_none_or(|taken| taken.elapsed() >= BLOCKED_AFTER) {
                queue.given_up += 1;
                queue.working = 0;
            }
            if queue.working < self.cores {
                break;
            }
            pause = BLOCKED_AFTER;
        }
        queue.is_watched = queue.jobs.len() > 1 && self.call(&mut queue, Duty::Watch);
        self.work(queue)
    }
}

/// Wakes the threads that were called. With the queue still locked, they would fall asleep again at once.
fn unlock(mut queue: MutexGuard<'_, Queue>) {
    let called = std::mem::take(&mut queue.to_wake);
    drop(queue);
    called.iter().for_each(Thread::unpark);
}

impl Workers for ThreadWorkers {
    fn threads_max(&self) -> usize {
        self.pool.threads_max
    }

    fn run(&self, job: Job) {
        self.run_all(vec![job]);
    }

    fn run_all(&self, jobs: Vec<Job>) {
        let (now, mut queue) = (Instant::now(), self.pool.lock());
        if queue.stopped {
            return;
        }
        for job in jobs {
            queue.jobs.push_back((now, job));
            if queue.working == 0 && !queue.calls.contains(&Duty::Work) {
                self.pool.call(&mut queue, Duty::Work);
            } else if !queue.is_watched {
                queue.is_watched = self.pool.call(&mut queue, Duty::Watch);
            }
        }
        unlock(queue);
    }

    fn stop(&self) {
        let mut queue = self.pool.lock();
        queue.stopped = true;
        let dropped = std::mem::take(&mut queue.jobs);
        let threads = std::mem::take(&mut queue.threads);
        drop(queue);
        drop(dropped);
        self.pool.stopping.notify_all();
        for thread in threads {
            thread.thread().unpark();
            if thread.join().is_err() {
                tracing::error!("an apply worker panicked outside its job");
            }
        }
    }
}

impl Drop for ThreadWorkers {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs each job as a task of one arbiter: for the deterministic, single-threaded runs.
#[derive(Debug, Clone)]
pub struct LocalWorkers {
    arbiter: ArbiterHandle,
}

impl LocalWorkers {
    /// Workers on the current arbiter.
    ///
    /// # Panics
    /// Outside an actix `System`.
    pub fn current() -> Self {
        Self { arbiter: actix::Arbiter::current() }
    }
}

impl Workers for LocalWorkers {
    fn run(&self, job: Job) {
        // False means that the system is stopping, and the job with it.
        self.arbiter.spawn_fn(job);
    }

    /// Nothing: jobs end with their arbiter.
    fn stop(&self) {}
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Runs a job that sleeps until it is sent something.
    fn run_sleeper(workers: &ThreadWorkers) -> mpsc::Sender<()> {
        let (release, blocked) = mpsc::channel();
        workers.run(Box::new(move || blocked.recv().expect("released by the test")));
        release
    }

    #[test]
    fn a_blocked_job_holds_one_worker_only() {
        let workers = ThreadWorkers::new(2);
        let (done, results) = mpsc::channel();
        let release = run_sleeper(&workers);
        for n in 0..100 {
            let done = done.clone();
            workers.run(Box::new(move || done.send(n).expect("the test listens")));
        }
        let mut seen: Vec<i32> = results.iter().take(100).collect();
        seen.sort_unstable();
        assert_eq!(seen, (0..100).collect::<Vec<_>>());
        release.send(()).expect("the first job waits");
        workers.stop();
        workers.stop();
    }

    /// The first sleeper holds the thread that was woken; each of the others makes one more work.
    #[test]
    fn jobs_behind_several_sleepers_run_all_the_same() {
        let workers = ThreadWorkers::new(4);
        let (done, results) = mpsc::channel();
        let releases: Vec<_> = (0..3).map(|_| run_sleeper(&workers)).collect();
        workers.run(Box::new(move || done.send(()).expect("the test listens")));
        results.recv().expect("the fourth thread runs it");
        releases.iter().for_each(|release| release.send(()).expect("the job waits"));
        workers.stop();
    }

    /// Goal: no job is left to a worker that sleeps. Method: a thread that starts when the job is there already.
    #[test]
    fn a_thread_that_comes_late_takes_what_nobody_was_called_for() {
        let workers = ThreadWorkers::new(2);
        let (done, results) = mpsc::channel();
        let mut queue = workers.pool.lock();
        queue.working = 1; // It sleeps.
        let job: Job = Box::new(move || done.send(()).expect("the test listens"));
        queue.jobs.push_back((Instant::now(), job));
        assert!(workers.pool.start_thread(&mut queue));
        drop(queue);
        results.recv().expect("the job runs");
    }

    #[test]
    fn threads_are_bounded() {
        let workers = ThreadWorkers::new(3);
        let (done, results) = mpsc::channel();
        for _ in 0..1_000 {
            let done = done.clone();
            workers.run(Box::new(move || {
                done.send(thread::current().id()).expect("the test listens");
            }));
        }
        let ids: Vec<_> = results.iter().take(1_000).collect();
        let distinct: std::collections::HashSet<_> = ids.into_iter().collect();
        assert!(distinct.len() <= 3, "{} threads", distinct.len());
    }
}
