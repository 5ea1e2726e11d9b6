//! Runs the direct I/O test workload that `dlm workload` requests from a node. A node has one workload at a time, which
//! is prepared, running or ended.
//!
//! A *run* is one execution of a workload, and has a number. In the names here, `crew` means this node's tasks in a
//! run. A task's `ledger` is the expected state of its part of the files, which another node can verify.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use dlm_admin::nodes::{self, Errors, OrderError, Phase, Workload, WorkloadResult};
use fs_node::mount::Mount;
use fs_node::{Node, NodeError, Policy};

use crate::laboratory::workload::Plan;
use crate::laboratory::workload::crew::{Crew, CrewError, CrewResult};
use crate::laboratory::workload::expected::ExpectedContents;
use crate::laboratory::workload::layout::Layout;
use crate::laboratory::workload::progress::{Progress, break_up};
use crate::laboratory::workload::verify::verify;

/// How often the thread that waits for the tasks checks the time.
const TICK: Duration = Duration::from_millis(50);

/// Controls the node's workload.
#[derive(Clone)]
pub(super) struct Runs {
    node: Node,
    /// The node's `--policy`. A workload replaces it only for its own tasks, which do all of the node's direct I/O.
    own_policy: Policy,
    mount: Option<Mount>,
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

    const fn phase(&self) -> Phase {
        match self {
            Self::Idle => Phase::Idle,
            Self::Preparing { .. } | Self::Prepared { .. } => Phase::Prepared,
            Self::Running { .. } => Phase::Running,
            Self::Ended { .. } => Phase::Ended,
        }
    }
}

impl Runs {
    pub(super) fn new(node: Node, mount: Option<Mount>) -> Self {
        let state = Arc::new(Mutex::new(State::Idle));
        Self {
            own_policy: node.policy(),
            node,
            mount,
            state,
        }
    }

    /// Returns the policy of the running workload, or else the node's own.
    pub(super) fn policy(&self) -> Policy {
        match &*self.state() {
            State::Running { workload, .. } => policy(workload.policy),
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
    pub(super) fn phase(&self) -> (Phase, u64) {
        let state = self.state();
        (state.phase(), state.run())
    }

    /// Starts the tasks, which write their part of the files and wait.
    pub(super) fn prepare(&self, workload: Workload) -> Result<Errors, OrderError> {
        let (plan, policy) = self.plan(&workload)?;
        let run = workload.run;
        {
            let mut state = self.state();
            if state.is_busy() {
                return Err(OrderError::Busy { run: state.run() });
            }
            // This also ends tasks that were prepared earlier and never started.
            *state = State::Preparing { run };
        }
        self.node.set_policy(policy);
        let prepared = Crew::prepare(&self.node, plan, Vec::new());
        self.refresh();
        let mut state = self.state();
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
        let mut state = self.state();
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
        let runs = self.clone();
        let waiting = thread::Builder::new().name("workload".into());
        let spawned = waiting.spawn(move || {
            let length = Duration::from_micros(length_us.unwrap_or(workload.length_us));
            let result = crew.run(Some(length), TICK, |_| {});
            runs.refresh();
            let result = result.map(|result| Box::new(workload_result(result, &progress)));
            *runs.state() = State::Ended {
                workload,
                progress,
                result: result.map_err(|error| error.to_string()),
            };
        });
        spawned.map(drop).map_err(|error| {
            *self.state() = State::Idle;
            OrderError::Failed(CrewError::Thread(error).to_string())
        })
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
        let mut state = self.state();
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

    /// Stops any workload, and waits for it for at most `within`.
    pub(super) fn end(&self, within: Duration) {
        let run = self.state().run();
        // An error only means that there is no run to stop.
        let _ = self.stop(run, true);
        let until = std::time::Instant::now() + within;
        while self.state().is_busy() && std::time::Instant::now() < until {
            thread::sleep(TICK);
        }
        let mut state = self.state();
        if !matches!(*state, State::Running { .. }) {
            *state = State::Idle;
        }
    }

    /// Checks the volume against the expected state that other nodes' tasks have recorded.
    pub(super) fn verify(
        &self,
        run: u64,
        ledgers: Vec<nodes::Ledger>,
    ) -> Result<Errors, OrderError> {
        let workload = match &*self.state_of(run)? {
            State::Ended { workload, .. } => *workload,
            State::Running { .. } | State::Prepared { .. } => return Err(OrderError::Busy { run }),
            _ => return Err(OrderError::NoRun { run }),
        };
        let (plan, _) = self.plan(&workload)?;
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
    fn plan(&self, workload: &Workload) -> Result<(Plan, Policy), OrderError> {
        let layout = Layout {
            nodes: workload.nodes,
            tasks: workload.tasks,
            files: workload.files,
            io_pages: workload.io_pages,
            part_ios: workload.part_ios,
        };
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
        let policy = policy(workload.policy);
        let plan = Plan {
            group: workload.group,
            layout,
            seed: workload.seed,
            node: workload.index as u8,
            reads_percent: workload.reads_percent,
            bounded: Plan::bounds(policy),
            turns: Some(workload.run),
            crosswise: false,
        };
        Ok((plan, policy))
    }

    /// Locks the state, or fails if it belongs to another run.
    fn state_of(&self, run: u64) -> Result<MutexGuard<'_, State>, OrderError> {
        let state = Some(self.state()).filter(|state| state.run() == run);
        state.ok_or(OrderError::NoRun { run })
    }

    /// Locks the state. Ignores poisoning, because the state is always consistent.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn failed(error: NodeError) -> OrderError {
    OrderError::Failed(error.to_string())
}

fn workload_result(mut result: CrewResult, progress: &Progress) -> WorkloadResult {
    let series = result.longest_series;
    if series.is_livelock() {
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

/// Converts the protocol's policy type, which is independent of the state machine's.
pub(super) const fn policy(policy: nodes::Policy) -> Policy {
    match policy {
        nodes::Policy::Block => Policy::Block,
        nodes::Policy::Nofault => Policy::Nofault,
        nodes::Policy::TryCycle => Policy::TryCycle,
        nodes::Policy::Ordered => Policy::Ordered,
    }
}
