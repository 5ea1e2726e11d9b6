//! Starts ZooKeeper, so that the benchmark can measure its lock recipes. A client creates an ephemeral sequential node.
//! It holds the lock if no number is lower, and otherwise watches its predecessor. Readers wait only for writers.
//!
//! Every create and delete reaches the disks of a majority before the reply. So a lock survives any server, and ends
//! with its holder's session. Waiters are served in order. Settings are the defaults, except that sessions outlast the
//! benchmark, so clients need not renew them. Clients connect to the leader, which saves a hop.

mod client;
mod jute;

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use glockwork_bench::host::free_addresses;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;

pub(super) use self::client::Client;
use self::client::SESSION_MS;
use crate::daemons::Daemons;
use crate::in_order::InOrder;

const PROGRAM: &str = "/usr/share/java/zookeeper.jar";
const MAIN: &str = "org.apache.zookeeper.server.quorum.QuorumPeerMain";
/// The interval of [`keep_leader_awake`], and so the longest that a request can be stuck.
const WAKE_EVERY: Duration = Duration::from_millis(200);

/// Makes the JVM collect garbage and print a histogram of its objects on SIGQUIT.
const HISTOGRAM_FLAG: &str = "-XX:+PrintClassHistogram";

/// How long the histogram may take.
const HISTOGRAM_WAIT_MAX: Duration = Duration::from_secs(30);

/// Finds the server's jar, if Java is installed too.
pub(super) fn program() -> Option<PathBuf> {
    let program = PathBuf::from(PROGRAM);
    (program.is_file() && which::which("java").is_ok()).then_some(program)
}

/// Starts the servers and connects the clients to the leader. Returns the leader's status text, its index, and the
/// clients.
pub(super) async fn start(
    daemons: &mut Daemons,
    program: &Path,
    servers: usize,
    clients: usize,
) -> io::Result<(String, usize, Vec<Client>)> {
    let addresses = free_addresses(3 * servers)?;
    let (for_clients, for_peers) = addresses.split_at(servers);
    let mut members = String::new();
    if servers > 1 {
        for (number, ports) in (1..).zip(for_peers.chunks(2)) {
            let (follow, elect) = (ports[0].port(), ports[1].port());
            members += &format!("server.{number}=127.0.0.1:{follow}:{elect}\n");
        }
    }
    for (number, address) in (1..).zip(for_clients) {
        let data = daemons.files().join(format!("data{number}"));
        fs::create_dir(&data)?;
        fs::write(data.join("myid"), format!("{number}"))?;
        let settings = daemons.files().join(format!("settings{number}"));
        let (data, port) = (data.display(), address.port());
        let text = format!(
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\nclientPort={port}\n\
             clientPortAddress=127.0.0.1\nmaxClientCnxns=0\nmaxSessionTimeout={SESSION_MS}\n\
             admin.enableServer=false\n{members}"
        );
        fs::write(&settings, text)?;
        let mut server = Command::new("java");
        // Performance data would leave a file outside the temporary directory.
        let java = server.args(["-XX:-UsePerfData", HISTOGRAM_FLAG]);
        let java = java.arg("-cp").arg(program);
        java.arg(MAIN).arg(settings);
        daemons.start(&mut server)?;
    }
    let (leader, said) = daemons.ready(async || leader(for_clients).await).await?;
    let servers: Arc<[SocketAddr]> = for_clients.into();
    let mut all = Vec::with_capacity(clients);
    for _ in 0..clients {
        all.push(Client::open(servers.clone(), leader).await?);
    }
    if servers.len() > 1 {
        keep_leader_awake(Client::open(servers, leader).await?);
    }
    Ok((said, leader, all))
}

/// Sends periodic requests from an extra client while the leader lives. Before 3.8.1 the leader can stall a single busy
/// client's request until another client sends one (ZOOKEEPER-4537).
fn keep_leader_awake(mut client: Client) {
    tokio::spawn(async move {
        while client.create_locks(0..1).await.is_ok() {
            sleep(WAKE_EVERY).await;
        }
    });
}

/// Returns the index and status text of the leader or the standalone server.
async fn leader(addresses: &[SocketAddr]) -> io::Result<(usize, String)> {
    for (number, address) in addresses.iter().enumerate() {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(b"srvr").await?;
        let mut said = String::new();
        socket.read_to_string(&mut said).await?;
        if said.contains("Mode: leader") || said.contains("Mode: standalone") {
            return Ok((number, said));
        }
    }
    Err(io::Error::other("its servers do not agree on a leader"))
}

/// Requests a histogram, and reads the bytes of all live objects from the log. Resident memory would mislead, because
/// most of it is garbage.
pub(super) async fn live_heap(process: u32, log: &Path) -> io::Result<u64> {
    let before = fs::read(log)?.len();
    let id = i32::try_from(process).ok().and_then(Pid::from_raw);
    kill_process(id.ok_or(io::ErrorKind::NotFound)?, Signal::QUIT)?;
    let until = Instant::now() + HISTOGRAM_WAIT_MAX;
    while Instant::now() < until {
        let said = fs::read(log)?;
        if let Some(bytes) = total(&String::from_utf8_lossy(&said[before..])) {
            return Ok(bytes);
        }
        sleep(Duration::from_millis(20)).await;
    }
    Err(io::Error::other("ZooKeeper does not report its heap size"))
}

/// Parses the bytes from the histogram's last line: `Total`, objects, bytes.
fn total(said: &str) -> Option<u64> {
    let (whole, _) = said.rsplit_once('\n')?;
    let line = whole.lines().find(|line| line.starts_with("Total"))?;
    line.split_whitespace().nth(2)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_is_read_once_its_line_is_whole() {
        let table = " num     #instances         #bytes  class name (module)\n   1:         23822        2261232  [B\n";
        assert_eq!(total(table), None);
        assert_eq!(
            total(&format!("{table}Total        181352       105")),
            None
        );
        let whole = format!("{table}Total        181352       10584152\n\n");
        assert_eq!(total(&whole), Some(10_584_152));
    }
}
