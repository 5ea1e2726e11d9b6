//! The faults of the failover table, each with its victim, duration and expected result.

use std::time::Duration;

use tests::process::{Stage, now_us};
use tokio::time::sleep;

/// The target of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Victim {
    /// A server that does not lead.
    Follower,
    /// The server that leads.
    Leader,
    Client,
    /// All servers.
    Servers,
}

/// The kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    /// SIGKILL, and a server is started again when the time is over.
    Kill,
    /// SIGTERM, and a server is started again when the time is over.
    End,
    /// SIGSTOP, and SIGCONT when the time is over.
    Stop,
    /// Links are cut, and healed when the time is over.
    Cut(Link),
}

/// Which links are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// Between the victim and one follower.
    Follower(Ways),
    /// Between the victim and all other servers.
    Servers,
    /// Between the victim, a server, and one client.
    Client(Ways),
    /// Between the victim, a server, and all clients.
    Clients,
    /// Between the victim, a client, and all servers.
    AllServers,
}

/// The directions in which a link is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ways {
    Both,
    /// Messages from the victim are lost.
    From,
    /// Messages to the victim are lost.
    To,
}

/// The sessions that the fault is expected to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ends {
    Nobody,
    /// The victim's session.
    Client,
    All,
}

/// A line of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) act: Act,
    pub(crate) victim: Victim,
    pub(crate) ms: u64,
    pub(crate) ends: Ends,
    /// The target, if any, for the longest gap in grants of the locks that the victim mastered.
    pub(crate) gap_ms_max: Option<u64>,
}

const fn fault(name: &'static str, act: Act, victim: Victim, ms: u64) -> Fault {
    Fault {
        name,
        act,
        victim,
        ms,
        ends: Ends::Nobody,
        gap_ms_max: None,
    }
}

impl Fault {
    const fn ends(mut self, ends: Ends) -> Self {
        self.ends = ends;
        self
    }

    const fn within(mut self, ms: u64) -> Self {
        self.gap_ms_max = Some(ms);
        self
    }
}

/// All rows of the table. A server's lease is 350 ms, and a session's 5 s.
pub(crate) const FAULTS: &[Fault] = &[
    fault("kill -9, a server", Act::Kill, Victim::Follower, 3000).within(1000),
    fault("kill -9, the leader", Act::Kill, Victim::Leader, 3000).within(1000),
    fault(
        "kill -9, a server, started at once",
        Act::Kill,
        Victim::Follower,
        0,
    )
    .within(1000),
    fault(
        "kill -9, the leader, started at once",
        Act::Kill,
        Victim::Leader,
        0,
    )
    .within(1000),
    fault("kill -9, a client", Act::Kill, Victim::Client, 0).ends(Ends::Client),
    fault(
        "kill -9, all servers, started at once",
        Act::Kill,
        Victim::Servers,
        0,
    ),
    fault("kill -9, all servers", Act::Kill, Victim::Servers, 2000),
    fault("kill -9, all servers", Act::Kill, Victim::Servers, 7000).ends(Ends::All),
    fault("told to end, a server", Act::End, Victim::Follower, 3000).within(1000),
    fault("told to end, the leader", Act::End, Victim::Leader, 3000).within(1000),
    fault("stop, a server", Act::Stop, Victim::Follower, 200),
    fault("stop, a server", Act::Stop, Victim::Follower, 2000),
    fault("stop, a server", Act::Stop, Victim::Follower, 7000),
    fault("stop, the leader", Act::Stop, Victim::Leader, 200),
    fault("stop, the leader", Act::Stop, Victim::Leader, 2000),
    fault("stop, the leader", Act::Stop, Victim::Leader, 7000),
    fault("stop, a client", Act::Stop, Victim::Client, 2000),
    fault("stop, a client", Act::Stop, Victim::Client, 8000).ends(Ends::Client),
    fault("stop, all servers", Act::Stop, Victim::Servers, 2000),
    fault(
        "cut, leader and server",
        Act::Cut(Link::Follower(Ways::Both)),
        Victim::Leader,
        3000,
    ),
    fault(
        "cut, leader to server",
        Act::Cut(Link::Follower(Ways::From)),
        Victim::Leader,
        3000,
    ),
    fault(
        "cut, server to leader",
        Act::Cut(Link::Follower(Ways::To)),
        Victim::Leader,
        3000,
    ),
    fault(
        "cut, server and server",
        Act::Cut(Link::Follower(Ways::Both)),
        Victim::Follower,
        3000,
    ),
    fault(
        "cut, server to server",
        Act::Cut(Link::Follower(Ways::From)),
        Victim::Follower,
        3000,
    ),
    fault(
        "cut, a server and all others",
        Act::Cut(Link::Servers),
        Victim::Follower,
        3000,
    ),
    fault(
        "cut, the leader and all others",
        Act::Cut(Link::Servers),
        Victim::Leader,
        3000,
    ),
    fault(
        "cut, server and client",
        Act::Cut(Link::Client(Ways::Both)),
        Victim::Follower,
        2000,
    ),
    fault(
        "cut, server and client",
        Act::Cut(Link::Client(Ways::Both)),
        Victim::Follower,
        7000,
    ),
    fault(
        "cut, server to client",
        Act::Cut(Link::Client(Ways::From)),
        Victim::Follower,
        2000,
    ),
    fault(
        "cut, client to server",
        Act::Cut(Link::Client(Ways::To)),
        Victim::Follower,
        2000,
    ),
    fault(
        "cut, a server and all clients",
        Act::Cut(Link::Clients),
        Victim::Follower,
        3000,
    ),
    fault(
        "cut, the leader and all clients",
        Act::Cut(Link::Clients),
        Victim::Leader,
        3000,
    ),
    fault(
        "cut, a client and all servers",
        Act::Cut(Link::AllServers),
        Victim::Client,
        2000,
    ),
    fault(
        "cut, a client and all servers",
        Act::Cut(Link::AllServers),
        Victim::Client,
        8000,
    )
    .ends(Ends::Client),
];

