//! The model checker for page cache coherence: explores every state that programs on one file can reach under the FUSE
//! mounts of two nodes. A *scene* is one set of programs and settings, and a *cell* is half a page.
//!
//! While a kernel may cache pages, its daemon must keep the file's cluster lock, the *glock*. This hold is the *loan*.
//! If the other node wants the lock, the daemon *recalls* the loan: it invalidates the kernel's pages, and repeats this
//! *pass* until no page was filled meanwhile. A `Site` models a node's glock and its messages to the lock table.
//!
//! A cached page may also lack the bytes of a write. The daemon then invalidates that page, which is a *repair*.
//!
//! Node 0 can have an *outage*: it has no lease, and pauses until its session resumes or is declared dead.
//!
//! A real clock would make the number of states infinite. So the clock stays at zero, and a timer is either short or
//! long. A short timer expires at any moment, a long one only if nothing else can happen on its node. The daemon's last
//! resort against deadlocks, `Timing::stall_max`, never expires here, so the search reports deadlocks that only this
//! timer would end. A glock's write-back and invalidation hooks, and its messages to the lock table, take no time.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt::Write;
use std::mem::discriminant;

use fs_core::kernel_cache::Timing;
use fs_core::mounted_file;
use glock_core::{GlockName, Input, Message, Tick};
use stateright::Model;

use super::file::{Broken, File};
use super::injected_bug::InjectedBug;
use super::kernel::{Linux, only_if};
use super::node::{Mount, Step};
use super::program::Op;
use crate::check::STATES_MAX;
use crate::graph::Graph;
use crate::master::{Master, Masters};
use crate::shared::Shared;
use crate::site::{HolderResult, Site};

const NOW: Tick = Tick(0);
const SHORT: u64 = 1;
const LONG: u64 = 100;

/// A walk with more steps counts as a livelock.
const STEPS_MAX: usize = 100_000;

/// The programs of two nodes, and the settings for a search.
#[derive(Clone, Debug, Default)]
pub struct Scene {
    /// The file's size at the start, in cells.
    pub size: usize,
    /// Programs that run one after the other before the search, each with its node.
    pub before: Vec<(usize, Vec<Op>)>,
    pub programs: Vec<(usize, Vec<Op>)>,
    pub linux: Linux,
    /// Whether a loan has a minimum duration (`Timing::hold`), and a recall waits between its passes
    /// (`Timing::settle`).
    pub has_delays: bool,
    /// Whether replies and callbacks take time to reach the glock. A recall always takes time to reach the daemon.
    pub delays_messages: bool,
    /// Whether a repair or the rest of an append can take longer than the daemon waits for it.
    pub is_slow: bool,
    /// Whether page faults leave the kernel's size uncorrected, as one does that has waited too long for it.
    pub faults_keep_size: bool,
    /// Whether a program's load from a mapping may see stale bytes while its node repairs a page or appends one.
    pub is_lenient: bool,
    /// Whether node 0 can lose its session.
    pub loses: bool,
    /// How many times node 0 can pause. `kills` is how many of its waiting programs can be killed in those pauses.
    pub outages: u8,
    pub kills: u8,
    pub injected_bug: Option<InjectedBug>,
}

impl Scene {
    pub(super) fn mount(&self, file: &File) -> Mount {
        let pause = if self.has_delays { SHORT } else { 0 };
        let patience = if self.is_slow { SHORT } else { LONG };
        let timing = Timing {
            hold: pause,
            stall: SHORT,
            stall_max: u64::MAX,
            settle: pause,
            repair: patience,
            append: patience,
        };
        let programs = self.before.iter().chain(&self.programs);
        let ops = programs.flat_map(|(_, ops)| ops);
        let size_max = ops.fold(self.size, |size, op| match *op {
            Op::Append(len, _) => size + len,
            Op::Write(_, end, _) | Op::Truncate(end) => size.max(end),
            _ => size,
        });
        let mut mount = Mount::new(file, self.linux, timing, self.injected_bug);
        (mount.pages, mount.is_lenient) = (size_max.div_ceil(2), self.is_lenient);
        (mount.is_slow, mount.faults_keep_size) = (self.is_slow, self.faults_keep_size);
        mount
    }
}

/// A violation, and a trace that leads to it. [`check`] finds the shortest trace.
#[derive(Clone, Debug)]
pub struct Counterexample {
    pub broken: Broken,
    pub trace: String,
}

