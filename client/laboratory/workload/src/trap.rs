//! Lets a scenario inject a fault at an event in a node's direct I/O, such as a lock cycle. The event lasts
//! microseconds, and an injection takes far longer. So the node pauses the task at the event for as long as the
//! coordinator keeps renewing a *trap*.

use std::convert::Infallible;
use std::time::Duration;

use glockwork_runs::{EventKind, Trigger};
use tokio::time::{sleep, timeout};

use crate::shared::Shared;

/// How often the trap is renewed. It lapses after half a second.
const RENEW_EVERY: Duration = Duration::from_millis(20);
/// The time limit of each call. The fault may have stopped the node, whose trap then lapses.
const CALL_MAX: Duration = Duration::from_millis(250);

pub(crate) struct Trap<'a> {
    shared: &'a Shared,
    trigger: &'a Trigger,
    /// The node's index.
    index: usize,
}

impl<'a> Trap<'a> {
    /// Waits until a task is paused at the event.
    pub(crate) async fn spring(shared: &'a Shared, trigger: &'a Trigger) -> Self {
        let index = shared
            .config
            .nodes
            .iter()
            .position(|it| *it == trigger.node);
        let trap = Self {
            shared,
            trigger,
            index: index.expect("the scenario's names were checked"),
        };
        while !trap.set(true).await {
            sleep(RENEW_EVERY).await;
        }
        let text = format!("a task is paused at a {}", trigger.event.name());
        shared.node_event(trap.index, EventKind::Note, text);
        trap
    }

    /// Keeps the task paused while `action` runs.
    pub(crate) async fn during<T>(self, action: impl Future<Output = T>) -> T {
        let result = tokio::select! {
            result = action => result,
            never = self.renew() => match never {},
        };
        self.set(false).await;
        result
    }

    async fn renew(&self) -> Infallible {
        loop {
            sleep(RENEW_EVERY).await;
            self.set(true).await;
        }
    }

    /// Renews or removes the trap, and returns whether a task is in it.
    async fn set(&self, is_on: bool) -> bool {
        let (node, _) = self.shared.state().handles[self.index].clone();
        let call = node.trap(self.shared.run, is_on.then_some(self.trigger.event));
        matches!(timeout(CALL_MAX, call).await, Ok(Ok(true)))
    }
}
