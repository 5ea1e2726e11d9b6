//! A model of one mount through outages, the end of its session or its daemon, and the rejoin. It runs the real
//! [`MountLife`] together with the kernel and the real file's machine of `node.rs`. `mod.rs` defines the terms.
//!
//! It checks that every acknowledged change is durable or reported, and that no unlock hides a lost lock. The daemon's
//! threads may stand still for any time. The node always has the glock, since `search.rs` covers a second node.

use std::collections::BTreeSet;
use std::mem::take;

use fs_core::mount_life::{
    Admission, BackgroundJob, Covers, Early, Input, Lease, LockOwner, Losses, Moment, MountLife,
    Output, Taker, Target,
};
use glock_core::Tick;

use super::faults::{Fault, Found, World, search};
use super::file::{CELLS, Cells, File};
use super::kernel::{Linux, only_if};
use super::lock::Call as ToGlock;
use super::node::{Mount, Step};
use super::program::Op;
use super::search::{Scene as FileScene, fire_timer};
use crate::master::Masters;

const NOW: Tick = Tick(0);
const INODE: u64 = 1;
const FILE: Target = Target::Inode(INODE, 1);
const OWNER: LockOwner = LockOwner::Flock(1);

/// The file has one page.
const SIZE: usize = 2;

/// What the program does with its open file. It goes on after an error, and opens the file again on a new mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Sets this cell to 1. No other call of the program may change it.
    Write(usize),
    /// Does the same through a mapping.
    Store(usize),
    Fsync,
    Lock,
    Unlock,
}

/// A deliberate bug in the driver, which the search must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InjectedBug {
    /// Takes a session that has ended for one that needs no pause.
    EndIsNoPause,
    /// Does not tell the machine of write-backs that it answers early.
    HiddenEarlyAnswer,
    HiddenWriteBack,
    HiddenFailure,
    /// Lets a save cover the changes up to its end.
    LateSave,
    NoCopy,
    /// Does not tell the file's machine of a rejoin.
    HiddenRejoin,
}

#[derive(Clone, Debug, Default)]
pub struct Scene {
    pub calls: Vec<Call>,
    pub linux: Linux,
    /// How many times the renewals can stop. The session can end in each of those outages.
    pub outages: u8,
    /// How many times the daemon can be killed.
    pub kills: u8,
    pub injected_bug: Option<InjectedBug>,
}

/// Checks every state of a scene, and that the program can still end from each. Returns the number of states.
pub fn check(scene: &Scene) -> Result<usize, Found> {
    let mut file = File::new(SIZE);
    let host = Host {
        life: MountLife::new(true),
        mount: open(scene.linux, &mut file),
        file,
        disk: [0; CELLS],
        has_copy: false,
        lease: Lease::Renewed,
        background_jobs: BTreeSet::new(),
        save: None,
        calls: scene.calls.iter().rev().copied().collect(),
        stage: Stage::Begins,
        promised: [None; SIZE],
        has_lock: false,
        has_lost_lock: false,
        outages: scene.outages,
        kills: scene.kills,
        injected_bug: scene.injected_bug,
        fault: None,
    };
    search(&Masters::new(), host)
}

/// Makes a mount on which the file is open.
fn open(linux: Linux, file: &mut File) -> Mount {
    let mut mount = FileScene {
        size: SIZE,
        linux,
        ..FileScene::default()
    }
    .mount(file);
    mount.ended_write_backs = Some(Vec::new());
    mount.spawn(&[Op::Open]);
    while mount.running() > 0 {
        mount
            .step(NOW, mount.steps()[0], file)
            .expect("nothing blocks the open");
        grant(&mut mount);
    }
    mount
}

fn grant(mount: &mut Mount) {
    while let Some(call) = mount.take_call() {
        if let ToGlock::Hold(holder, ..) = call {
            mount.wake(holder);
        }
    }
}

/// How far the program's current call has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Begins,
    /// A write or a store runs in `node.rs`.
    InFile,
    /// A write is in the node's memory.
    Applied,
    /// It has to be saved before its answer.
    Saves,
    Queued,
    /// An `fsync` has read this number of the last change.
    Syncs(u64),
}

