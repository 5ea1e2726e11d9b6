//! Checks that two clusters never own a volume at the same time.
//!
//! The owner sector names the owning cluster, whose nodes keep rewriting the heartbeat sector. Another node *bids* to
//! take ownership. The test explores every order of two nodes' reads and writes of these sectors, with pauses of any
//! length between them.

use alloc::vec;

use super::*;

const LEASE_US: u64 = 8;
/// Two of these pauses outlast a lease and its margin.
const PAUSE_US: u64 = 5;

#[derive(Clone, Copy)]
enum Node {
    Bidding(Bid, Output),
    /// About to write a heartbeat, one of `left` that remain.
    Beating {
        left: u64,
    },
    /// About to read the owner after a heartbeat that began at `began_us`.
    Confirming {
        began_us: u64,
        left: u64,
    },
    Done,
}

/// One state of the search: the clock, the two sectors and both nodes.
#[derive(Clone, Copy)]
struct World {
    now_us: u64,
    /// The node that the owner sector names.
    owner: Option<usize>,
    heartbeat: Beat,
    nodes: [Node; 2],
    may_write_until_us: [u64; 2],
}

impl World {
    fn new(owner: Option<usize>, first: Option<Node>) -> Self {
        let bidder = Node::Bidding(Bid::new(0, Beat::default()), Output::ReadBeat);
        Self {
            now_us: 0,
            owner,
            heartbeat: Beat::default(),
            nodes: [first.unwrap_or(bidder), bidder],
            may_write_until_us: [if first.is_some() { LEASE_US } else { 0 }, 0],
        }
    }

    /// Lets a node read or write one sector. Returns `None` if that changes nothing.
    fn step(mut self, who: usize) -> Option<Self> {
        self.nodes[who] = match self.nodes[who] {
            Node::Bidding(_, Output::Won) => Node::Beating { left: 1 },
            Node::Bidding(_, Output::InUse) | Node::Beating { left: 0 } | Node::Done => {
                return None;
            }
            Node::Bidding(mut bid, last) => {
                let input = match last {
                    Output::ReadOwner => Input::Owner(self.owner.map(|_| LEASE_US)),
                    Output::WriteOwner => {
                        self.owner = Some(who);
                        Input::Written
                    }
                    _ => Input::Beat(self.heartbeat),
                };
                let next = Some(bid.step(self.now_us, input));
                Node::Bidding(bid, next.filter(|&next| next != last)?)
            }
            Node::Beating { left } => {
                self.heartbeat.count += 1;
                let began_us = self.now_us;
                Node::Confirming { began_us, left }
            }
            Node::Confirming { began_us, left } if self.owner == Some(who) => {
                self.may_write_until_us[who] = began_us + LEASE_US;
                Node::Beating { left: left - 1 }
            }
            Node::Confirming { .. } => Node::Done,
        };
        Some(self)
    }

    /// Checks all futures with up to `pauses` pauses. Returns whether the second node may write in one of them.
    fn explore(self, pauses: u32) -> bool {
        let may_write = self.may_write_until_us.map(|until| self.now_us < until);
        assert!(may_write != [true, true], "two tenures at once");
        let now_us = self.now_us + PAUSE_US;
        let later = pauses > 0 && Self { now_us, ..self }.explore(pauses - 1);
        let steps = [0, 1].map(|who| self.step(who).is_some_and(|next| next.explore(pauses)));
        may_write[1] || later || steps.contains(&true)
    }
}

#[test]
fn two_clusters_never_may_write_at_once_however_they_are_delayed() {
    let two_bid_for_a_free_volume = World::new(None, None);
    let two_bid_after_a_crash = World::new(Some(2), None);
    let one_bids_beside_the_owner = World::new(Some(0), Some(Node::Beating { left: 2 }));
    assert!(two_bid_for_a_free_volume.explore(3));
    assert!(two_bid_after_a_crash.explore(4));
    assert!(one_bids_beside_the_owner.explore(4));
    assert!(!one_bids_beside_the_owner.explore(1));
}

#[test]
fn an_owner_record_round_trips_and_damage_is_detected() {
    let owner = Owner {
        tenure: 7,
        lease_us: 4_495_000,
        fenced: true,
        servers: "one:7170,two:7170".into(),
        lockspace: "data".into(),
        lock_table: "lab:data".into(),
        node: "one".into(),
    };
    let mut sector = vec![0; SECTOR_BYTES];
    assert_eq!(Owner::decode(&sector), None);
    owner.encode(&mut sector);
    assert_eq!(Owner::decode(&sector), Some(owner));
    for at in 0..512 {
        sector[at] ^= 1;
        assert_eq!(Owner::decode(&sector), None, "byte {at}");
        sector[at] ^= 1;
    }
}