/// Checks every state of a scene, and that the programs can still end from each. Returns the number of states.
///
/// # Panics
/// If there are more than [`STATES_MAX`] states.
pub fn check(scene: &Scene) -> Result<usize, Counterexample> {
    let search = Search::new(scene);
    let graph = Graph::explore(&search, STATES_MAX).expect("the scene fits the limit on states");
    match graph.trap() {
        None => Ok(graph.states()),
        Some(trap) => Err(search.counterexample(&graph.path_to(trap))),
    }
}

/// Takes one random path through a scene that is too large for [`check`]. `below` draws a number below its argument.
pub fn walk(scene: &Scene, mut below: impl FnMut(u64) -> u64) -> Result<(), Counterexample> {
    let search = Search::new(scene);
    let (mut cluster, mut path) = (search.init_states().remove(0), Vec::new());
    // Each kind of action gets a random delay, so that a request or an invalidation can lag far behind.
    let (mut delays, mut actions) = (HashMap::new(), Vec::new());
    while path.len() < STEPS_MAX {
        search.actions(&cluster, &mut actions);
        if search.found.get().is_some() {
            break;
        }
        actions.sort_by_cached_key(|&(node, action)| {
            let (step, least) = match action {
                Action::Mount(step) => (Some(discriminant(&step)), 1),
                Action::Deliver | Action::Timer => (None, 1),
                _ => (None, 8),
            };
            let kind = (node, discriminant(&action), step);
            let delay = *delays.entry(kind).or_insert_with(|| least << below(4));
            below(1000 * delay)
        });
        let mut steps = actions.drain(..);
        let Some((action, next)) =
            steps.find_map(|one| Some((one, search.next_state(&cluster, one)?)))
        else {
            return Ok(());
        };
        cluster = next;
        path.push(action);
    }
    Err(search.counterexample(&path))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Mount(Step),
    /// The lock table's next message reaches the glock.
    Deliver,
    Timer,
    /// Ends node 0's session.
    Lose,
    Pause,
    Resume,
    /// Kills the program that waits for the daemon's job with this index.
    Kill(u8),
    /// Fails the truncation with this job index, because it keeps a paused node from dropping its pages.
    FailTruncation(u8),
    /// Gives the paused node's lock away.
    DeclareDead,
    /// A self-loop on a state with a violation. One search for traps (components that no edge leaves) then finds both
    /// violations and livelocks.
    Stay,
}

/// A state of the model: the two nodes, the lock table (`master`) and the stored file.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Cluster {
    mounts: [Shared<Mount>; 2],
    sites: [Shared<Site>; 2],
    master: Master,
    file: File,
    /// How many of the scene's outages and kills remain.
    outages: u8,
    kills: u8,
}

struct Search<'a> {
    scene: &'a Scene,
    masters: Masters,
    found: Cell<Option<Broken>>,
}

impl<'a> Search<'a> {
    fn new(scene: &'a Scene) -> Self {
        Self {
            scene,
            masters: Masters::new(),
            found: Cell::new(None),
        }
    }

    fn counterexample(&self, path: &[(u8, Action)]) -> Counterexample {
        Counterexample {
            broken: self.found.get().unwrap_or(Broken::Livelock),
            trace: self.trace(path),
        }
    }

    /// Steps a node's glock, and passes its grants and recalls to the mount and its messages to the lock table.
    fn at_glock(
        &self,
        cluster: &mut Cluster,
        node: usize,
        step: impl FnOnce(&mut Site, &mut Vec<HolderResult>),
    ) {
        let (site, mut answers) = (cluster.sites[node].edit(), Vec::new());
        step(site, &mut answers);
        while site.syncing().or_else(|| site.invalidating()).is_some() {
            if site.invalidating().is_some() {
                cluster.mounts[node].edit().tell(
                    NOW,
                    mounted_file::Input::Revoked,
                    &mut cluster.file,
                );
            }
            site.step(Input::HookDone, &mut answers);
        }
        for (holder, _) in answers {
            cluster.mounts[node].edit().wake(holder);
        }
        if site.glock.take_recall() {
            cluster.mounts[node].edit().recall();
        }
        if let Some(invariant) = site.violation {
            cluster.file.require(false, Broken::Glock(invariant));
        }
        let to_master = std::mem::take(&mut site.to_master);
        let is_alive = !cluster.mounts[node].is_dead;
        self.at_master(cluster, node, to_master.into_iter().filter(|_| is_alive));
    }

