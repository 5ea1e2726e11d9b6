//! A model check of founding (bootstrapping): three servers with empty disks must always form exactly one Raft cluster.
//! It explores every order of these events: a server introduces itself to a peer with the identity of its disk, an
//! answer is lost or arrives, a message is delayed, a server stops, restarts or creates its Raft storage, and one loses
//! its disk. A *world* is one state of the whole system. Running it *to its end* continues it without further faults.
//!
//! `GLOCKWORK_LONG=1` adds delayed messages and more restarts, and runs every world to its end. That gives at least a
//! hundred times as many worlds: run it with `--release` and allow an hour.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use glockwork_testing::effort::is_long;

use super::*;

const ALL: [usize; 3] = [0, 1, 2];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Process {
    /// It has no storage yet.
    New(Founder),
    /// It exited with this error.
    Stopped(String),
    /// A server of its cluster, with the members that it knows of.
    Member(ClusterId, BTreeMap<ServerId, ServerIdentity>),
}

/// A message: an introduction, or the answer to one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Message {
    from: usize,
    to: usize,
    said: Introduction,
    answer: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    identities: [ServerIdentity; 3],
    processes: [Process; 3],
    /// A delayed message.
    delayed: Option<Message>,
    /// How many more messages may be delayed.
    delays: u8,
    /// How many times the last server's disk may still be wiped. Which server it is makes no difference.
    wipes: u8,
    /// How many more restarts may happen.
    restarts: u8,
    /// All clusters for which a storage was created, with their initial members.
    created: BTreeMap<ClusterId, BTreeMap<ServerId, ServerIdentity>>,
    /// The clusters in `created` for which a majority of members had storages at the same time.
    had_majority: BTreeSet<ClusterId>,
}

fn id(at: usize) -> ServerId {
    ServerId(at as u64 + 1)
}

impl World {
    fn new() -> Self {
        let identities = ALL.map(|at| ServerIdentity(at as u128 + 10));
        let processes = ALL.map(|at| start(at, identities[at]));
        Self {
            identities,
            processes,
            delayed: None,
            delays: 0,
            wipes: 0,
            restarts: 0,
            created: BTreeMap::new(),
            had_majority: BTreeSet::new(),
        }
    }

