//! The benchmark's baseline: echo servers over gRPC and plain TCP. They exchange as many bytes as a lock request, and
//! so show the minimum cost of a request.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

use crate::clients;
use crate::scenario::Scenario;
use crate::tally::Tally;
use crate::{grpc, tcp};

/// The arguments with which the benchmark starts its own program as the echo server.
pub const ECHO_ARGUMENTS: [&str; 2] = ["bench", "--echo"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    Grpc,
}

impl Transport {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Tcp => "TCP echo",
            Self::Grpc => "gRPC echo",
        }
    }
}

/// Prints the gRPC and the TCP address, then serves both echoes until standard input closes.
///
/// A program that calls [`measure`](crate::measure) must call this when it is started with [`ECHO_ARGUMENTS`].
///
/// # Errors
/// A socket or standard input fails.
pub async fn serve() -> io::Result<()> {
    let grpc = TcpListener::bind(("127.0.0.1", 0)).await?;
    let tcp = TcpListener::bind(("127.0.0.1", 0)).await?;
    println!("{} {}", grpc.local_addr()?, tcp.local_addr()?);
    let input = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
    tokio::select! {
        served = grpc::serve(grpc) => served,
        served = tcp::serve(tcp) => served,
        ended = input => ended.map_err(io::Error::other)?.map(drop),
    }
}

/// The echo server's process and its clients.
pub(crate) struct Echo {
    process: Child,
    grpc: Vec<grpc::EchoClient>,
    tcp: Vec<tcp::EchoClient>,
}

impl Echo {
    /// Starts the server and connects `clients` clients per transport.
    pub(crate) async fn start(clients: usize) -> io::Result<Self> {
        let mut process = Command::new(std::env::current_exe()?)
            .args(ECHO_ARGUMENTS)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Only the benchmark should get Ctrl-C. It then kills the server.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let said = process.stdout.take().expect("stdout is piped");
        let said = BufReader::new(said).lines().next_line().await?;
        let said = said.ok_or(io::ErrorKind::UnexpectedEof)?;
        let (grpc, tcp) = said.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
        let mut echo = Self {
            process,
            grpc: Vec::with_capacity(clients),
            tcp: Vec::with_capacity(clients),
        };
        for _ in 0..clients {
            echo.grpc.push(grpc::EchoClient::open(grpc).await?);
            echo.tcp.push(tcp::EchoClient::open(tcp).await?);
        }
        Ok(echo)
    }

    /// Runs the scenario with two round trips per lock and unlock pair.
    pub(crate) async fn run(
        &mut self,
        transport: Transport,
        scenario: Scenario,
        duration: Duration,
    ) -> io::Result<Tally> {
        match transport {
            Transport::Grpc => clients::run(&mut self.grpc, scenario, duration).await,
            Transport::Tcp => clients::run(&mut self.tcp, scenario, duration).await,
        }
    }

    /// Returns the server's process ID.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.process.id().into_iter().collect()
    }
}