    /// Passes a node's messages to the lock table, and queues the table's messages for the nodes that are still alive.
    fn at_master(
        &self,
        cluster: &mut Cluster,
        node: usize,
        to_master: impl IntoIterator<Item = Message>,
    ) {
        for message in to_master {
            let (master, outputs) = self.masters.step(cluster.master, node, message);
            cluster.master = master;
            for (to, output) in outputs {
                if !cluster.sites[to].glock.is_lost() && !cluster.mounts[to].is_dead {
                    cluster.sites[to].edit().from_master.push_back(output);
                }
            }
        }
        if !self.scene.delays_messages
            && let Some(to) = cluster
                .sites
                .iter()
                .position(|site| !site.from_master.is_empty())
        {
            self.at_glock(cluster, to, Site::deliver);
        }
    }

    /// Takes the first action that is possible.
    fn advance(&self, cluster: &Cluster, actions: &[(u8, Action)]) -> Option<Cluster> {
        actions
            .iter()
            .find_map(|&one| self.next_state(cluster, one))
    }

    fn trace(&self, path: &[(u8, Action)]) -> String {
        let (mut cluster, mut text) = (self.init_states().remove(0), String::new());
        for &(node, action) in path {
            let at = usize::from(node);
            let what = match action {
                Action::Mount(step) => cluster.mounts[at].describe(step),
                Action::Deliver => format!("hears {:?}", cluster.sites[at].from_master[0]),
                _ => format!("{action:?}"),
            };
            cluster = self
                .advance(&cluster, &[(node, action)])
                .expect("the search has taken this action");
            let (mount, stored) = (&cluster.mounts[at], cluster.file.cells);
            let (loan, cached) = (mount.loan(), mount.kernel.cells);
            let _ = writeln!(
                text,
                "node {node}: {what} -> {loan}, cached {cached:?}, stored {stored:?}"
            );
        }
        text
    }
}

/// Lists the actions that may be possible, other than a loss.
fn candidates(cluster: &Cluster) -> Vec<(u8, Action)> {
    let mut all = Vec::with_capacity(16);
    for (node, (mount, site)) in (0..).zip(cluster.mounts.iter().zip(&cluster.sites)) {
        all.extend((!site.from_master.is_empty()).then_some((node, Action::Deliver)));
        all.extend(
            mount
                .steps()
                .into_iter()
                .map(|step| (node, Action::Mount(step))),
        );
        all.extend(mount.timer.map(|_| (node, Action::Timer)));
    }
    all
}

/// Lists the actions that begin, end or depend on a pause of node 0, and checks the node if its daemon has nothing left
/// to do.
///
/// A node that was declared dead learns of it only once nothing else can happen (`is_stuck`). That is the worst case:
/// the other node has then made all its changes to the file.
fn outage_actions(
    cluster: &Cluster,
    is_stuck: impl FnOnce() -> bool,
    file: &mut File,
) -> Vec<Action> {
    let mount = &cluster.mounts[0];
    if !mount.is_paused {
        return Vec::from_iter((cluster.outages > 0 && !mount.is_lost).then_some(Action::Pause));
    }
    let mut all = Vec::new();
    if mount.is_dead {
        all.extend(
            is_stuck().then(|| match mount.has(InjectedBug::ResumesDead) {
                true => Action::Resume,
                false => Action::Lose,
            }),
        );
    } else {
        all.push(Action::Resume);
        let killable = mount.killable().filter(|_| cluster.kills > 0);
        all.extend(killable.map(Action::Kill));
    }
    if mount.is_settled(NOW, file) {
        let truncation = mount.check_settled(file).map(Action::FailTruncation);
        all.extend(truncation.or_else(|| (!mount.is_dead).then_some(Action::DeclareDead)));
    }
    all
}

/// Fires a mount's timer, and turns its clock back to zero.
pub(super) fn fire_timer(mount: &mut Mount, file: &mut File) -> Option<()> {
    let then = mount.timer?;
    if then.0 == LONG {
        let is_paused = mount.is_paused;
        let may_wait = |step: &Step| is_paused && matches!(step, Step::Work(_));
        let mut steps = mount.steps().into_iter().filter(|step| !may_wait(step));
        only_if(steps.all(|step| mount.step(NOW, step, file).is_none()))?;
    }
    mount.fire_timer(then, file);
    let shift = |at: Tick| match at.since(then) {
        left @ 0..=SHORT => Tick(left),
        _ => Tick(LONG),
    };
    mount.rebase(shift);
    Some(())
}