    /// Returns every world that is one event away from this one.
    fn next(&self) -> Vec<Self> {
        let mut worlds = Vec::new();
        let mut add = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            worlds.push(world);
        };
        for at in ALL {
            match &self.processes[at] {
                Process::New(founder) => {
                    for to in ALL.into_iter().filter(|&to| to != at) {
                        add(&|world| world.exchange(at, to));
                        add(&|world| drop(world.deliver_request(at, to)));
                        if self.delays > 0 && self.delayed.is_none() {
                            add(&|world| world.delayed = world.request(at, to));
                            add(&|world| world.delayed = world.deliver_request(at, to));
                        }
                    }
                    if !matches!(founder.decide(), Ok(Decision::Wait(_))) {
                        add(&|world| world.apply_decision(at));
                    }
                    if self.restarts > 0 {
                        add(&|world| world.restart(at));
                    }
                }
                Process::Stopped(_) if self.restarts > 0 => add(&|world| world.restart(at)),
                Process::Stopped(_) => {}
                Process::Member(_, members) if members.is_empty() => {
                    add(&|world| world.learn_members(at));
                }
                Process::Member(..) => {}
            }
        }
        if self.delayed.is_some() {
            add(&|world| {
                world.delays -= 1;
                let delayed = world.delayed.take();
                drop(delayed.and_then(|delayed| world.deliver(delayed)));
            });
        }
        if self.wipes > 0 {
            add(&|world| world.wipe());
        }
        worlds
    }

    /// Delivers an introduction from `from` to `to`, and then the answer.
    fn exchange(&mut self, from: usize, to: usize) {
        if let Some(answer) = self.deliver_request(from, to) {
            self.deliver(answer);
        }
    }

    /// Delivers an introduction from `from` to `to`, and returns the answer without delivering it.
    fn deliver_request(&mut self, from: usize, to: usize) -> Option<Message> {
        let request = self.request(from, to)?;
        self.deliver(request)
    }

    fn request(&self, from: usize, to: usize) -> Option<Message> {
        let Process::New(founder) = &self.processes[from] else {
            return None;
        };
        let said = founder.introduction();
        let answer = false;
        Some(Message {
            from,
            to,
            said,
            answer,
        })
    }

    /// Delivers a message. If it is a request, returns the receiver's answer.
    fn deliver(&mut self, message: Message) -> Option<Message> {
        let Message {
            from,
            to,
            said,
            answer,
        } = message;
        let asked_by = (said.server, said.identity);
        if let Process::New(founder) = &mut self.processes[to]
            && let Err(error) = founder.hear(answer.then(|| id(from)), said)
        {
            self.processes[to] = Process::Stopped(error.to_string());
        }
        if answer {
            return None;
        }
        let said = match &self.processes[to] {
            Process::New(founder) => founder.introduction(),
            Process::Stopped(_) => return None,
            Process::Member(cluster, known) => {
                let identity = Identity {
                    cluster: *cluster,
                    server: id(to),
                    server_identity: self.identities[to],
                };
                let voter = true;
                let members = known
                    .iter()
                    .map(|(&server, &identity)| (server, Member { identity, voter }));
                introduce_member(identity, &Members::new(members), asked_by)
            }
        };
        Some(Message {
            from: to,
            to: from,
            said,
            answer: true,
        })
    }

    fn apply_decision(&mut self, at: usize) {
        let Process::New(founder) = &self.processes[at] else {
            return;
        };
        self.processes[at] = match founder.decide() {
            Ok(Decision::Wait(_)) => return,
            Err(error) => Process::Stopped(error.to_string()),
            Ok(Decision::Create(identity, founding)) => {
                let members: BTreeMap<_, _> = match founding {
                    Founding::Together(members) => members
                        .iter()
                        .map(|(server, member)| (server, member.identity))
                        .collect(),
                    _ => BTreeMap::new(),
                };
                let first = self.created.entry(identity.cluster);
                let first = first.or_insert_with(|| members.clone());
                assert!(members.is_empty() || *first == members);
                Process::Member(identity.cluster, members)
            }
        };
        for (&cluster, first) in &self.created {
            let has = |at: &usize| {
                let member = first.get(&id(*at)) == Some(&self.identities[*at]);
                let created =
                    matches!(self.processes[*at], Process::Member(of, _) if of == cluster);
                member && created
            };
            if ALL.iter().filter(|at| has(at)).count() > first.len() / 2 {
                self.had_majority.insert(cluster);
            }
        }
    }

    /// Restarts a process. A process without a storage forgets the introductions it received.
    fn restart(&mut self, at: usize) {
        self.restarts = self.restarts.saturating_sub(1);
        if !matches!(self.processes[at], Process::Member(..)) {
            self.spawn(at);
        }
    }

    /// Starts a new process. Messages to the old process are lost with its connections; messages from it are not.
    fn spawn(&mut self, at: usize) {
        self.processes[at] = start(at, self.identities[at]);
        if self
            .delayed
            .as_ref()
            .is_some_and(|delayed| delayed.to == at)
        {
            self.delayed = None;
            self.delays -= 1;
        }
    }

    /// Lets a server that joined learn the members, if its cluster has had a majority.
    fn learn_members(&mut self, at: usize) {
        if let Process::Member(cluster, known) = &mut self.processes[at]
            && self.had_majority.contains(cluster)
        {
            known.clone_from(&self.created[cluster]);
        }
    }

    fn wipe(&mut self) {
        let at = 2;
        self.wipes -= 1;
        self.identities[at].0 += 100;
        self.spawn(at);
    }

    /// Returns the final world, after all messages arrive and stopped processes are restarted.
    fn end(mut self) -> Self {
        if let Some(delayed) = self.delayed.take() {
            self.deliver(delayed);
        }
        for _ in 0..4 {
            for at in ALL.into_iter().rev() {
                if matches!(self.processes[at], Process::Stopped(_)) {
                    self.restart(at);
                }
                for to in ALL.into_iter().rev().filter(|&to| to != at) {
                    self.exchange(at, to);
                }
                self.apply_decision(at);
                self.learn_members(at);
            }
        }
        self
    }

    fn cluster(&self, at: usize) -> Option<ClusterId> {
        match self.processes[at] {
            Process::Member(cluster, _) => Some(cluster),
            _ => None,
        }
    }
}

