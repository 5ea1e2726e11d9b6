//! Passes the world's inputs to a server, a client or a hoarder.

use dlm_core::Tick;

use super::super::Process;
use super::super::log::LogDisk;
use super::super::process::{Birth, InputOf, OutputOf};
use super::{Client, Hoarder, Message, Order, Role, Server, Setup};
use crate::checkers::Fact;

/// A process of this cluster.
#[derive(Debug)]
pub enum Part {
    Server(Box<Server>),
    Client(Box<Client>),
    /// A client with very many locks.
    Hoarder(Box<Hoarder>),
}

impl Process for Part {
    type Message = Message;
    type Order = Order;
    type Disk = LogDisk;
    type Setup = Setup;

    fn start(
        now: Tick,
        birth: Birth,
        setup: &Setup,
        disk: &mut LogDisk,
        out: &mut Vec<OutputOf<Self>>,
    ) -> Self {
        match setup.role {
            Role::Server(identity) => {
                let server = Server::start(now, birth, identity, setup, disk, out);
                Self::Server(Box::new(server))
            }
            Role::Hoarder(ending) => {
                Self::Hoarder(Box::new(Hoarder::start(now, birth, ending, setup, out)))
            }
            Role::Client => Self::Client(Box::new(Client::start(now, birth, setup, out))),
        }
    }

    fn step(&mut self, now: Tick, input: InputOf<Self>, out: &mut Vec<OutputOf<Self>>) {
        match self {
            Self::Server(server) => server.step(now, input, out),
            Self::Client(client) => client.step(now, input, out),
            Self::Hoarder(hoarder) => hoarder.step(now, input, out),
        }
    }

    fn step_us(&self) -> u64 {
        match self {
            Self::Server(server) => server.step_us(),
            Self::Client(_) | Self::Hoarder(_) => 0,
        }
    }

    fn died(&self) -> Option<Fact> {
        Some(match self {
            Self::Server(server) => Fact::Deposed {
                server: server.id(),
            },
            Self::Hoarder(_) => return None,
            Self::Client(client) => Fact::Died {
                client: client.id(),
            },
        })
    }

    fn expires(&self) -> Option<(Tick, Fact)> {
        match self {
            Self::Server(_) | Self::Hoarder(_) => None,
            Self::Client(client) => {
                let client_id = client.id();
                Some((client.lease_ends()?, Fact::Lost { client: client_id }))
            }
        }
    }
}
