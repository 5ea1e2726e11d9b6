//! The input queues of the driver, a client session's event loop: commands from the session's handles, events from its
//! streams to the servers, and results of its calls.
//!
//! The driver takes all commands at once by swapping vectors, so the same few cache lines are reused. A tokio channel
//! moves through new memory as it goes, and in a process with many sessions those cache misses cost more than the
//! commands.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use dlm_core::cluster::Endpoint;
use dlm_core::link::FromServer;
use glock_core::session::StreamId;
use glock_core::session::call::{CallAnswer, CallId};
use glockwork_net::loop_cell::{Inline, LoopCell, Queues};
use tokio::task::yield_now;

use crate::channels::CallFailure;
use crate::command::Command;
use crate::limits::HAPPENED_MAX;

/// The capacity that an emptied command queue keeps.
const CAPACITY_KEPT_MAX: usize = 1 << 10;

/// The index of the stream events, the only bounded queue in the [`LoopCell`].
const EVENTS: usize = 0;

pub(crate) struct CallResult {
    pub(crate) call: CallId,
    /// Whether the call opens a lockspace.
    pub(crate) opens: bool,
    pub(crate) endpoint: Endpoint,
    pub(crate) answer: Result<CallAnswer, CallFailure>,
}

pub(crate) enum StreamEvent {
    Frame {
        stream: StreamId,
        messages: Vec<FromServer>,
    },
    /// The stream has ended, or could not be opened.
    Closed { stream: StreamId },
    /// The server denies this certificate a stream.
    Denied(String),
}

/// The driver as its mailbox sees it.
pub(crate) trait EventLoop: Send {
    /// Works until it is idle. Returns true if the session is over, and false if the driver must yield.
    fn poll_iterations(&mut self, context: &mut Context<'_>) -> Poll<bool>;

    /// Handles an event on its stream's task, if the driver's own task sleeps.
    fn run_inline(&mut self, event: StreamEvent) -> Inline<StreamEvent>;
}

#[derive(Default)]
struct Queued {
    /// Bounded by the number of calls in progress.
    answers: Vec<CallResult>,
    events: VecDeque<StreamEvent>,
    commands: VecDeque<Command>,
    handles_dropped: bool,
}

impl Queues for Queued {
    fn is_empty(&self) -> bool {
        let lengths = [self.answers.len(), self.events.len(), self.commands.len()];
        lengths == [0; 3] && !self.handles_dropped
    }
}

/// Holds the queues and the driver itself, so that a stream's task can run the driver while the driver's task sleeps.
type Cell = Arc<LoopCell<Queued, Box<dyn EventLoop>, 1>>;

/// The session's end of the mailbox. Dropping it closes the session.
pub(crate) struct CommandSender(Cell);

/// The end for the tasks that run streams and calls.
#[derive(Clone)]
pub(crate) struct TaskSender(Cell);

/// The driver's end. Dropping it fails all queued and later commands.
pub(crate) struct Mailbox(Cell);

/// The inputs that the driver is ready for. It always takes the results of calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wants {
    pub(crate) event: bool,
    pub(crate) commands: bool,
}

/// Inputs that the driver has taken and not yet handled.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) answers: Vec<CallResult>,
    pub(crate) event: Option<StreamEvent>,
    pub(crate) commands: VecDeque<Command>,
    /// No more commands will come.
    pub(crate) handles_dropped: bool,
}

impl CommandSender {
    /// Queues a command, or returns it if the driver has stopped. The session limits their number.
    #[expect(clippy::result_large_err, reason = "the caller gets its command back")]
    pub(crate) fn send(&self, command: Command) -> Result<(), Command> {
        self.0
            .put(command, |queued, it| queued.commands.push_back(it))
    }
}

impl Drop for CommandSender {
    fn drop(&mut self) {
        _ = self.0.put((), |queued, ()| queued.handles_dropped = true);
    }
}

impl TaskSender {
    /// Handles the event inline, or queues it when there is room. Returns false if the driver has stopped.
    pub(crate) async fn stream_event(&self, event: StreamEvent) -> bool {
        let sent = self.0.run_or_send(
            EVENTS,
            event,
            |driver, event| driver.run_inline(event),
            |queued, event| queued.events.push_back(event),
        );
        sent.await.is_ok()
    }

    #[cfg(test)]
    pub(crate) fn room(&self) -> usize {
        self.0.room(EVENTS)
    }

    pub(crate) fn answered(&self, result: CallResult) {
        _ = self.0.put(result, |queued, it| queued.answers.push(it));
    }

    /// Runs the driver of this mailbox until the session is over.
    pub(crate) async fn drive(&self, driver: Box<dyn EventLoop>) {
        let _running = self.0.start(Box::new(driver));
        while !poll_fn(|context| self.0.with(|driver| driver.poll_iterations(context))).await {
            yield_now().await;
        }
    }
}

