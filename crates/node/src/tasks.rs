//! Tasks that end together, such as those of one epoch. A task's own tasks belong to its group.
//!
//! A runtime for each group would do the same, but requests would then cross more threads.

use quorate_system::locked;
use std::sync::{Arc, Mutex};
use tokio::{
    runtime::Handle,
    task::{AbortHandle, JoinSet},
};

tokio::task_local! {
    static GROUP: Tasks;
}

/// A handle to a group of tasks. Any thread can use it.
#[derive(Clone)]
pub(crate) struct Tasks {
    runtime: Handle,
    /// `None` once the group has ended.
    running: Arc<Mutex<Option<JoinSet<()>>>>,
}

impl Tasks {
    pub(crate) fn new() -> Self {
        Self { runtime: Handle::current(), running: Arc::new(Mutex::new(Some(JoinSet::new()))) }
    }

    /// The caller's group, or else a new one, which lasts as long as its tasks.
    pub(crate) fn current() -> Self {
        GROUP.try_with(Self::clone).unwrap_or_else(|_| Self::new())
    }

    /// Calls a function whose tasks belong to this group.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        GROUP.sync_scope(self.clone(), work)
    }

    /// Starts a task, unless the group has ended.
    pub(crate) fn spawn(&self, task: impl Future + Send + 'static) -> Option<AbortHandle> {
        let task = GROUP.scope(self.clone(), async { drop(task.await) });
        let mut running = locked(&self.running);
        let running = running.as_mut()?;
        while running.try_join_next().is_some() {}
        Some(running.spawn_on(task, &self.runtime))
    }

    pub(crate) fn has_ended(&self) -> bool {
        locked(&self.running).is_none()
    }

    /// Cancels all tasks.
    pub(crate) fn cancel(&self) {
        let _cancelled = locked(&self.running).take();
    }

    /// Cancels all tasks, and waits until they are dropped.
    pub(crate) async fn end(&self) {
        let running = locked(&self.running).take();
        running.unwrap_or_default().shutdown().await;
    }
}

/// Starts a task in the caller's group.
pub(crate) fn spawn(task: impl Future + Send + 'static) -> Option<AbortHandle> {
    Tasks::current().spawn(task)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_end_of_a_group_drops_the_tasks_of_its_tasks() {
        let (tasks, held) = (Tasks::new(), Arc::new(tokio::sync::Notify::new()));
        let inner = held.clone();
        let forever = async move {
            inner.notify_one();
            std::future::pending::<()>().await;
        };
        tasks.enter(|| spawn(async { spawn(forever) }));
        held.notified().await;
        assert_eq!(Arc::strong_count(&held), 2);
        tasks.end().await;
        assert_eq!(Arc::strong_count(&held), 1);
        assert!(tasks.spawn(async {}).is_none());
    }
}
