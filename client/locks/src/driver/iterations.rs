//! Decides when the driver (a client session's event loop) runs an iteration, and in which order it handles its inputs.
//!
//! A heavy load must neither delay the renewal of the session's lease nor starve other tasks. So each iteration starts
//! with the replies to all completed RPCs, which include the keepalives. A long frame (a batch of messages from a
//! server) or a long queue of commands from the program is spread over several iterations.
//!
//! If the driver's task is asleep when a frame arrives, the task that read the frame runs the iteration itself
//! (`run_inline`). This avoids a wakeup.

use std::task::{Context, Poll, ready};

use glock_core::session::Incoming;
use glockwork_net::loop_cell::Inline;

use super::Driver;
use crate::clock;
use crate::limits::STEPS_AT_ONCE_MAX;
use crate::mailbox::{EventLoop, StreamEvent, Wants};

impl EventLoop for Driver {
    fn poll_iterations(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        while !self.is_over() {
            if !ready!(self.poll_iteration(context)) {
                return Poll::Ready(false);
            }
        }
        Poll::Ready(true)
    }

    fn run_inline(&mut self, event: StreamEvent) -> Inline<StreamEvent> {
        if !self.is_asleep {
            return Inline::Queue(event);
        }
        self.taken.event = Some(event);
        self.handle_batch();
        self.is_asleep = !self.has_more_commands && self.reading.is_none();
        if self.is_asleep {
            self.flush_streams();
            self.set_alarm();
        }
        self.is_asleep &= !self.is_over();
        if self.is_asleep {
            Inline::Done
        } else {
            Inline::Wake
        }
    }
}

impl Driver {
    pub(crate) async fn run(mut self) {
        self.now = clock::now();
        self.step(Incoming::Clock);
        let sender = self.sender.clone();
        sender.drive(Box::new(self)).await;
    }

    /// Waits for an input or a timer, then runs one iteration. Returns false if the driver must yield first.
    pub(super) fn poll_iteration(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        if !self.is_asleep {
            self.flush_streams();
            self.steps += 1;
            if self.steps >= STEPS_AT_ONCE_MAX {
                self.steps = 0;
                return Poll::Ready(false);
            }
            self.set_alarm();
        }
        self.is_asleep = self.poll_mailbox(context).is_pending();
        if self.is_asleep {
            return Poll::Pending;
        }
        self.handle_batch();
        Poll::Ready(true)
    }

    /// Sends the operations that are batched for each server. A batch that is not urgent may wait for more operations.
    pub(super) fn flush_streams(&mut self) {
        let (may_delay, mut has_unsent) = (self.unlock_delay.may_delay(self.now), false);
        for stream in self.streams.values_mut() {
            if stream.is_urgent || !may_delay {
                stream.flush();
            }
            has_unsent |= stream.has_batch();
        }
        self.unlock_delay.flushed(self.now, has_unsent);
    }

    /// Runs one iteration on the inputs in `self.taken`.
    fn handle_batch(&mut self) {
        self.now = clock::now();
        for answered in std::mem::take(&mut self.taken.answers) {
            self.answered(answered);
        }
        if self.due.is_some_and(|due| due <= self.now) {
            self.step(Incoming::Clock);
        }
        if let Some(event) = self.taken.event.take() {
            self.on_stream_event(event);
        }
        if std::mem::take(&mut self.taken.handles_dropped) {
            if self.reports.is_some() {
                // Other programs still use the locks, and closing the session would release them.
                self.fail("its owner has stopped".to_owned());
            } else {
                self.close();
            }
        }
        self.read();
        self.run_commands();
        self.check_deadlines();
    }

    fn takes_commands(&self) -> bool {
        self.taken.commands.is_empty() && self.close_by.is_none() && !self.end_announced
    }

    /// Sets the alarm to the earliest deadline of the session's state machine and the driver.
    fn set_alarm(&mut self) {
        self.due = self.machine.wake_at();
        let times = [
            self.due,
            self.unlock_delay.due(),
            self.close_by,
            self.joining.as_ref().map(|joining| joining.until),
        ];
        if let Some(at) = times.into_iter().flatten().min()
            && let Err(error) = self.alarm.ring_by(at)
        {
            self.fail(format!("its clock failed: {error}"));
        }
    }

    /// Takes this iteration's inputs. If there is no work, waits for an input or the alarm.
    fn poll_mailbox(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let wants = Wants {
            event: self.reading.is_none(),
            commands: self.takes_commands(),
        };
        if self.has_more_commands || self.reading.is_some() || self.is_over() {
            self.mailbox.take(wants, &mut self.taken);
            return Poll::Ready(());
        }
        let polled = self.mailbox.poll_take(context, wants, &mut self.taken);
        if polled.is_ready() {
            return Poll::Ready(());
        }
        if let Err(error) = ready!(self.alarm.poll_rings(context)) {
            self.fail(format!("its clock failed: {error}"));
        }
        Poll::Ready(())
    }
}
