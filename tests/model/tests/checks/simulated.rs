//! Checks in the cluster simulator that one file's page caches stay coherent on four nodes while servers and sessions
//! fail. Each node runs random programs on the model checker's `Mount`, a model of a kernel with its FUSE daemon.
//!
//! While the kernel caches pages, the daemon *borrows* the file's cluster lock. This *loan* lasts until another node
//! asks for the lock, which *recalls* the loan. Offsets in the file count *cells* (half pages).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use fs_core::kernel_cache::Timing;
use glock_core::{Glock, HolderId, Input, State, Tick};
use glockwork_model::mount::{CELLS, Call, File, InjectedBug, Linux, Mount, Op};
use glockwork_sim::Random;
use glockwork_sim::cluster::{Borrower, Borrowers, run_borrowers};
use glockwork_sim::report::{SEED, assert_passes, seeds};
use glockwork_testing::effort::is_long;

const PROGRAMS_MAX: usize = 3;

#[derive(Debug)]
struct Volume {
    file: File,
    mounts: BTreeMap<usize, Mount>,
    /// Mounts that still had a loan when another got a conflicting one. Their sessions must be over.
    fenced: Vec<usize>,
    sessions: usize,
    recalls: usize,
    lost_loans: usize,
}

#[derive(Debug)]
struct Mounts {
    volume: Rc<RefCell<Volume>>,
    injected_bug: Option<InjectedBug>,
    /// Selects other programs under the same seed's faults.
    variant: u64,
}

impl Mounts {
    fn new(injected_bug: Option<InjectedBug>, variant: u64) -> Rc<Self> {
        let volume = Rc::new(RefCell::new(Volume {
            file: File::new(CELLS),
            mounts: BTreeMap::new(),
            fenced: Vec::new(),
            sessions: 0,
            recalls: 0,
            lost_loans: 0,
        }));
        Rc::new(Self {
            volume,
            injected_bug,
            variant,
        })
    }
}

impl Borrowers for Mounts {
    fn begin(&self, mut random: Random) -> Box<dyn Borrower> {
        random = Random::new(random.draw() ^ self.variant);
        let volume = &mut *self.volume.borrow_mut();
        let linux = [Linux::V6_1, Linux::V6_16][random.below(2) as usize];
        let hold = random.below(2) * Timing::DEFAULT.hold;
        let timing = Timing {
            hold,
            ..Timing::DEFAULT
        };
        volume.sessions += 1;
        let mount = Mount::new(&volume.file, linux, timing, self.injected_bug);
        volume.mounts.insert(volume.sessions, mount);
        Box::new(Node {
            volume: Rc::clone(&self.volume),
            number: volume.sessions,
            linux,
            random,
            now: Tick(0),
            next_step: None,
            waiting: Vec::new(),
        })
    }

    fn check(&self) -> Result<(), String> {
        let Volume { file, mounts, .. } = &mut *self.volume.borrow_mut();
        for mount in std::mem::take(mounts).values() {
            mount.check_end(file);
        }
        file.check_stored();
        file.broken.map_or(Ok(()), |it| Err(format!("{it:?}")))
    }
}

#[derive(Debug)]
struct Node {
    volume: Rc<RefCell<Volume>>,
    number: usize,
    linux: Linux,
    random: Random,
    now: Tick,
    next_step: Option<Tick>,
    waiting: Vec<HolderId>,
}

impl Node {
    fn with<T>(&self, act: impl FnOnce(&mut Mount, &mut File) -> T) -> T {
        let Volume { file, mounts, .. } = &mut *self.volume.borrow_mut();
        act(
            mounts
                .get_mut(&self.number)
                .expect("the session has a mount"),
            file,
        )
    }

    /// Draws a program. The first and the last cell are counters, which share their pages with writes.
    fn program(&mut self) -> Vec<Op> {
        let mut below = |end: usize| self.random.below(end as u64) as usize;
        let writes = below(3) > 0;
        let mut ops = Vec::from_iter(writes.then_some(Op::Open));
        for _ in 0..4 + below(12) {
            let from = 1 + below(CELLS - 2);
            let to = from + 1 + below(CELLS - 1 - from);
            ops.push(match below(if writes { 16 } else { 4 }) {
                0 => Op::Stat,
                1 => Op::LoadAhead(below(CELLS)),
                2..4 => Op::Load(below(CELLS)),
                4..7 => Op::Write(from, to, below(64) as u8),
                7 if self.linux != Linux::V6_1 => Op::Truncate(CELLS),
                8 => Op::ReadDirect(below(CELLS)),
                9 => Op::WriteDirect(from, to, below(64) as u8, State::Df),
                10 => Op::WriteDirect(from, to, below(64) as u8, State::Ex),
                11 => Op::WriteThrough(from, to, below(64) as u8),
                _ => Op::Add(below(2) * (CELLS - 1)),
            });
        }
        ops.extend(writes.then_some(Op::Close));
        ops
    }

    /// Takes a random step, and returns whether any was possible.
    fn step(&mut self) -> bool {
        let mut steps = self.with(|mount, _| mount.steps());
        steps.sort_by_cached_key(|_| self.random.draw());
        self.with(|mount, file| {
            steps
                .iter()
                .any(|&step| mount.step(self.now, step, file).is_some())
        })
    }

