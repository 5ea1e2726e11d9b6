//! The state of one *program* of the coherence checker for two mounts: a process that makes random calls on one mount
//! during a *round*, which is one run of a workload. A program logs its calls in a *diary*, and shares counters with
//! the others on the *board*.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt::{Debug, Display};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngCore, SeedableRng};
use serde::{Deserialize, Serialize};

use super::calls::Mapping;
use crate::caller::Caller;
use crate::stage::open_or_create;

/// Even programs run on the mount `one`, odd programs on `other`.
pub(super) const PROGRAMS: usize = 6;

const BOARD_BYTES: usize = 64 << 10;
const DIARY_LINES_MAX: usize = 2000;
/// A program makes this many steps even if the round is over, so that a slow machine checks something too.
const STEPS_MIN: usize = 5;

/// A longer wait is not a violation, but is worth investigating.
const SLOW: Duration = Duration::from_secs(8);

/// The error describes a *violation*: a result that no local filesystem could have given.
pub(super) type Checked<T = ()> = Result<T, String>;

/// Counters in shared memory, and files beside them. None of it is on the volume.
pub(super) struct Board {
    pub(super) dir: PathBuf,
    memory: Mapping,
}

impl Board {
    pub(super) fn open(dir: &Path) -> Self {
        let file = open_or_create(dir.join("board")).expect("a file");
        file.set_len(BOARD_BYTES as u64).expect("room");
        Self {
            dir: dir.to_owned(),
            memory: Mapping::new(file, BOARD_BYTES, true).expect("a mapping"),
        }
    }

    /// Returns a time that orders the calls of all programs.
    pub(super) fn tick(&self) -> u64 {
        self.memory.word(0).fetch_add(1, SeqCst)
    }

    /// Tells all programs that the round is over.
    pub(super) fn end(&self) {
        self.memory.word(8).store(1, SeqCst);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.memory.word(8).load(SeqCst) != 0
    }

    /// Returns how many programs have opened their files.
    pub(super) fn started(&self) -> &AtomicU64 {
        self.memory.word(16)
    }

    /// Returns one of the counters that each workload uses in its own way.
    pub(super) fn counter(&self, index: usize) -> &AtomicU64 {
        self.memory.word(24 + 8 * index)
    }

    pub(super) fn get(&self, index: usize) -> usize {
        self.counter(index).load(SeqCst) as usize
    }

    pub(super) fn set(&self, index: usize, value: usize) {
        self.counter(index).store(value as u64, SeqCst);
    }

    /// Adds to a counter, and returns the sum.
    pub(super) fn add(&self, index: usize, value: usize) -> usize {
        self.counter(index).fetch_add(value as u64, SeqCst) as usize + value
    }

    pub(super) fn save(&self, name: &str, value: &impl Serialize) {
        let text = serde_json::to_vec(value).expect("JSON");
        fs::write(self.dir.join(name), text).expect("a file");
    }

    pub(super) fn load<T: for<'a> Deserialize<'a>>(&self, name: &str) -> T {
        serde_json::from_slice(&fs::read(self.dir.join(name)).expect(name)).expect("JSON")
    }
}

/// A call that a program has made, between two ticks of the board.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Line {
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) program: usize,
    pub(super) text: String,
}

impl Display for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (began, ended, program) = (self.began, self.ended, self.program);
        let mount = ["one  ", "other"][program % 2];
        write!(
            f,
            "  {began:>7}..{ended:<7} {mount} #{program} {}",
            self.text
        )
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Diary {
    pub(super) calls: usize,
    /// The longest time from the end of one call to that of the next.
    pub(super) wait_max: Duration,
    pub(super) last: VecDeque<Line>,
    pub(super) violation: Option<Line>,
}

pub(super) struct Program {
    pub(super) number: usize,
    /// The round's directory, through this program's mount.
    pub(super) dir: PathBuf,
    pub(super) board: Board,
    /// How it enters the kernel: natively, as a 32-bit program, or through io_uring.
    pub(super) caller: Caller,
    pub(super) diary: RefCell<Diary>,
    /// Gives all programs of a round the same numbers, if they draw them in the same order.
    shared_random: RefCell<SmallRng>,
    random: RefCell<SmallRng>,
    noted_at: Cell<Instant>,
}