/// A panic in a stream or call ends the session. Otherwise the session would keep its lease and miss all callbacks.
impl Drop for TaskSender {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let why = "one of its tasks panicked".to_owned();
            let abort = Command::Abort { why };
            _ = self
                .0
                .put(abort, |queued, it| queued.commands.push_front(it));
        }
    }
}

impl Mailbox {
    pub(crate) fn new() -> (CommandSender, Self) {
        let cell = Arc::new(LoopCell::new([HAPPENED_MAX]));
        (CommandSender(Arc::clone(&cell)), Self(cell))
    }

    pub(crate) fn sender(&self) -> TaskSender {
        TaskSender(Arc::clone(&self.0))
    }

    /// Takes the wanted inputs. If there are none, the next input wakes the task.
    pub(crate) fn poll_take(
        &mut self,
        context: &mut Context<'_>,
        wants: Wants,
        taken: &mut Batch,
    ) -> Poll<()> {
        let some = self
            .0
            .poll_take(context, |queued| take(queued, wants, taken).then_some(()));
        self.make_room(taken);
        some
    }

    /// Takes the wanted inputs without waiting.
    pub(crate) fn take(&mut self, wants: Wants, taken: &mut Batch) {
        self.0.take(|queued| take(queued, wants, taken));
        self.make_room(taken);
    }

    fn make_room(&self, taken: &Batch) {
        if taken.event.is_some() {
            self.0.make_room(EVENTS);
        }
    }

    /// Refuses further inputs and returns the queued commands.
    pub(crate) fn close(&mut self) -> VecDeque<Command> {
        self.0.close().commands
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.close().into_iter().for_each(Command::lost);
    }
}

/// Returns whether it took anything.
fn take(queued: &mut Queued, wants: Wants, taken: &mut Batch) -> bool {
    let mut any = !queued.answers.is_empty();
    taken.answers.append(&mut queued.answers);
    if wants.event {
        taken.event = queued.events.pop_front();
        any |= taken.event.is_some();
    }
    if !wants.commands {
        return any;
    }
    if queued.commands.is_empty() {
        taken.handles_dropped = queued.handles_dropped;
        return any | queued.handles_dropped;
    }
    // The driver wants commands only when its own queue is empty.
    taken.commands.shrink_to(CAPACITY_KEPT_MAX);
    std::mem::swap(&mut queued.commands, &mut taken.commands);
    true
}

#[cfg(test)]
mod tests {

    use super::*;

    const ALL: Wants = Wants {
        event: true,
        commands: true,
    };

    fn abort(why: &str) -> Command {
        Command::Abort { why: why.into() }
    }

    fn reasons(commands: VecDeque<Command>) -> Vec<String> {
        let reasons = commands.into_iter().map(|command| match command {
            Command::Abort { why } => why,
            _ => String::new(),
        });
        reasons.collect()
    }

    async fn wait(mailbox: &mut Mailbox) -> Batch {
        let mut taken = Batch::default();
        poll_fn(|context| mailbox.poll_take(context, ALL, &mut taken)).await;
        taken
    }

    #[tokio::test]
    async fn commands_arrive_in_order_before_the_drop_of_the_last_handle() {
        let (commands, mut mailbox) = Mailbox::new();
        let asks = async {
            for why in ["a", "b"] {
                assert!(commands.send(abort(why)).is_ok());
            }
        };
        let (taken, ()) = tokio::join!(wait(&mut mailbox), asks);
        assert_eq!(reasons(taken.commands), ["a", "b"]);
        assert!(commands.send(abort("c")).is_ok());
        drop(commands);
        let taken = wait(&mut mailbox).await;
        assert!(!taken.handles_dropped, "there was a last command");
        assert_eq!(reasons(taken.commands), ["c"]);
        assert!(wait(&mut mailbox).await.handles_dropped);
    }

    #[test]
    fn closed_mailbox_returns_commands() {
        let (commands, mut mailbox) = Mailbox::new();
        assert!(commands.send(abort("late")).is_ok());
        assert_eq!(reasons(mailbox.close()), ["late"]);
        assert!(commands.send(abort("later")).is_err());
    }

    #[tokio::test]
    async fn stream_event_waits_for_room_and_fails_if_the_mailbox_is_dropped() {
        let (_commands, mut mailbox) = Mailbox::new();
        let sender = mailbox.sender();
        let stream = StreamId(1);
        let one_more = || sender.stream_event(StreamEvent::Closed { stream });
        for _ in 0..HAPPENED_MAX {
            assert!(one_more().await);
        }
        let (sent, taken) = tokio::join!(one_more(), wait(&mut mailbox));
        assert!(sent && taken.event.is_some());
        let (sent, ()) = tokio::join!(one_more(), async { drop(mailbox) });
        assert!(!sent);
    }
}
