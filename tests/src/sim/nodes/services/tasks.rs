//! The tasks of a service on one node. They end with the node, and run in the order of their starts.
//!
//! tokio's `watch` wakes its receivers in an order that no seed controls. So the order of wake-ups must not count.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use polyraft_actors::runtime::mailbox::ActorKind;

use crate::harness::memory_node::MemoryNode;

type Task = Pin<Box<dyn Future<Output = ()>>>;

#[derive(Clone, Default)]
pub struct Tasks {
    /// Those that have not run yet; `None` once the node has ended.
    new: Rc<RefCell<Option<Vec<Task>>>>,
    woken: Arc<Mutex<Woken>>,
}

#[derive(Default)]
struct Woken {
    tasks: BTreeSet<u64>,
    runner: Option<Waker>,
}

struct TaskWaker(u64, Arc<Mutex<Woken>>);

/// Owns the tasks that have begun.
struct Runner {
    tasks: Tasks,
    running: BTreeMap<u64, (Task, Waker)>,
    started: u64,
}

fn lock(woken: &Mutex<Woken>) -> MutexGuard<'_, Woken> {
    woken.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        let mut woken = lock(&self.1);
        woken.tasks.insert(self.0);
        woken.runner.iter().for_each(Waker::wake_by_ref);
    }
}

impl Tasks {
    pub fn of(node: &MemoryNode) -> Self {
        let tasks = Self::default();
        tasks.new.replace(Some(Vec::new()));
        let mut runner = Runner { tasks: tasks.clone(), running: BTreeMap::new(), started: 0 };
        let run = poll_fn(move |context| runner.poll(context));
        actix::spawn(node.gate.guard(ActorKind::Supervisor, Box::pin(run)));
        tasks
    }

    /// On a node that has ended, the task is dropped.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if let Some(new) = &mut *self.new.borrow_mut() {
            new.push(Box::pin(task));
            lock(&self.woken).runner.iter().for_each(Waker::wake_by_ref);
        }
    }
}

impl Runner {
    fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        let Tasks { new, woken } = &self.tasks;
        lock(woken).runner = Some(context.waker().clone());
        let mut due = std::mem::take(&mut lock(woken).tasks);
        for task in new.replace(Some(Vec::new())).unwrap_or_default() {
            self.started += 1;
            let waker = Arc::new(TaskWaker(self.started, woken.clone())).into();
            self.running.insert(self.started, (task, waker));
            due.insert(self.started);
        }
        for id in due {
            let Some((task, waker)) = self.running.get_mut(&id) else { continue };
            if task.as_mut().poll(&mut Context::from_waker(waker)).is_ready() {
                self.running.remove(&id);
            }
        }
        Poll::Pending
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        drop(self.tasks.new.take());
    }
}
