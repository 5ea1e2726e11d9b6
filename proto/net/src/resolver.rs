//! Resolves host names, and caches their last known addresses.
//!
//! If the first name server does not respond, each lookup takes five seconds, which is as long as a lease. So a
//! connection waits for the resolver only if the process has never resolved that name before.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long the connection that starts a lookup waits for it, so that a host that has moved is found at once.
const FRESH_WAIT_MAX: Duration = Duration::from_millis(50);

/// Enough for all servers and nodes of a cluster. Beyond that, names are forgotten.
const HOSTS_MAX: usize = 4096;

static HOSTS: Mutex<BTreeMap<String, watch::Sender<Host>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Host {
    /// The last non-empty result of a lookup, with port 0. A failed lookup does not change it.
    addresses: Vec<SocketAddr>,
    failure: String,
    is_looking: bool,
}

/// Starts a lookup of `host` unless it has an address, so that a later connection need not wait.
pub(crate) fn prefetch(host: &str) {
    if host.parse::<IpAddr>().is_err() {
        look_up(host, |known| known.addresses.is_empty());
    }
}

/// Waits until `host` has an address.
pub(crate) async fn learn(host: &str) -> io::Result<()> {
    if host.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    let (known, _) = look_up(host, |known| known.addresses.is_empty());
    addresses(known, 0).await.map(drop)
}

/// Returns the newest addresses of `host` that are available without a long wait.
pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![(ip, port).into()]);
    }
    let (mut known, has_started) = look_up(host, |_| true);
    if has_started {
        let _ = timeout(FRESH_WAIT_MAX, known.wait_for(|known| !known.is_looking)).await;
    }
    addresses(known, port).await
}

async fn addresses(mut known: watch::Receiver<Host>, port: u16) -> io::Result<Vec<SocketAddr>> {
    let known = known.wait_for(|known| !known.addresses.is_empty() || !known.is_looking);
    let known = known.await.map_err(io::Error::other)?;
    if known.addresses.is_empty() {
        return Err(io::Error::other(known.failure.clone()));
    }
    let mut addresses = known.addresses.clone();
    addresses.iter_mut().for_each(|one| one.set_port(port));
    Ok(addresses)
}

/// Starts a lookup if it `is_needed` and none is under way, and returns whether it did. The lookup has its own thread,
/// so that it outlasts its caller's timeout and does not delay the runtime's shutdown.
fn look_up(host: &str, is_needed: fn(&Host) -> bool) -> (watch::Receiver<Host>, bool) {
    let mut hosts = HOSTS.lock();
    if hosts.len() >= HOSTS_MAX && !hosts.contains_key(host) {
        hosts.pop_last();
    }
    let known = hosts.entry(host.to_owned()).or_default().clone();
    drop(hosts);
    let starts = known.send_if_modified(|known| {
        let starts = !known.is_looking && is_needed(known);
        known.is_looking |= starts;
        starts
    });
    if starts {
        let (name, told) = (host.to_owned(), known.clone());
        let looking = move || finish(&told, (name, 0).to_socket_addrs().map(Vec::from_iter));
        if let Err(error) = thread::Builder::new()
            .name("resolver".into())
            .spawn(looking)
        {
            finish(&known, Err(error));
        }
    }
    (known.subscribe(), starts)
}

fn finish(known: &watch::Sender<Host>, found: io::Result<Vec<SocketAddr>>) {
    known.send_modify(|known| {
        known.is_looking = false;
        match found {
            Ok(found) if found.is_empty() => known.failure = "the host has no address".into(),
            Ok(found) => known.addresses = found,
            Err(error) => known.failure = error.to_string(),
        }
    });
}