/// The client that a fault happens to.
pub(crate) const CLIENT: usize = 0;

/// The record of an injected fault.
#[derive(Clone, Debug)]
pub(crate) struct Struck {
    /// When it began.
    pub(crate) from_us: u64,
    /// The locks that the victim mastered, or all locks if the victim is not a single server.
    pub(crate) locks: Vec<String>,
}

/// Injects a fault, waits for its duration, and undoes it.
pub(crate) async fn strike(stage: &mut Stage, fault: &Fault) -> Struck {
    let map = stage.map().await;
    let server = match fault.victim {
        Victim::Leader => stage.leader().await,
        Victim::Follower => stage.follower().await,
        Victim::Client | Victim::Servers => 0,
    };
    let locks = match server {
        0 => stage.locks().to_vec(),
        server => stage.locks_of(&map, server),
    };
    let lasts = Duration::from_millis(fault.ms);
    let cuts = cuts(stage, fault, server).await;
    let from_us = now_us();
    match (fault.act, fault.victim) {
        (Act::Kill, Victim::Client) => {
            stage.contenders[CLIENT].kill().await;
            sleep(lasts).await;
        }
        (Act::Stop, Victim::Client) => {
            stage.contenders[CLIENT].stop();
            sleep(lasts).await;
            stage.contenders[CLIENT].resume();
        }
        (Act::Kill, _) => {
            let victims = servers(stage, server);
            for &victim in &victims {
                stage.servers.kill(victim).await;
            }
            sleep(lasts).await;
            victims.into_iter().for_each(|it| stage.servers.restart(it));
        }
        (Act::End, _) => {
            let victims = servers(stage, server);
            for &victim in &victims {
                stage.servers.process(victim).terminate().await;
            }
            sleep(lasts).await;
            victims.into_iter().for_each(|it| stage.servers.restart(it));
        }
        (Act::Stop, _) => {
            let victims = servers(stage, server);
            victims.iter().for_each(|&it| stage.servers.stop(it));
            sleep(lasts).await;
            victims.iter().for_each(|&it| stage.servers.resume(it));
        }
        (Act::Cut(_), _) => cut(stage, &cuts, lasts).await,
    }
    Struck { from_us, locks }
}

/// Returns the victim servers: all of them if `server` is 0.
fn servers(stage: &Stage, server: usize) -> Vec<usize> {
    match server {
        0 => stage.servers.numbers().collect(),
        server => vec![server],
    }
}

/// Returns the links for `dlm fault` to cut, each as `A,B` and whether it is one-way.
async fn cuts(stage: &mut Stage, fault: &Fault, server: usize) -> Vec<(String, bool)> {
    let Act::Cut(link) = fault.act else {
        return Vec::new();
    };
    let client = stage.contenders[CLIENT].name().to_owned();
    let directed = |from: &str, to: &str, ways| match ways {
        Ways::Both => (format!("{from},{to}"), false),
        Ways::From => (format!("{from},{to}"), true),
        Ways::To => (format!("{to},{from}"), true),
    };
    let victim = server.to_string();
    let leader = stage.leader().await;
    let others = stage.servers.numbers().filter(|other| *other != server);
    match link {
        Link::Follower(ways) => {
            let other = others.filter(|other| *other != leader).last();
            let other = other.expect("another server").to_string();
            vec![directed(&victim, &other, ways)]
        }
        Link::Servers => others
            .map(|other| directed(&victim, &other.to_string(), Ways::Both))
            .collect(),
        Link::Client(ways) => vec![directed(&victim, &client, ways)],
        Link::Clients => vec![directed(&victim, "client", Ways::Both)],
        Link::AllServers => stage
            .servers
            .numbers()
            .map(|server| directed(&client, &server.to_string(), Ways::Both))
            .collect(),
    }
}

/// Cuts the links for `lasts`. Each server heals by its own timer, because it may be unreachable meanwhile.
async fn cut(stage: &Stage, cuts: &[(String, bool)], lasts: Duration) {
    let lasts_text = format!("{}ms", lasts.as_millis());
    for (link, one_way) in cuts {
        let mut arguments = vec!["partition", link, "--for", &lasts_text];
        if *one_way {
            arguments.push("--one-way");
        }
        stage.servers.fault(1, &arguments, true).await;
    }
    sleep(lasts).await;
}
