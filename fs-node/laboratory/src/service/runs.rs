//! Runs the direct I/O test workload that `dlm workload` requests from a node. A node has one workload at a time, which
//! is prepared, running or ended.
//!
//! A *run* is one execution of a workload, and has a number. In the names here, `crew` means this node's tasks in a
//! run. A task's `ledger` is the expected state of its part of the files, which another node can verify.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dlm_admin::nodes::{
    self, Errors, Group, IoEvent, OrderError, Workload, WorkloadPhase, WorkloadResult,
};
use fs_node_filesystem::internal::{glocks, retries};
use fs_node_filesystem::{Node, NodeError, Policy};
use parking_lot::{Mutex, MutexGuard};

use crate::workload::Plan;
use crate::workload::crew::{Crew, CrewError, CrewResult};
use crate::workload::expected::ExpectedContents;
use crate::workload::layout::Layout;
use crate::workload::progress::{Progress, break_up};
use crate::workload::verify::verify;

/// How often the thread that waits for the tasks checks the time.
const TICK: Duration = Duration::from_millis(50);

/// How long shutdown waits for a workload's tasks.
const TASKS_END_MAX: Duration = Duration::from_secs(5);

/// What the node commands need of the node's mount.
pub trait NodeMount: Send + Sync {
    /// Drops the kernel's caches.
    fn refresh(&self);
    /// Returns whether the mount's programs wait for the lease to be renewed.
    fn is_paused(&self) -> bool;
    /// Withdraws the node, and makes the mount's requests fail.
    fn fail(&self, why: &str);
}

/// Controls the node's workload.
#[derive(Clone)]
pub struct Runs {
    pub(super) node: Node,
    /// The node's `--policy`. A workload replaces it only for its own tasks, which do all of the node's direct I/O.
    own_policy: Policy,
    own_rule: nodes::HoldRule,
    pub(super) mount: Option<Arc<dyn NodeMount>>,
    state: Arc<Mutex<State>>,
}

enum State {
    Idle,
    Preparing {
        run: u64,
    },
    Prepared {
        workload: Workload,
        crew: Box<Crew>,
    },
    Running {
        workload: Workload,
        progress: Arc<Progress>,
        interrupted: bool,
    },
    Ended {
        workload: Workload,
        progress: Arc<Progress>,
        result: Result<Box<WorkloadResult>, String>,
    },
}

impl State {
    fn run(&self) -> u64 {
        match self {
            Self::Idle => 0,
            Self::Preparing { run } => *run,
            Self::Prepared { workload, .. }
            | Self::Running { workload, .. }
            | Self::Ended { workload, .. } => workload.run,
        }
    }

    const fn is_busy(&self) -> bool {
        matches!(self, Self::Preparing { .. } | Self::Running { .. })
    }

    const fn phase(&self) -> WorkloadPhase {
        match self {
            Self::Idle => WorkloadPhase::Idle,
            Self::Preparing { .. } | Self::Prepared { .. } => WorkloadPhase::Prepared,
            Self::Running { .. } => WorkloadPhase::Running,
            Self::Ended { .. } => WorkloadPhase::Ended,
        }
    }
}

impl Runs {
    pub fn new(node: Node, mount: Option<Arc<dyn NodeMount>>) -> Self {
        let state = Arc::new(Mutex::new(State::Idle));
        Self {
            own_policy: node.policy(),
            own_rule: glocks(&node).hold_rule(),
            node,
            mount,
            state,
        }
    }

    /// Returns the policy of the running workload, or else the node's own.
    pub(super) fn policy(&self) -> Policy {
        match &*self.state.lock() {
            State::Running { workload, .. } => workload.policy,
            _ => self.own_policy,
        }
    }

    /// Makes the tasks' changes visible in the mount. The tasks and the mount share the node's glocks (cluster locks),
    /// so no demotion drops the kernel's caches.
    fn refresh(&self) {
        if let Some(mount) = &self.mount {
            mount.refresh();
        }
    }

    /// Returns the current phase and run number.
    pub(super) fn phase(&self) -> (WorkloadPhase, u64) {
        let state = self.state.lock();
        (state.phase(), state.run())
    }