    /// Marks the mounts whose loans conflict with this node's new `loan` as lost. Such a conflict is legal only if
    /// their sessions are over, so `wake` fails if one of them runs again.
    fn fence_others(&self, loan: State) {
        let volume = &mut *self.volume.borrow_mut();
        for (&number, other) in &mut volume.mounts {
            if number != self.number && !other.loan().mode().compatible(loan.mode()) {
                other.lose(&mut volume.file);
                volume.fenced.push(number);
            }
        }
    }
}

impl Borrower for Node {
    fn act(&mut self, now: Tick) {
        while self.with(|mount, _| mount.running()) < PROGRAMS_MAX && self.random.per_mille(700) {
            let program = self.program();
            self.with(|mount, _| mount.spawn(&program));
            self.next_step.get_or_insert(now);
        }
    }

    fn next(&self) -> Option<Tick> {
        let timer = self.with(|mount, _| mount.timer());
        timer.into_iter().chain(self.next_step).min()
    }

    fn wake(&mut self, now: Tick) {
        let is_fenced = self.volume.borrow().fenced.contains(&self.number);
        assert!(!is_fenced, "two live nodes have conflicting loans");
        self.now = now;
        let is_due = self.with(|mount, _| mount.timer().is_some_and(|at| at <= now));
        if is_due {
            self.with(|mount, file| mount.fire_timer(now, file));
        }
        self.next_step = (is_due || self.step()).then(|| now.plus(self.random.below(600)));
    }

    fn granted(&mut self, now: Tick, holder: HolderId) {
        self.waiting.retain(|&other| other != holder);
        self.with(|mount, _| mount.wake(holder));
        self.next_step.get_or_insert(now);
    }

    fn call(&mut self, now: Tick, glock: &mut Glock) -> Option<Input> {
        if glock.take_recall() {
            self.volume.borrow_mut().recalls += 1;
            self.with(|mount, _| mount.recall());
            self.next_step.get_or_insert(now);
        }
        self.with(|mount, file| mount.check(glock, file));
        let call = self.with(|mount, _| mount.take_call())?;
        match call {
            Call::Hold(holder, ..) => self.waiting.push(holder),
            Call::Lend(loan) => self.fence_others(loan),
            Call::Release(_) => {}
        }
        Some(call.begin(glock))
    }
}

impl Drop for Node {
    /// Ends the node's session: fails all of the mount's lock requests, runs its programs to their end, and checks the
    /// result. Does nothing after `Mounts::check`, which has removed all mounts.
    fn drop(&mut self) {
        if std::thread::panicking() || self.volume.borrow().mounts.is_empty() {
            return;
        }
        let had_loan = self.with(|mount, file| {
            mount.lose(file);
            self.waiting.iter().for_each(|&holder| mount.wake(holder));
            mount.loan() != State::Un
        });
        loop {
            while let Some(call) = self.with(|mount, _| mount.take_call()) {
                if let Call::Hold(holder, ..) = call {
                    self.with(|mount, _| mount.wake(holder));
                }
            }
            if !self.step() {
                let Some(at) = self.with(|mount, _| mount.timer()) else {
                    break;
                };
                self.now = self.now.max(at);
                self.with(|mount, file| mount.fire_timer(self.now, file));
            }
        }
        self.with(|mount, file| mount.check_end(file));
        let volume = &mut *self.volume.borrow_mut();
        volume.mounts.remove(&self.number);
        volume.lost_loans += usize::from(had_loan);
    }
}

#[test]
fn mounts_stay_coherent_under_faults() {
    const TEST: &str = "-p glockwork-model simulated::mounts_stay_coherent_under_faults";
    let (mut recalls, mut lost_loans) = (0, 0);
    // Few seeds end a session, and timing decides whether that has a loan. So their programs vary until one is lost.
    let losing = (1..=20).flat_map(|variant| [(11, variant), (178, variant)]);
    let losing = losing.filter(|_| std::env::var_os(SEED).is_none());
    let usual = seeds(if is_long() { 300 } else { 3 }).map(|seed| (seed, 0));
    for (seed, variant) in usual.chain(losing) {
        if variant > 0 && lost_loans > 0 && recalls > 1000 {
            break;
        }
        println!("seed {seed}, variant {variant}");
        let mounts = Mounts::new(None, variant);
        assert_passes(seed, TEST, || run_borrowers(seed, mounts.clone()));
        recalls += mounts.volume.borrow().recalls;
        lost_loans += mounts.volume.borrow().lost_loans;
    }
    println!("{recalls} recalls; {lost_loans} loans were lost");
    assert!(std::env::var_os(SEED).is_some() || (recalls > 1000 && lost_loans > 0));
}

#[test]
fn injected_bugs_of_mounts_are_found() {
    let rare = is_long().then_some((InjectedBug::NoRepair, "StaleValue"));
    for (injected_bug, text) in rare
        .into_iter()
        .chain([(InjectedBug::NoPass, "PageWithoutLoan")])
    {
        let found =
            (0..50).find_map(|seed| run_borrowers(seed, Mounts::new(Some(injected_bug), 0)).err());
        assert_eq!(found.map(|(it, _)| it.text).as_deref(), Some(text));
    }
}
