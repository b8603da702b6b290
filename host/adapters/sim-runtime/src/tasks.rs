//! The slab that holds the tasks of all nodes.

use std::future::Future;
use std::panic::Location;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use quorate_types::NodeId;

use super::ready::{Ready, TaskKey, TaskWaker};

pub(super) struct TaskFuture {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    waker: Waker,
}

impl TaskFuture {
    pub(super) fn poll(&mut self) -> Poll<()> {
        self.future.as_mut().poll(&mut Context::from_waker(&self.waker))
    }
}

struct Task {
    number: u64,
    node: NodeId,
    origin: &'static Location<'static>,
    /// `None` while the task is being polled.
    work: Option<TaskFuture>,
    flag: Arc<TaskWaker>,
}

#[derive(Default)]
pub(super) struct TaskSlab {
    slots: Vec<Option<Task>>,
    free: Vec<usize>,
    last: u64,
}

impl TaskSlab {
    /// Adds a task, which is immediately ready.
    pub(super) fn add(
        &mut self,
        ready: &mut Ready,
        node: NodeId,
        origin: &'static Location<'static>,
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.last += 1;
        let number = self.last;
        let flag = ready.waker(TaskKey::new(slot, number));
        let work = Some(TaskFuture { future, waker: Waker::from(Arc::clone(&flag)) });
        if let Some(id) = self.slots.get_mut(slot) {
            *id = Some(Task { number, node, origin, work, flag });
        }
    }

    fn at(&self, id: TaskKey) -> Option<&Task> {
        self.slots.get(id.slot)?.as_ref().filter(|task| task.number == id.number())
    }

    pub(super) fn node(&self, id: TaskKey) -> Option<NodeId> {
        self.at(id).map(|task| task.node)
    }

    pub(super) fn origin(&self, id: TaskKey) -> Option<&'static Location<'static>> {
        self.at(id).map(|task| task.origin)
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Takes a task out for polling, with its node. The task can be woken again from this point.
    pub(super) fn take(&mut self, id: TaskKey) -> Option<(NodeId, TaskFuture)> {
        let task = self.slots.get_mut(id.slot)?.as_mut()?;
        if task.number != id.number() {
            return None;
        }
        task.flag.start_poll();
        Some((task.node, task.work.take()?))
    }

    /// Puts a polled task back. If it was killed meanwhile, returns it for the caller to drop.
    pub(super) fn put(&mut self, id: TaskKey, work: TaskFuture) -> Option<TaskFuture> {
        match self.slots.get_mut(id.slot).and_then(Option::as_mut) {
            Some(task) if task.number == id.number() => {
                task.work = Some(work);
                None
            }
            Some(_) | None => Some(work),
        }
    }

    pub(super) fn end(&mut self, id: TaskKey) {
        if self.at(id).is_some() {
            self.clear(id.slot);
        }
    }

    fn clear(&mut self, slot: usize) -> Option<TaskFuture> {
        let task = self.slots.get_mut(slot)?.take()?;
        self.free.push(slot);
        task.flag.end();
        task.work
    }

    pub(super) fn remove_all(&mut self, node: Option<NodeId>) -> Vec<TaskFuture> {
        let is_selected = |task: &Option<Task>| {
            task.as_ref().is_some_and(|task| node.is_none_or(|node| node == task.node))
        };
        let slots = self.slots.iter().enumerate().filter(|(_, task)| is_selected(task));
        let slots: Vec<usize> = slots.map(|(slot, _)| slot).collect();
        slots.into_iter().filter_map(|slot| self.clear(slot)).collect()
    }
}