/// A save by the node's own thread, with the number of the last change at its beginning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Save {
    Begun(u64),
    Flushed(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Program,
    File(Step),
    Timer,
    Tick,
    Finish(BackgroundJob),
    Save,
    Age,
    Renew,
    Fail,
    Rejoin,
    Kill,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Host {
    life: MountLife,
    mount: Mount,
    /// The file as the node has it, and what of that is durable.
    file: File,
    disk: Cells,
    /// Whether the copy of the list has the file.
    has_copy: bool,
    lease: Lease,
    background_jobs: BTreeSet<BackgroundJob>,
    save: Option<Save>,
    /// The remaining calls, with the current one at the end.
    calls: Vec<Call>,
    stage: Stage,
    /// For each cell, the call that has changed it with success, unless an `fsync` has reported a loss since.
    promised: [Option<Call>; SIZE],
    has_lock: bool,
    has_lost_lock: bool,
    outages: u8,
    kills: u8,
    injected_bug: Option<InjectedBug>,
    fault: Option<Fault>,
}

impl Host {
    fn has(&self, injected_bug: InjectedBug) -> bool {
        self.injected_bug == Some(injected_bug)
    }

    fn require(&mut self, holds: bool, otherwise: Fault) {
        if !holds {
            self.fault.get_or_insert(otherwise);
        }
    }

    fn require_durable(&mut self) {
        let is_kept = |cell: usize| self.promised[cell].is_none() || self.disk[cell] == 1;
        self.require((0..SIZE).all(is_kept), Fault::HiddenLoss);
    }

    /// Steps the mount's machine. Returns the outputs that are for the caller.
    fn step(&mut self, input: Input) -> Vec<Output> {
        let is_hidden = self.lease == Lease::Ended && self.has(InjectedBug::EndIsNoPause);
        let lease = if is_hidden {
            Lease::Unrenewed
        } else {
            self.lease
        };
        let (mut outputs, mut own) = (Vec::new(), Vec::new());
        self.life
            .step(Moment { time: NOW, lease }, input, &mut outputs);
        let is_paused = self.life.is_paused();
        if is_paused != self.mount.is_paused {
            self.in_file(|mount, file| mount.set_paused(NOW, is_paused, file));
        }
        for output in outputs {
            match output {
                Output::Copy(target) => self.has_copy = self.life.losses().is_listed(&target),
                Output::Start(job) => _ = self.background_jobs.insert(job),
                Output::Admit(_) => {
                    self.serve();
                    self.step(Input::Admitted);
                }
                output => own.push(output),
            }
        }
        own
    }

    /// Lets the kernel or the file's machine act, and tells the mount's machine what has become of write-backs.
    fn in_file<T>(&mut self, act: impl FnOnce(&mut Mount, &mut File) -> T) -> T {
        let before = self.mount.early_write_backs();
        let result = act(&mut self.mount, &mut self.file);
        grant(&mut self.mount);
        let ended = self
            .mount
            .ended_write_backs
            .as_mut()
            .map(take)
            .unwrap_or_default();
        let tells_early = !self.has(InjectedBug::HiddenEarlyAnswer);
        let early = self.mount.early_write_backs() + ended.iter().filter(|it| it.was_early).count();
        for _ in (before..early).filter(|_| tells_early) {
            assert_eq!(
                self.step(Input::Impatient(Early::WriteBack)),
                [Output::Proceed]
            );
        }
        for write_back in ended {
            match write_back.is_applied {
                true if !self.has(InjectedBug::HiddenWriteBack) => {
                    _ = self.step(Input::Unsaved(FILE))
                }
                false if !self.has(InjectedBug::HiddenFailure) => {
                    _ = self.step(Input::WriteBackFailed(FILE))
                }
                _ => {}
            }
            if write_back.was_early && tells_early {
                self.step(Input::CarriedOut(Early::WriteBack));
            }
        }
        result
    }

    fn step_file(&mut self, step: Step) -> Option<()> {
        only_if(step != Step::NoticeLoss || self.life.has_failed())?;
        self.in_file(|mount, file| mount.step(NOW, step, file))?;
        if step == Step::NoticeLoss {
            self.step(Input::FilesFailed);
        }
        Some(())
    }

    /// Takes the result of a write or store that has ended in `node.rs`.
    fn leave_file(&mut self, call: Call) {
        match call {
            Call::Write(cell) if self.file.cells[cell] == 1 => self.stage = Stage::Applied,
            Call::Store(cell) => self.end_call(self.mount.kernel.cells[cell] == 1),
            _ => self.end_call(false),
        }
    }

    fn end_call(&mut self, is_ok: bool) {
        self.require(is_ok || self.lease == Lease::Ended, Fault::NeedlessError);
        self.stage = Stage::Begins;
        if let Some(call @ (Call::Write(cell) | Call::Store(cell))) =
            self.calls.pop().filter(|_| is_ok)
        {
            self.promised[cell] = Some(call);
        }
    }

    /// Makes the node's memory durable, and returns whether it could. Waits while the lease has expired.
    fn flush(&mut self) -> Option<bool> {
        only_if(self.lease != Lease::Expired)?;
        if self.lease != Lease::Ended {
            self.disk = self.file.cells;
        }
        Some(self.lease != Lease::Ended)
    }

    fn run_program(&mut self) -> Option<()> {
        match (self.stage, *self.calls.last()?) {
            (Stage::Begins, Call::Write(cell)) => self.enter_file(Op::Write(cell, cell + 1, 1)),
            (Stage::Begins, Call::Store(cell)) => self.enter_file(Op::Store(cell, 1)),
            (Stage::Begins, Call::Fsync) => {
                // The kernel first writes the page back.
                let page = self.mount.kernel.pages[0];
                only_if(!page.is_dirty && !page.is_saving)?;
                self.arrive(Admission::AllButLocks);
            }
            (Stage::Begins, Call::Lock | Call::Unlock) => self.arrive(Admission::All),
            (Stage::Applied, _) => match self.step(Input::Changed(FILE)).is_empty() {
                true => self.end_call(true),
                false => self.stage = Stage::Saves,
            },
            (Stage::Saves, _) => {
                let is_saved = self.flush()?;
                self.end_call(is_saved);
            }
            (Stage::Syncs(last), _) => {
                let is_saved = self.flush()?;
                if is_saved {
                    self.end_sync(last);
                }
                self.end_call(is_saved);
            }
            (Stage::InFile | Stage::Queued, _) => return None,
        }
        Some(())
    }

    fn enter_file(&mut self, op: Op) {
        self.mount.spawn(&[op]);
        self.stage = Stage::InFile;
    }

    fn arrive(&mut self, needs: Admission) {
        self.stage = Stage::Queued;
        if self.step(Input::Arrived { id: 1, needs }) == [Output::Proceed] {
            self.serve();
        }
    }

    /// Begins the call that has been admitted.
    fn serve(&mut self) {
        let (inode, owner, range, is_alive) = (INODE, OWNER, 0..1, self.lease != Lease::Ended);
        match self.calls.last() {
            Some(Call::Fsync) => return self.stage = Stage::Syncs(self.life.last_change()),
            Some(Call::Lock) if is_alive => {
                self.has_lock = true;
                self.step(Input::Locked {
                    inode,
                    owner,
                    range,
                    taker: Taker::default(),
                });
            }
            Some(Call::Unlock) => {
                // The next holder must find all that this one has written.
                self.require(
                    !is_alive || self.mount.early_write_backs() == 0,
                    Fault::HiddenLoss,
                );
                self.has_lock = false;
                self.step(Input::Unlocked {
                    inode,
                    owner,
                    range,
                });
            }
            _ => {}
        }
        self.end_call(is_alive);
    }

    fn end_sync(&mut self, last: u64) {
        self.step(Input::Saved {
            last,
            covers: Covers::One(FILE),
        });
        let handle = self.calls.len() as u64;
        if self.step(Input::Synced {
            target: FILE,
            handle,
            process: None,
        }) == [Output::Report]
        {
            self.promised = [None; SIZE];
        }
        self.require_durable();
    }

    fn go_on_saving(&mut self) -> Option<()> {
        self.save = match self.save {
            None if self.disk == self.file.cells => return None,
            None => Some(Save::Begun(self.life.last_change())),
            Some(Save::Begun(last)) => self.flush()?.then_some(Save::Flushed(last)),
            Some(Save::Flushed(last)) => {
                let last = if self.has(InjectedBug::LateSave) {
                    self.life.last_change()
                } else {
                    last
                };
                self.step(Input::Saved {
                    last,
                    covers: Covers::All,
                });
                None
            }
        };
        Some(())
    }

    fn age_lease(&mut self) -> Option<()> {
        self.lease = match self.lease {
            Lease::Renewed => {
                self.outages = self.outages.checked_sub(1)?;
                Lease::Unrenewed
            }
            Lease::Unrenewed => Lease::Expired,
            Lease::Expired => {
                self.mount.lose(&mut self.file);
                self.has_lost_lock = self.has_lock;
                Lease::Ended
            }
            Lease::Ended => return None,
        };
        Some(())
    }

    fn rejoin(&mut self) -> Option<()> {
        let is_idle = self.mount.is_idle() && self.stage == Stage::Begins && self.save.is_none();
        only_if(self.life.has_failed() && is_idle && self.life.lost_lock().is_none())?;
        self.require(!self.has_lock, Fault::HiddenLock);
        let is_in_place = self.life.loss(&[INODE]).is_none();
        if is_in_place {
            // An earlier loss waits for its `fsync`.
            if !self.life.losses().has_lost() {
                self.require_durable();
            }
            self.require(!self.has_lost_lock, Fault::HiddenLock);
        }
        self.start_node(self.life.losses().clone());
        match is_in_place {
            true => self
                .mount
                .rejoin(!self.has(InjectedBug::HiddenRejoin), &mut self.file),
            false => self.mount = open(self.mount.kernel.linux, &mut self.file),
        }
        Some(())
    }

    fn kill(&mut self) -> Option<()> {
        only_if(self.stage == Stage::Begins)?;
        self.kills = self.kills.checked_sub(1)?;
        // A store that the node has not applied goes with its mapping, whose next use raises SIGBUS.
        for cell in 0..SIZE {
            let is_applied = self.file.cells[cell] == 1 && self.lease != Lease::Ended;
            self.promised[cell].take_if(|call| matches!(call, Call::Store(_)) && !is_applied);
        }
        let has_copy = self.has_copy && !self.has(InjectedBug::NoCopy);
        self.start_node(Losses::from_copy(has_copy.then_some(FILE)));
        self.mount = open(self.mount.kernel.linux, &mut self.file);
        Some(())
    }

    fn start_node(&mut self, losses: Losses) {
        (self.life, self.lease, self.file) =
            (MountLife::new(true), Lease::Renewed, File::new(SIZE));
        self.life
            .inherit(losses, BTreeSet::new())
            .expect("one loss");
        self.file.cells = self.disk;
        (self.has_lock, self.has_lost_lock, self.save) = (false, false, None);
        self.background_jobs.clear();
    }
}

impl World for Host {
    type Action = Action;

    fn candidates(&self) -> Vec<Action> {
        use Action::{Age, Fail, Kill, Program, Rejoin, Renew, Save, Tick, Timer};
        let mut all = vec![Program, Timer, Tick, Save, Age, Renew, Fail, Rejoin, Kill];
        all.extend(self.mount.steps().into_iter().map(Action::File));
        all.extend(self.background_jobs.iter().copied().map(Action::Finish));
        all
    }

    fn act(&mut self, _: &Masters, action: Action) -> Option<()> {
        match action {
            Action::Program => self.run_program()?,
            Action::File(step) => self.step_file(step)?,
            Action::Timer => self.in_file(fire_timer)?,
            Action::Tick => {
                _ = self.step(Input::Tick {
                    has_recent_heartbeat: true,
                })
            }
            // The kernel's write-back and a save can happen at any time anyway.
            Action::Finish(job) => {
                self.background_jobs.remove(&job);
                self.step(Input::Done(job));
            }
            Action::Save => self.go_on_saving()?,
            Action::Age => self.age_lease()?,
            Action::Renew => {
                only_if(matches!(self.lease, Lease::Unrenewed | Lease::Expired))?;
                self.lease = Lease::Renewed;
            }
            Action::Fail => {
                only_if(self.lease == Lease::Ended && !self.life.has_failed())?;
                self.step(Input::Failed);
            }
            Action::Rejoin => self.rejoin()?,
            Action::Kill => self.kill()?,
        }
        if self.stage == Stage::InFile && self.mount.running() == 0 {
            self.leave_file(*self.calls.last()?);
        }
        Some(())
    }

    fn describe(&self, action: Action) -> String {
        let what = match action {
            Action::File(step) => self.mount.describe(step),
            Action::Program => format!("{:?} of {:?}", self.stage, self.calls.last()),
            _ => format!("{action:?}"),
        };
        format!(
            "{:?}, applied {:?}, durable {:?}: {what}",
            self.lease,
            &self.file.cells[..SIZE],
            &self.disk[..SIZE]
        )
    }

    fn fault(&self) -> Option<Fault> {
        self.fault.or_else(|| self.file.broken.map(Fault::InFile))
    }

    fn has_ended(&self) -> bool {
        self.calls.is_empty() && self.lease == Lease::Renewed
    }
}
