//! One round of the coherence checker for two mounts: six *programs* (processes) run one *game* (a random workload) in
//! a new directory, and must see only what a local filesystem could show. Each program logs its calls in a *diary*. The
//! *board* holds the diaries and shared counters, outside the volume.

use std::path::{Path, PathBuf};
use std::process::{self, Child, Stdio};
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{env, fs, io};

use glockwork_testing::wait::PATIENCE;
use serde::{Deserialize, Serialize};

use super::program::{Board, Checked, Diary, Line, PROGRAMS, Program, require};
use super::starver::starve;
use super::{appends, crowd, names, shortage, turns, words};
use crate::stage::Stage;

/// Makes a copy of this test binary act as a program. It holds the round and the program's number, in JSON.
const VARIABLE: &str = "GLOCKWORK_CHECKED_PROGRAM";
/// The test that calls [`play_if_asked`].
const ENTRY: &str = "checker::a_local_directory_passes";
/// How many of each program's last calls a violation shows.
const SHOWN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Game {
    Locks,
    Turns,
    Appends,
    Stores,
    Words,
    Names,
    Crowd,
    Shortage,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Round {
    pub(super) seed: u64,
    pub(super) game: Game,
    /// The round's directory, through each mount.
    pub(super) dirs: [PathBuf; 2],
    pub(super) board: PathBuf,
    pub(super) daemons: Vec<u32>,
    /// Whether the daemons can inspect the programs' system calls.
    pub(super) sees_callers: bool,
    pub(super) call_max: Duration,
}

/// Runs the workload and exits, if this process is one of a round's programs.
pub(super) fn play_if_asked() {
    let Ok(order) = env::var(VARIABLE) else {
        return;
    };
    let (round, number): (Round, usize) = serde_json::from_str(&order).expect("a round in JSON");
    let (dir, board) = (round.dirs[number % 2].clone(), Board::open(&round.board));
    let program = Program::new(round.seed, number, dir, board);
    let played = match round.game {
        Game::Locks => turns::play(&program, true, round.sees_callers),
        Game::Turns => turns::play(&program, false, round.sees_callers),
        Game::Appends => appends::play(&program),
        Game::Stores => words::play(&program, true),
        Game::Words => words::play(&program, false),
        Game::Names => names::play(&program),
        Game::Crowd => crowd::play(&program),
        Game::Shortage => shortage::play(&program),
    };
    let mut diary = program.diary.take();
    let waited = diary.wait_max;
    let is_prompt = || {
        require(waited < round.call_max, || {
            format!("a call has taken {waited:.1?}")
        })
    };
    if let Err(why) = played.and_then(|()| is_prompt()) {
        program.board.end();
        let began = diary.last.back().map_or(0, |line| line.ended);
        diary.violation = Some(program.line(began, why));
    }
    program.board.save(&format!("diary{number}"), &diary);
    process::exit(0);
}

impl Round {
    /// Runs the programs for `time`, and returns the diaries. With `starves`, stalls the programs and the daemons.
    pub(super) fn run(&self, stage: &Stage, time: Duration, starves: bool) -> Checked<Vec<Diary>> {
        let _ = fs::remove_dir_all(&self.board);
        fs::create_dir(&self.board).expect("a directory");
        let board = Board::open(&self.board);
        let prepared = self.prepare(&board, &self.dirs[0]);
        prepared.map_err(|error| format!("preparing failed: {error}"))?;
        let mut programs: Vec<Child> = (0..PROGRAMS).map(|one| self.start(stage, one)).collect();
        let processes: Vec<u32> = programs.iter().map(Child::id).collect();
        self.await_programs(&processes, || {
            board.started().load(SeqCst) == PROGRAMS as u64 || board.has_ended()
        });
        let end = Instant::now() + time;
        let goes_on = || Instant::now() < end && !board.has_ended();
        if starves {
            // The daemons get about as many stalls as the programs.
            let all = [self.daemons.repeat(PROGRAMS / 2), processes.clone()].concat();
            starve(self.seed, &all, &goes_on);
        }
        while goes_on() {
            sleep(Duration::from_millis(10));
        }
        board.end();
        let has_ended = |program: &mut Child| {
            let status = program.try_wait().expect("a child");
            assert!(status.is_none_or(|status| status.success()), "{status:?}");
            status.is_some()
        };
        self.await_programs(&processes, || programs.iter_mut().all(has_ended));
        let load = |number| board.load(&format!("diary{number}"));
        let diaries: Vec<Diary> = (0..PROGRAMS).map(load).collect();
        let verified = self.verify(&board);
        first_violation(&diaries).map_err(|why| format!("{why}\nat the end: {verified:?}"))?;
        verified.map_err(|why| format!("at the end, {why}"))?;
        let removed = fs::remove_dir_all(&self.dirs[self.seed as usize % 2]);
        removed.map_err(|error| format!("removing the files failed: {error}"))?;
        Ok(diaries)
    }

    /// Waits until `is_so` holds. If the programs hang, prints their kernel stacks and panics: the mounts are then
    /// unusable.
    fn await_programs(&self, processes: &[u32], mut is_so: impl FnMut() -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !is_so() {
            if Instant::now() > deadline {
                (processes.iter().chain(&self.daemons)).for_each(|&process| show_stacks(process));
                let (seed, game) = (self.seed, self.game);
                panic!("GLOCKWORK_SEED={seed} GLOCKWORK_GAME={game:?}: a program hangs");
            }
            sleep(Duration::from_millis(5));
        }
    }

    fn prepare(&self, board: &Board, dir: &Path) -> io::Result<()> {
        match self.game {
            Game::Locks | Game::Turns => turns::prepare(dir),
            Game::Appends => appends::prepare(dir),
            Game::Stores | Game::Words => words::prepare(dir),
            Game::Names => names::prepare(board, dir),
            Game::Crowd => crowd::prepare(dir),
            Game::Shortage => shortage::prepare(dir),
        }
    }

    fn verify(&self, board: &Board) -> Checked {
        let verify = match self.game {
            Game::Locks | Game::Turns => turns::verify,
            Game::Appends => appends::verify,
            Game::Stores | Game::Words => words::verify,
            Game::Names => return names::verify(board, &self.dirs),
            Game::Shortage => shortage::verify,
            Game::Crowd => return Ok(()),
        };
        let wrong = |dir: &PathBuf| Some(format!("in {dir:?}, {}", verify(board, dir).err()?));
        let wrong: Vec<String> = self.dirs.iter().filter_map(wrong).collect();
        require(wrong.is_empty(), || wrong.join("\n"))
    }

    fn start(&self, stage: &Stage, number: usize) -> Child {
        let order = serde_json::to_string(&(self, number)).expect("JSON");
        let mut command = stage.command(env::current_exe().expect("a path"));
        command.args(["--exact", ENTRY, "--nocapture"]);
        let started = command.env(VARIABLE, order).stdout(Stdio::null()).spawn();
        started.expect("the program starts")
    }
}

/// Shows where the threads of a process are in the kernel.
fn show_stacks(process: u32) {
    let tasks = fs::read_dir(format!("/proc/{process}/task"));
    for task in tasks.into_iter().flatten().flatten() {
        let read = |name| fs::read_to_string(task.path().join(name)).unwrap_or_default();
        let (name, stack) = (read("comm"), read("stack"));
        let frames = stack
            .lines()
            .filter_map(|line| line.split([' ', '+']).nth(1));
        let frames: Vec<&str> = frames.collect();
        println!("{process} {}: {}", name.trim(), frames.join(" < "));
    }
}

/// Fails with the earliest violation, and the calls before it. Later violations may be mere consequences.
fn first_violation(diaries: &[Diary]) -> Checked {
    let violations = diaries.iter().filter_map(|diary| diary.violation.as_ref());
    let Some(first) = violations.min_by_key(|line| line.began) else {
        return Ok(());
    };
    let shown = env::var("GLOCKWORK_LOUD").map_or(SHOWN, |_| usize::MAX);
    let mut lines: Vec<&Line> = Vec::new();
    for diary in diaries {
        let earlier = diary.last.iter().filter(|line| line.began < first.began);
        lines.extend(earlier.rev().take(shown));
    }
    lines.sort_by_key(|line| line.began);
    let lines: Vec<String> = lines.iter().map(ToString::to_string).collect();
    let (program, why) = (first.program, &first.text);
    Err(format!("#{program} finds: {why}\n{}", lines.join("\n")))
}