    /// Starts the tasks, which write their part of the files and wait.
    pub(super) fn prepare(&self, workload: Workload) -> Result<Errors, OrderError> {
        let plan = self.plan(&workload)?;
        let run = workload.run;
        {
            let mut state = self.state.lock();
            if state.is_busy() {
                return Err(OrderError::Busy { run: state.run() });
            }
            // This also ends tasks that were prepared earlier and never started.
            *state = State::Preparing { run };
        }
        self.node.set_policy(workload.policy);
        let prepared = Crew::prepare(&self.node, plan);
        self.refresh();
        let mut state = self.state.lock();
        match prepared {
            Ok((crew, found)) => {
                let crew = Box::new(crew);
                *state = State::Prepared { workload, crew };
                Ok(found)
            }
            Err(error) => {
                *state = State::Idle;
                Err(OrderError::Failed(error.to_string()))
            }
        }
    }

    /// Lets the prepared tasks run.
    pub(super) fn start(&self, run: u64, length_us: Option<u64>) -> Result<(), OrderError> {
        let mut state = self.state.lock();
        match &*state {
            State::Prepared { workload, .. } if workload.run == run => {}
            // A retry after a lost reply.
            State::Running { workload, .. } if workload.run == run => return Ok(()),
            State::Running { .. } => return Err(OrderError::Busy { run: state.run() }),
            _ => return Err(OrderError::NoRun { run }),
        }
        let State::Prepared { workload, crew } = std::mem::replace(&mut *state, State::Idle) else {
            unreachable!("the phase was checked under the same lock");
        };
        let progress = crew.progress();
        *state = State::Running {
            workload,
            progress: Arc::clone(&progress),
            interrupted: false,
        };
        drop(state);
        glocks(&self.node).set_hold_rule(workload.hold_rule.unwrap_or(self.own_rule));
        let runs = self.clone();
        let waiting = thread::Builder::new().name("workload".into());
        let spawned = waiting.spawn(move || {
            let length = Duration::from_micros(length_us.unwrap_or(workload.length_us));
            let result = crew.run(length, TICK);
            runs.restore_settings();
            runs.refresh();
            let result =
                result.map(|result| Box::new(workload_result(result, &workload, &progress)));
            *runs.state.lock() = State::Ended {
                workload,
                progress,
                result: result.map_err(|error| error.to_string()),
            };
        });
        spawned.map(drop).map_err(|error| {
            self.restore_settings();
            *self.state.lock() = State::Idle;
            OrderError::Failed(CrewError::Thread(error).to_string())
        })
    }

    fn restore_settings(&self) {
        self.node.set_policy(self.own_policy);
        glocks(&self.node).set_hold_rule(self.own_rule);
    }

    /// Pauses the tasks at their next `event`, or lets them continue. Returns whether a task is paused.
    pub(super) fn trap(&self, run: u64, event: Option<IoEvent>) -> Result<bool, OrderError> {
        drop(self.state_of(run)?);
        Ok(retries(&self.node).trap(event))
    }

    /// Returns the operation counts per interval.
    pub(super) fn progress(
        &self,
        run: u64,
        from: u64,
        intervals_max: usize,
    ) -> Result<nodes::Progress, OrderError> {
        match &*self.state_of(run)? {
            State::Running { progress, .. } | State::Ended { progress, .. } => {
                Ok(progress.report(from, intervals_max))
            }
            State::Prepared { .. } => Ok(nodes::Progress {
                first: from,
                ..nodes::Progress::default()
            }),
            _ => Err(OrderError::NoRun { run }),
        }
    }

    /// Returns the result, or `None` until the tasks have ended.
    pub(super) fn result(&self, run: u64) -> Result<Option<WorkloadResult>, OrderError> {
        match &*self.state_of(run)? {
            State::Ended { result, .. } => match result {
                Ok(result) => Ok(Some(WorkloadResult::clone(result))),
                Err(why) => Err(OrderError::Failed(why.clone())),
            },
            State::Running { .. } | State::Prepared { .. } => Ok(None),
            _ => Err(OrderError::NoRun { run }),
        }
    }

