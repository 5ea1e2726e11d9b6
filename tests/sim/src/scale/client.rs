//! A node as a client: the real [`Session`], its glocks, and tasks that want files.

use std::collections::BTreeMap;

use dlm_core::Tick;
use dlm_core::cluster::{Name, Versions};
use glock_core::session::{Answer, Config, Input, Output, Phase, Session, StreamId, Ticket};

use super::super::ProcessId;
use super::super::cluster::{endpoint, place_at};
use super::cache::{Cache, Came};
use super::cost::GLOCK_NS;
use super::frame::{Frame, Message, Said, Way};
use super::server::TIMING;
use super::workload::{Pace, Tasks, Workload};

/// The ticket for opening the lockspace. The cache's tickets start at 1.
const OPENS: Ticket = Ticket(0);

#[derive(Debug)]
pub(super) struct Client {
    session: Session,
    cache: Option<Cache>,
    tasks: Tasks,
    /// The lock wait of each operation since the samples were last collected.
    pub(super) waited_us: Vec<u32>,
    /// Whether its session was lost.
    pub(super) lost: bool,
    /// Which server each stream goes to.
    streams: BTreeMap<StreamId, usize>,
    came: Vec<Came>,
}

impl Client {
    pub(super) fn new(
        now: Tick,
        place: usize,
        (servers, nodes): (usize, usize),
        seed: u64,
    ) -> Self {
        let config = Config {
            name: Name::new(format!("node{place}")).expect("a name"),
            nonce: seed.into(),
            versions: Versions { min: 1, max: 1 },
            attests: None,
            endpoints: (0..servers)
                .map(|server| endpoint(ProcessId(server as u32)))
                .collect(),
            timing: TIMING,
            seed,
        };
        Self {
            session: Session::new(now, config),
            cache: None,
            tasks: Tasks::new(place, nodes, seed),
            waited_us: Vec::new(),
            lost: false,
            streams: BTreeMap::new(),
            came: Vec::new(),
        }
    }

    /// Returns whether the lockspace is open.
    pub(super) const fn is_ready(&self) -> bool {
        self.cache.is_some()
    }

    /// Returns whether the node has locked all the files that it keeps long-term.
    pub(super) const fn has_all(&self) -> bool {
        self.tasks.has_all()
    }

    /// Returns the start time of the oldest operation that waits for its lock.
    pub(super) fn oldest(&self) -> Option<Tick> {
        self.tasks.oldest()
    }

    /// Returns how many locks the node has.
    pub(super) fn locks(&self) -> usize {
        self.cache.as_ref().map_or(0, Cache::len)
    }

    /// Returns how many operations wait for a server.
    pub(super) fn operations(&self) -> usize {
        self.session.counts().1
    }

    pub(super) fn work(&mut self, now: Tick, work: Option<(Workload, Pace)>) {
        self.tasks.work(now, work);
    }

    pub(super) fn wakes(&self) -> Option<Tick> {
        let glocks = self.cache.as_ref().and_then(Cache::next);
        let all = [self.session.wake_at(), self.tasks.next(), glocks];
        all.into_iter().flatten().min()
    }

    /// Runs the timers and tasks that are due. Returns the tasks' processor time in nanoseconds.
    pub(super) fn look(&mut self, now: Tick, said: &mut Vec<Said>) -> u64 {
        if self.session.wake_at().is_some_and(|at| at <= now) {
            self.tell(now, Input::Clock, said);
        }
        let Some(cache) = &mut self.cache else {
            return 0;
        };
        cache.look(now, &mut self.came);
        let mut ns = 0;
        while let Some((task, wish)) = self.tasks.begin(now) {
            ns += GLOCK_NS;
            if let Some(cache) = &mut self.cache {
                cache.want(now, task, wish, &mut self.came);
            }
            self.go_on(now, said);
        }
        self.go_on(now, said);
        ns
    }

    pub(super) fn hear(&mut self, now: Tick, frame: Frame, said: &mut Vec<Said>) {
        for message in frame.messages {
            let input = match (frame.way, message) {
                (Way::Call(number), Message::Answer(answer)) => Input::Answered {
                    call: dlm_core::call::CallId(number),
                    answer,
                },
                (Way::Stream(number), Message::Down(message)) => Input::Received {
                    stream: StreamId(number),
                    message,
                },
                (Way::Stream(number), Message::Close) => Input::Closed {
                    stream: StreamId(number),
                },
                _ => continue,
            };
            self.tell(now, input, said);
        }
    }

    /// Steps the session and the glocks until neither has input for the other.
    fn tell(&mut self, now: Tick, input: Input, said: &mut Vec<Said>) {
        let mut heard = Vec::new();
        self.session.step(now, input, &mut heard);
        for output in heard {
            self.act(now, output, said);
        }
        self.go_on(now, said);
    }

    fn go_on(&mut self, now: Tick, said: &mut Vec<Said>) {
        while !self.came.is_empty() {
            for came in std::mem::take(&mut self.came) {
                match came {
                    Came::Ask(ticket, kind) => {
                        self.tell(now, Input::Operate { ticket, kind }, said);
                    }
                    Came::Done { task, file } => {
                        let (waited_us, goes) = self.tasks.done(now, task, file);
                        self.waited_us.extend(waited_us.map(|us| us as u32));
                        if let (Some(file), Some(cache)) = (goes, &mut self.cache) {
                            cache.free(now, file, &mut self.came);
                        }
                    }
                }
            }
        }
    }

    fn act(&mut self, now: Tick, output: Output, said: &mut Vec<Said>) {
        let send = |to, way, message| Said::Send { to, way, message };
        let place = |endpoint: &_| place_at(endpoint).0 as usize;
        match output {
            Output::Call {
                call,
                endpoint,
                request,
            } => said.push(send(
                place(&endpoint),
                Way::Call(call.0),
                Message::Call(*request),
            )),
            Output::Open {
                stream,
                endpoint,
                hello,
            } => {
                let to = place(&endpoint);
                self.streams.insert(stream, to);
                said.push(send(to, Way::Stream(stream.0), Message::Hello(hello)));
            }
            Output::Send { stream, message } => {
                if let Some(&to) = self.streams.get(&stream) {
                    said.push(send(to, Way::Stream(stream.0), Message::Up(message)));
                }
            }
            Output::Close { stream } => {
                if let Some(to) = self.streams.remove(&stream) {
                    said.push(send(to, Way::Stream(stream.0), Message::Close));
                }
            }
            Output::Joined { .. } => {
                let open = Input::OpenLockspace {
                    ticket: OPENS,
                    name: Name::new("volume").expect("a name"),
                    options: None,
                };
                self.tell(now, open, said);
            }
            Output::Answer { ticket, answer } => match answer {
                Answer::Opened { lockspace, .. } => self.cache = Some(Cache::new(lockspace)),
                Answer::Lock(completion) => {
                    if let Some(cache) = &mut self.cache {
                        cache.answered(now, ticket, &completion, &mut self.came);
                    }
                }
                Answer::Failed(why) if self.session.phase() != Phase::Over => panic!("{why}"),
                _ => {}
            },
            Output::Blocking { lock, mode } => {
                if let Some(cache) = &mut self.cache {
                    cache.blocked(now, lock, mode, &mut self.came);
                }
            }
            Output::Lost { .. } | Output::Ended => self.lost = true,
            Output::Orphaned { .. } | Output::Weakened { .. } | Output::ReplayWanted(_) => {}
        }
    }
}