fn start(at: usize, identity: ServerIdentity) -> Process {
    let plan = Plan {
        server: id(at),
        peers: ALL.into_iter().map(id).collect(),
        join: false,
    };
    Process::New(Founder::new(plan, identity).expect("a plan"))
}

/// Calls `check` on every reachable world, and returns the number of worlds.
fn search(first: World, mut check: impl FnMut(&World)) -> usize {
    let hasher = RandomState::new();
    let mut seen = HashSet::from([hasher.hash_one(&first)]);
    let mut next = vec![first];
    while let Some(world) = next.pop() {
        check(&world);
        let worlds = world.next().into_iter();
        next.extend(worlds.filter(|world| seen.insert(hasher.hash_one(world))));
    }
    seen.len()
}

/// Returns N, such that every Nth world is run to its end. That takes many steps, and worlds that are one event apart
/// usually end alike.
fn end_interval() -> usize {
    if is_long() { 1 } else { 5 }
}

#[test]
fn three_servers_found_one_cluster() {
    let first = World {
        restarts: if is_long() { 3 } else { 1 },
        delays: is_long().into(),
        ..World::new()
    };
    let mut visited = 0;
    let worlds = search(first, |world| {
        assert!(world.created.len() <= 1, "{world:#?}");
        for process in &world.processes {
            assert!(!matches!(process, Process::Stopped(_)), "{world:#?}");
        }
        visited += 1;
        if visited % end_interval() != 0 {
            return;
        }
        let end = world.clone().end();
        let founded = ALL.map(|at| end.cluster(at));
        assert!(founded[0].is_some(), "{world:#?}");
        assert_eq!(founded, [founded[0]; 3], "{world:#?}");
    });
    println!("{worlds} worlds");
    assert!(worlds > 10_000);
}

#[test]
fn if_a_disk_is_wiped_during_founding_the_other_servers_form_one_cluster() {
    let first = World {
        wipes: 1,
        restarts: is_long().into(),
        delays: is_long().into(),
        ..World::new()
    };
    // Counts the final worlds with the wiped server in the cluster, and without it.
    let mut ends = [0; 2];
    let mut visited = 0;
    let worlds = search(first, |world| {
        // If a second cluster was created, it existed only on the wiped disk.
        assert!(world.had_majority.len() <= 1, "{world:#?}");
        let clusters: BTreeSet<_> = ALL.iter().filter_map(|&at| world.cluster(at)).collect();
        assert!(clusters.len() <= 1, "{world:#?}");
        visited += 1;
        if visited % end_interval() != 0 {
            return;
        }
        let end = world.clone().end();
        let clusters = ALL.map(|at| end.cluster(at));
        assert!(clusters[0].is_some(), "{world:#?}");
        assert_eq!(clusters[1], clusters[0], "{world:#?}");
        match &end.processes[2] {
            Process::Stopped(why) => {
                assert!(why.contains("`dlm server remove 3`"), "{world:#?} {why}");
                ends[1] += 1;
            }
            _ => {
                assert_eq!(clusters[2], clusters[0], "{world:#?}");
                ends[0] += 1;
            }
        }
    });
    println!("{worlds} worlds; ends with the wiped server and without: {ends:?}");
    assert!(ends.iter().all(|&count| count > 0));
}
