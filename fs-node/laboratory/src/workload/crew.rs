//! Starts and stops a *crew*, which is all threads (*tasks*) that run a filesystem stress workload on one node, and
//! adds up their results. Each task writes only its own *regions* of the files, and records their expected contents.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use dlm_admin::nodes::{Errors, Tally, Witnessed};
use fs_node_filesystem::internal::{RetrySeries, retries};
use fs_node_filesystem::{Node, NodeError};

use super::Plan;
use super::exclusion::ExclusionCheck;
use super::expected::ExpectedContents;
use super::files::Files;
use super::progress::Progress;
use super::stamp::Writer;
use super::worker::Worker;

#[derive(Debug, Default)]
pub(crate) struct CrewResult {
    /// The sum over its tasks.
    pub(crate) tally: Tally,
    /// The contents that each task wrote.
    pub(crate) ledgers: Vec<ExpectedContents>,
    /// The result of the mutual exclusion check in `exclusion.rs`.
    pub(crate) turns: Witnessed,
    /// The longest series of retries in which an I/O transferred no data.
    pub(crate) longest_series: RetrySeries,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CrewError {
    #[error("cannot map the volume's files: {0}")]
    Map(#[from] NodeError),
    #[error("cannot start a task's thread: {0}")]
    Thread(#[from] std::io::Error),
    #[error("{writer} cannot prepare its regions: {reason}")]
    Prepare {
        writer: Writer,
        /// The task's first I/O error.
        reason: String,
    },
    #[error("file {file} cannot be read to verify it: {why}")]
    Verify { file: usize, why: String },
    #[error("cannot read the written data to verify them: {0}")]
    Names(#[from] fs_node_filesystem::IoError),
    /// A task ended without a result, which is a bug.
    #[error("a task of the workload died; its message is above")]
    Died,
}

enum Report {
    Prepared(Result<Errors, (Writer, Errors)>),
    Finished(Box<(Tally, ExpectedContents)>),
}

/// The tasks of one node. Dropping the crew ends the tasks that still wait for the start.
pub(crate) struct Crew {
    plan: Plan,
    node: Node,
    progress: Arc<Progress>,
    gate: Arc<Gate>,
    reports: Receiver<Report>,
    turns: Option<ExclusionCheck>,
}

impl Drop for Crew {
    fn drop(&mut self) {
        self.gate.give_up();
    }
}

impl Crew {
    /// Starts a thread for each task, which rewrites its regions and waits for the start. Also returns the data errors
    /// that the tasks have found so far.
    pub(crate) fn prepare(node: &Node, plan: Plan) -> Result<(Self, Errors), CrewError> {
        let files = match plan.has_regions() {
            true => Files::map(node, &plan.layout)?,
            false => Files::default(),
        };
        let files = Arc::new(files);
        let (sender, reports) = channel();
        let tasks = plan.layout.tasks;
        let turns = plan.turns.map(|run| ExclusionCheck::new(node, &plan, run));
        let crew = Self {
            plan,
            node: node.clone(),
            progress: Arc::default(),
            gate: Arc::default(),
            reports,
            turns: turns.transpose()?,
        };
        for task in 0..tasks {
            let me = Writer {
                node: plan.node,
                task: task as u8,
            };
            crew.start_task(me, &files, sender.clone())?;
        }
        drop(sender);
        let mut found = Errors::default();
        for _ in 0..tasks {
            match crew.reports.recv() {
                Ok(Report::Prepared(Ok(errors))) => found.merge(&errors),
                Ok(Report::Prepared(Err((writer, errors)))) => {
                    let reason = errors.first.into_iter().next();
                    let reason = reason.unwrap_or_else(|| "it was interrupted".into());
                    return Err(CrewError::Prepare { writer, reason });
                }
                Ok(Report::Finished(_)) | Err(_) => return Err(CrewError::Died),
            }
        }
        Ok((crew, found))
    }

    /// Returns the handle for monitoring and stopping the tasks.
    pub(crate) fn progress(&self) -> Arc<Progress> {
        Arc::clone(&self.progress)
    }

    /// Runs the tasks for `length`, or until they are stopped. Checks for a stop at intervals of `every`.
    pub(crate) fn run(
        mut self,
        length: Duration,
        every: Duration,
    ) -> Result<CrewResult, CrewError> {
        let messages_before = self.node.counters().lock_messages;
        let turns = self.turns.take();
        let turns = turns.map(|turns| turns.start(Arc::clone(&self.progress)));
        let turns = turns.transpose()?;
        let retries = retries(&self.node);
        retries.reset();
        let start = Instant::now();
        self.progress.start();
        self.gate.open();
        let mut result = CrewResult::default();
        while result.ledgers.len() < self.plan.layout.tasks {
            let wait = match length.saturating_sub(start.elapsed()) {
                Duration::ZERO => {
                    self.progress.stop();
                    every
                }
                left => left.min(every),
            };
            if self.progress.stopping() {
                retries.end_livelocks();
            }
            match self.reports.recv_timeout(wait) {
                Ok(Report::Finished(finished)) => {
                    let (tally, expected) = *finished;
                    result.tally.merge(&tally);
                    result.ledgers.push(expected);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Report::Prepared(_)) | Err(RecvTimeoutError::Disconnected) => {
                    return Err(CrewError::Died);
                }
            }
        }
        self.progress.end();
        result.longest_series = retries.counts().longest;
        result.tally.retries_in_a_row = result.longest_series.retries;
        result.tally.elapsed_us = start.elapsed().as_micros() as u64;
        result.tally.lock_messages = self.node.counters().lock_messages - messages_before;
        result.ledgers.sort_by_key(ExpectedContents::writer);
        if let Some(turns) = turns {
            result.turns = turns.join().map_err(|_| CrewError::Died)?;
        }
        Ok(result)
    }

    fn start_task(
        &self,
        me: Writer,
        files: &Arc<Files>,
        sender: Sender<Report>,
    ) -> Result<(), CrewError> {
        let (plan, node, files) = (self.plan, self.node.clone(), Arc::clone(files));
        let (progress, gate) = (Arc::clone(&self.progress), Arc::clone(&self.gate));
        let body = move || {
            let mut worker = Worker::new(plan, me, node, files, progress);
            let names = worker.prepare();
            let prepared = match names {
                Ok(_) => Ok(std::mem::take(&mut worker.tally.data_errors)),
                Err(abort) => {
                    worker.record_abort(abort);
                    Err((me, std::mem::take(&mut worker.tally.io_errors)))
                }
            };
            // The send fails only if the crew was dropped.
            let (Ok(()), Ok(names)) = (sender.send(Report::Prepared(prepared)), names) else {
                return;
            };
            if !gate.pass() {
                return;
            }
            worker.run(names);
            let (tally, expected) = worker.finish();
            let _ = sender.send(Report::Finished(Box::new((tally, expected))));
        };
        thread::Builder::new().name(me.to_string()).spawn(body)?;
        Ok(())
    }
}

/// The gate at which prepared tasks wait until the run starts or is cancelled. Only the first call of `open` or
/// `give_up` has an effect.
#[derive(Debug, Default)]
struct Gate(OnceLock<bool>);

impl Gate {
    /// Lets all tasks start.
    fn open(&self) {
        let _ = self.0.set(true);
    }

    /// Cancels the start, unless the gate is already open.
    fn give_up(&self) {
        let _ = self.0.set(false);
    }

    /// Waits until the run starts or is cancelled, and returns whether it started.
    fn pass(&self) -> bool {
        *self.0.wait()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_open_or_give_up_counts() {
        for (opened, first) in [(true, Gate::open as fn(&Gate)), (false, Gate::give_up)] {
            let gate = Gate::default();
            thread::scope(|scope| {
                let waiting = scope.spawn(|| gate.pass());
                first(&gate);
                gate.give_up();
                gate.open();
                assert_eq!(waiting.join().unwrap(), opened);
            });
            assert_eq!(gate.pass(), opened);
        }
    }
}