    /// Stops the tasks. With `interrupt`, also interrupts their waits for locks.
    pub(super) fn stop(&self, run: u64, interrupt: bool) -> Result<(), OrderError> {
        let mut state = self.state.lock();
        if state.run() != run || run == 0 {
            return Err(OrderError::NoRun { run });
        }
        match &mut *state {
            State::Prepared { .. } => *state = State::Idle,
            State::Running {
                progress,
                interrupted,
                ..
            } => {
                progress.stop();
                if interrupt && !*interrupted {
                    *interrupted = true;
                    break_up(&self.node, progress);
                }
            }
            State::Idle | State::Preparing { .. } | State::Ended { .. } => {}
        }
        Ok(())
    }

    /// Stops any workload, and waits for it for a limited time.
    pub fn end(&self) {
        let run = self.state.lock().run();
        // An error only means that there is no run to stop.
        let _ = self.stop(run, true);
        let until = std::time::Instant::now() + TASKS_END_MAX;
        while self.state.lock().is_busy() && std::time::Instant::now() < until {
            thread::sleep(TICK);
        }
        let mut state = self.state.lock();
        if !matches!(*state, State::Running { .. }) {
            *state = State::Idle;
        }
    }

    /// Checks the volume against the expected state that other nodes' tasks have recorded.
    pub(super) fn verify(
        &self,
        run: u64,
        ledgers: Vec<nodes::WorkloadLedger>,
    ) -> Result<Errors, OrderError> {
        let workload = match &*self.state_of(run)? {
            State::Ended { workload, .. } => *workload,
            State::Running { .. } | State::Prepared { .. } => return Err(OrderError::Busy { run }),
            _ => return Err(OrderError::NoRun { run }),
        };
        let plan = self.plan(&workload)?;
        let parse = |parts| ExpectedContents::of_parts(&plan.layout, parts);
        let ledgers: Option<Vec<ExpectedContents>> = ledgers.into_iter().map(parse).collect();
        let ledgers = ledgers.ok_or_else(|| {
            OrderError::Unfit("the expected contents belong to another workload's files".into())
        })?;
        let found = verify(&self.node, &plan, &ledgers);
        self.refresh();
        found.map_err(|error| OrderError::Failed(error.to_string()))
    }

    /// Builds the tasks' plan. Fails if there are too few files or the volume is too small.
    fn plan(&self, workload: &Workload) -> Result<Plan, OrderError> {
        let layout = Layout::of(workload);
        if workload.files < workload.nodes {
            return Err(OrderError::Unfit(format!(
                "{} files are too few for {} nodes: each needs one of its own; give more --files",
                workload.files, workload.nodes
            )));
        }
        let space = self.node.space().map_err(failed)?;
        let needed = workload.files as u64 * layout.inode_bytes();
        if space.bytes_total < needed {
            let total = space.bytes_total;
            return Err(OrderError::Unfit(format!(
                "the volume has {total} bytes, and this workload's files need {needed}; make a larger one with fs-node \
                 mkfs, or give a smaller --io-size, --tasks or --files"
            )));
        }
        Ok(Plan::of(workload))
    }

    /// Locks the state, or fails if it belongs to another run.
    fn state_of(&self, run: u64) -> Result<MutexGuard<'_, State>, OrderError> {
        let state = Some(self.state.lock()).filter(|state| state.run() == run);
        state.ok_or(OrderError::NoRun { run })
    }
}

fn failed(error: NodeError) -> OrderError {
    OrderError::Failed(error.to_string())
}

fn workload_result(
    mut result: CrewResult,
    workload: &Workload,
    progress: &Progress,
) -> WorkloadResult {
    let series = result.longest_series;
    // In an experiment, a livelock is a result, which the report names as the outcome.
    let is_experiment = workload.group == Group::Ring || workload.hold_rule.is_some();
    if series.is_livelock() && !is_experiment {
        // The run's report must not show a node as healthy if its I/O could have retried forever. This error comes
        // first, because the report quotes only the first error.
        let mut errors = Errors::default();
        errors.note(|| format!("livelock: {series}."));
        errors.merge(&result.tally.io_errors);
        result.tally.io_errors = errors;
    }
    let (stall, ledgers) = (progress.stall(), result.ledgers.into_iter());
    WorkloadResult {
        tally: result.tally,
        ledgers: ledgers.map(ExpectedContents::into_parts).collect(),
        stall_us: stall.length.as_micros() as u64,
        stall_at_us: stall.at.as_micros() as u64,
        witness: result.turns,
    }
}