impl Program {
    pub(super) fn new(seed: u64, number: usize, dir: PathBuf, board: Board) -> Self {
        let own_seed = seed ^ ((number as u64 + 1) << 48);
        let mut random = SmallRng::seed_from_u64(own_seed);
        Self {
            number,
            caller: *Caller::available()
                .choose(&mut random)
                .expect("the native caller exists"),
            dir,
            board,
            diary: RefCell::default(),
            noted_at: Instant::now().into(),
            shared_random: SmallRng::seed_from_u64(seed).into(),
            random: random.into(),
        }
    }

    pub(super) fn side(&self) -> usize {
        self.number % 2
    }

    /// Makes a random choice that is the same for all programs of the round.
    pub(super) fn pick_shared<T: Copy>(&self, choices: &[T]) -> T {
        let choice = choices.choose(&mut self.shared_random.borrow_mut());
        *choice.expect("a choice")
    }

    /// Chooses about half of `all`, the same for all programs. A round that used every kind of call would miss bugs,
    /// because one call can refresh a cache that another would have found stale.
    pub(super) fn shared_subset<T: Copy>(&self, all: &[T]) -> Vec<T> {
        let mut subset = vec![self.pick_shared(all)];
        subset.extend(all.iter().filter(|_| self.pick_shared(&[true, false])));
        subset
    }

    /// Makes a random choice that the other programs do not share.
    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.within(0..choices.len())]
    }

    pub(super) fn within<T: SampleUniform>(&self, range: impl SampleRange<T>) -> T {
        self.random.borrow_mut().random_range(range)
    }

    pub(super) fn one_in(&self, count: usize) -> bool {
        self.within(0..count) == 0
    }

    pub(super) fn bytes(&self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.random.borrow_mut().fill_bytes(&mut bytes);
        bytes
    }

    /// Makes steps until the round ends, at a pace of this program's own.
    pub(super) fn repeat(&self, steps_max: usize, mut step: impl FnMut() -> Checked) -> Checked {
        self.board.started().fetch_add(1, SeqCst);
        let pause_us_max = self.pick(&[0, 0, 300, 3000, 3000, 30_000]);
        for count in 0..steps_max {
            if count >= STEPS_MIN && self.board.has_ended() {
                break;
            }
            step()?;
            sleep(Duration::from_micros(self.within(0..=pause_us_max)));
        }
        Ok(())
    }

    /// Makes a call that must succeed, and notes it in the diary.
    pub(super) fn call<T: Debug>(
        &self,
        what: impl Display,
        call: impl FnOnce() -> io::Result<T>,
    ) -> Checked<T> {
        let began = self.board.tick();
        let result = call();
        match &result {
            Ok(value) => self.note(began, format!("{what} = {value:?}")),
            Err(error) => self.note(began, format!("{what} = {error}")),
        }
        result.map_err(|error| format!("{what} failed: {error}"))
    }

    pub(super) fn note(&self, began: u64, text: String) {
        let line = self.line(began, text);
        let mut diary = self.diary.borrow_mut();
        diary.calls += 1;
        let wait = self.noted_at.replace(Instant::now()).elapsed();
        diary.wait_max = diary.wait_max.max(wait);
        if wait > SLOW {
            eprintln!("after a wait of {wait:.1?}: {line}");
        }
        if diary.last.len() == DIARY_LINES_MAX {
            diary.last.pop_front();
        }
        diary.last.push_back(line);
    }

    pub(super) fn line(&self, began: u64, text: String) -> Line {
        Line {
            began,
            ended: self.board.tick(),
            program: self.number,
            text: format!("{:?}: {text}", self.caller),
        }
    }
}

pub(super) fn require(is_so: bool, otherwise: impl FnOnce() -> String) -> Checked {
    is_so.then_some(()).ok_or_else(otherwise)
}
