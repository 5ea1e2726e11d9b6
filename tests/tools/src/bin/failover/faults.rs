//! The faults whose cost the `failover` program measures, each with its victim, duration and expected result, and the
//! code that injects them. A `Stage` is the servers, with client processes (*contenders*) that compete for locks.

use std::time::Duration;

use tests::process::{Stage, now_us};
use tokio::time::sleep;

use Act::{End, Kill, Stop};
use Directions::{Both, From, To};
use Link::{AllServers, Clients, OneClient, OneFollower, OtherServers};
use Victim::{Client, Follower, Leader, Servers};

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
    /// SIGKILL. A server is restarted when the fault ends.
    Kill,
    /// SIGTERM. A server is restarted when the fault ends.
    End,
    /// SIGSTOP, and SIGCONT when the fault ends.
    Stop,
    /// Links are cut, and healed when the fault ends.
    Cut(Link),
}

/// Which links are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// Between the victim and one follower.
    OneFollower(Directions),
    /// Between the victim and all other servers.
    OtherServers,
    /// Between the victim, a server, and one client.
    OneClient(Directions),
    /// Between the victim, a server, and all clients.
    Clients,
    /// Between the victim, a client, and all servers.
    AllServers,
}

/// The directions in which a link is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Directions {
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
    /// The longest acceptable time without a grant of a lock that the victim mastered, if there is a limit.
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

const fn cut(name: &'static str, link: Link, victim: Victim, ms: u64) -> Fault {
    fault(name, Act::Cut(link), victim, ms)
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
    fault("kill -9, a server", Kill, Follower, 3000).within(1000),
    fault("kill -9, the leader", Kill, Leader, 3000).within(1000),
    fault("kill -9, a server, started at once", Kill, Follower, 0).within(1000),
    fault("kill -9, the leader, started at once", Kill, Leader, 0).within(1000),
    fault("kill -9, a client", Kill, Client, 0).ends(Ends::Client),
    fault("kill -9, all servers, started at once", Kill, Servers, 0),
    fault("kill -9, all servers", Kill, Servers, 2000),
    fault("kill -9, all servers", Kill, Servers, 7000).ends(Ends::All),
    fault("told to end, a server", End, Follower, 3000).within(1000),
    fault("told to end, the leader", End, Leader, 3000).within(1000),
    fault("stop, a server", Stop, Follower, 200),
    fault("stop, a server", Stop, Follower, 2000),
    fault("stop, a server", Stop, Follower, 7000),
    fault("stop, the leader", Stop, Leader, 200),
    fault("stop, the leader", Stop, Leader, 2000),
    fault("stop, the leader", Stop, Leader, 7000),
    fault("stop, a client", Stop, Client, 2000),
    fault("stop, a client", Stop, Client, 8000).ends(Ends::Client),
    fault("stop, all servers", Stop, Servers, 2000),
    cut("cut, leader and server", OneFollower(Both), Leader, 3000),
    cut("cut, leader to server", OneFollower(From), Leader, 3000),
    cut("cut, server to leader", OneFollower(To), Leader, 3000),
    cut("cut, server and server", OneFollower(Both), Follower, 3000),
    cut("cut, server to server", OneFollower(From), Follower, 3000),
    cut("cut, a server and all others", OtherServers, Follower, 3000),
    cut("cut, the leader and all others", OtherServers, Leader, 3000),
    cut("cut, server and client", OneClient(Both), Follower, 2000),
    cut("cut, server and client", OneClient(Both), Follower, 7000),
    cut("cut, server to client", OneClient(From), Follower, 2000),
    cut("cut, client to server", OneClient(To), Follower, 2000),
    cut("cut, a server and all clients", Clients, Follower, 3000),
    cut("cut, the leader and all clients", Clients, Leader, 3000),
    cut("cut, a client and all servers", AllServers, Client, 2000),
    cut("cut, a client and all servers", AllServers, Client, 8000).ends(Ends::Client),
];

/// The client that is the victim of client faults.
pub(crate) const CLIENT: usize = 0;

/// The record of an injected fault.
#[derive(Clone, Debug)]
pub(crate) struct Injected {
    /// When it began.
    pub(crate) from_us: u64,
    /// The locks that the victim mastered, or all locks if the victim is not a single server.
    pub(crate) locks: Vec<String>,
}

/// Injects a fault, waits for its duration, and undoes it.
pub(crate) async fn inject(stage: &mut Stage, fault: &Fault) -> Injected {
    let map = stage.map().await;
    let server = match fault.victim {
        Leader => stage.leader().await,
        Follower => stage.follower().await,
        Client | Servers => 0,
    };
    let locks = match server {
        0 => stage.locks().to_vec(),
        server => stage.locks_of(&map, server),
    };
    let lasts = Duration::from_millis(fault.ms);
    let cuts = cuts(stage, fault, server).await;
    let from_us = now_us();
    match (fault.act, fault.victim) {
        (Kill, Client) => {
            stage.contenders[CLIENT].kill().await;
            sleep(lasts).await;
        }
        (Stop, Client) => {
            stage.contenders[CLIENT].stop();
            sleep(lasts).await;
            stage.contenders[CLIENT].resume();
        }
        (Kill | End, _) => {
            let victims = servers(stage, server);
            for &victim in &victims {
                if fault.act == Kill {
                    stage.servers.kill(victim).await;
                } else {
                    stage.servers.process(victim).terminate().await;
                }
            }
            sleep(lasts).await;
            victims.into_iter().for_each(|it| stage.servers.restart(it));
        }
        (Stop, _) => {
            let victims = servers(stage, server);
            victims.iter().for_each(|&it| stage.servers.stop(it));
            sleep(lasts).await;
            victims.iter().for_each(|&it| stage.servers.resume(it));
        }
        (Act::Cut(_), _) => cut_links(stage, &cuts, lasts).await,
    }
    Injected { from_us, locks }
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
    let directed = |from: &str, to: &str, directions| match directions {
        Both => (format!("{from},{to}"), false),
        From => (format!("{from},{to}"), true),
        To => (format!("{to},{from}"), true),
    };
    let victim = server.to_string();
    let leader = stage.leader().await;
    let others = stage.servers.numbers().filter(|other| *other != server);
    match link {
        OneFollower(directions) => {
            let other = others.filter(|other| *other != leader).last();
            let other = other.expect("another server").to_string();
            vec![directed(&victim, &other, directions)]
        }
        OtherServers => others
            .map(|other| directed(&victim, &other.to_string(), Both))
            .collect(),
        OneClient(directions) => vec![directed(&victim, &client, directions)],
        Clients => vec![directed(&victim, "client", Both)],
        AllServers => stage
            .servers
            .numbers()
            .map(|server| directed(&client, &server.to_string(), Both))
            .collect(),
    }
}

/// Cuts the links for `lasts`. Each server heals by its own timer, because it may be unreachable meanwhile.
async fn cut_links(stage: &Stage, cuts: &[(String, bool)], lasts: Duration) {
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