impl Model for Search<'_> {
    type State = Cluster;
    type Action = (u8, Action);

    fn init_states(&self) -> Vec<Cluster> {
        let file = File::new(self.scene.size);
        let mut cluster = Cluster {
            mounts: [(); 2].map(|()| Shared::new(self.scene.mount(&file))),
            sites: [(); 2].map(|()| Shared::new(Site::new(GlockName::inode(1), false))),
            master: Master::NEW,
            file,
            outages: self.scene.outages,
            kills: self.scene.kills,
        };
        for (node, ops) in &self.scene.before {
            cluster.mounts[*node].edit().spawn(ops);
            while cluster.mounts[*node].running() > 0
                && let Some(next) = self.advance(&cluster, &candidates(&cluster))
            {
                cluster = next;
            }
        }
        for (node, ops) in &self.scene.programs {
            cluster.mounts[*node].edit().spawn(ops);
        }
        cluster.mounts.iter_mut().for_each(Shared::seal);
        vec![cluster]
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Self::Action>) {
        if self.found.get().is_some() {
            return;
        }
        *actions = candidates(cluster);
        let mut file = cluster.file.clone();
        let never_waits = |(_, action): &Self::Action| {
            matches!(
                action,
                Action::Deliver | Action::Mount(Step::Work(_) | Step::Recall)
            )
        };
        // If no action is possible, this is a final state: all work must be done, and the stored values must be right.
        let may_go_on = cluster.mounts[0].is_paused || actions.iter().any(never_waits);
        if !may_go_on && self.advance(cluster, actions).is_none() {
            for (mount, site) in cluster.mounts.iter().zip(&cluster.sites) {
                mount.check_end(&mut file);
                file.require(site.glock.demand().is_none(), Broken::Deadlock);
            }
            file.check_stored();
        }
        let outage = outage_actions(
            cluster,
            || self.advance(cluster, actions).is_none(),
            &mut file,
        );
        actions.extend(outage.into_iter().map(|action| (0, action)));
        self.found.set(file.broken);
        if file.broken.is_some() {
            *actions = vec![(0, Action::Stay)];
        } else if self.scene.loses && !cluster.mounts[0].is_lost {
            actions.push((0, Action::Lose));
        }
    }

    fn next_state(&self, cluster: &Cluster, (node, action): Self::Action) -> Option<Cluster> {
        let (mut cluster, node) = (cluster.clone(), usize::from(node));
        let mount = cluster.mounts[node].edit();
        match action {
            Action::Mount(step) => mount.step(NOW, step, &mut cluster.file)?,
            Action::Timer => fire_timer(mount, &mut cluster.file)?,
            Action::Deliver => self.at_glock(&mut cluster, node, Site::deliver),
            Action::Lose => {
                mount.lose(&mut cluster.file);
                if mount.is_paused {
                    mount.set_paused(NOW, false, &mut cluster.file);
                }
                self.at_glock(&mut cluster, node, |site, answers| {
                    site.step(Input::SessionLost, answers);
                    site.from_master.clear();
                    site.to_master.extend([Message::Cancel, Message::Unlock]);
                });
            }
            Action::Pause => {
                cluster.outages -= 1;
                mount.set_paused(NOW, true, &mut cluster.file);
            }
            Action::Resume => {
                mount.is_lost = false;
                mount.set_paused(NOW, false, &mut cluster.file);
            }
            Action::Kill(job) | Action::FailTruncation(job) => {
                cluster.kills -= u8::from(action == Action::Kill(job));
                mount.abandon(NOW, job.into(), &mut cluster.file);
            }
            Action::DeclareDead => {
                mount.lose(&mut cluster.file);
                mount.is_dead = true;
                cluster.sites[node].edit().from_master.clear();
                self.at_master(&mut cluster, node, [Message::Cancel, Message::Unlock]);
            }
            Action::Stay => {}
        }
        while let Some(node) = cluster.mounts.iter().position(|it| it.has_calls())
            && let Some(call) = cluster.mounts[node].edit().take_call()
        {
            self.at_glock(&mut cluster, node, |site, answers| {
                let input = call.begin(&mut site.glock);
                site.step(input, answers);
            });
        }
        for (mount, site) in cluster.mounts.iter().zip(&cluster.sites) {
            mount.check(&site.glock, &mut cluster.file);
        }
        let [one, other] = &cluster.mounts;
        let is_shared = one.is_lost || one.loan().mode().compatible(other.loan().mode());
        cluster.file.require(is_shared, Broken::ConflictingLoans);
        cluster.mounts.iter_mut().for_each(Shared::seal);
        cluster.sites.iter_mut().for_each(Shared::seal);
        Some(cluster)
    }
}
