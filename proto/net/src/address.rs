//! Parses, resolves and connects to addresses, including link-local ones with a zone: `[fe80::1%eth0]:7170`.
//!
//! A zone names an interface of one host and means nothing on another host (RFC 4007, section 6). Servers and nodes
//! still send each other such addresses, so a process replaces the zone with one that its own user has configured.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::netdevice::{index_to_name, name_to_index};
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::resolver;

/// The addresses with a zone that the user gave. The list is global, because interfaces belong to the host.
static GIVEN: Mutex<Vec<(Ipv6Addr, String)>> = Mutex::new(Vec::new());

/// Enough for all servers of several clusters. The oldest address is forgotten first.
const GIVEN_MAX: usize = 256;

/// How long a connection attempt runs before the host's next address is tried in parallel (RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(250);

/// Parses an address to listen on.
///
/// # Errors
/// A one-line message that describes a valid address.
pub fn parse(text: &str) -> Result<SocketAddr, String> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let parts = split(text).filter(|_| text.starts_with('['));
    let Some((Some((ip, Some(zone))), port)) = parts.map(|(host, port)| (ipv6(host), port)) else {
        return Err(format!(
            "\"{text}\" is not an address; write IP:PORT, such as 127.0.0.1:7170 or [::1]:7170"
        ));
    };
    let index = interface(zone).map_err(|error| format!("\"{text}\": {error}"))?;
    Ok(SocketAddrV6::new(ip, port, 0, index).into())
}

/// Writes an address with the name of its interface, which, unlike the number, survives a reboot.
#[must_use]
pub fn text(address: SocketAddr) -> String {
    if let SocketAddr::V6(address) = address
        && address.scope_id() != 0
        && let Ok(socket) = UnixDatagram::unbound()
        && let Ok(name) = index_to_name(socket, address.scope_id())
    {
        return format!("[{}%{name}]:{}", address.ip(), address.port());
    }
    address.to_string()
}

/// Parses the text between the brackets: an IPv6 address with an optional zone.
#[must_use]
pub fn ipv6(host: &str) -> Option<(Ipv6Addr, Option<&str>)> {
    let Some((ip, zone)) = host.split_once('%') else {
        return Some((host.parse().ok()?, None));
    };
    let is_foreign = |each: char| each.is_whitespace() || "%/[]".contains(each);
    let is_name = !zone.is_empty() && !zone.contains(is_foreign);
    is_name.then_some((ip.parse().ok()?, Some(zone)))
}

/// Splits `HOST:PORT` and removes the brackets.
#[must_use]
pub fn split(endpoint: &str) -> Option<(&str, u16)> {
    let (host, port) = endpoint.rsplit_once(':')?;
    let inner = host.strip_prefix('[');
    let host = inner.map_or(Some(host), |inner| inner.strip_suffix(']'))?;
    Some((host, port.parse().ok()?))
}

/// Returns the host of `HOST:PORT` as a certificate names it: without brackets and zone.
#[must_use]
pub fn certified_host(endpoint: &str) -> &str {
    let host = split(endpoint).map_or(endpoint, |(host, _)| host);
    host.split_once('%').map_or(host, |(ip, _)| ip)
}

/// Records that the user of this process gave `endpoint`, which means that its zone, if any, is valid on this host.
pub fn note_zone(endpoint: &str) {
    let Some((ip, Some(zone))) = split(endpoint).and_then(|(host, _)| ipv6(host)) else {
        return;
    };
    let mut given = GIVEN.lock();
    let entry = (ip, zone.to_owned());
    if !given.contains(&entry) {
        given.insert(0, entry);
        given.truncate(GIVEN_MAX);
    }
}

/// Chooses the zone for an address that may come from another host: the closest match among the zones that the user
/// gave.
fn local_zone<'a>(
    given: &'a [(Ipv6Addr, String)],
    ip: Ipv6Addr,
    zone: Option<&'a str>,
) -> Option<&'a str> {
    let given = given.iter().map(|(ip, zone)| (*ip, zone.as_str()));
    let closest = given.max_by_key(|each| (each.0 == ip, Some(each.1) == zone));
    closest.map(|(_, zone)| zone).or(zone)
}

fn interface(zone: &str) -> io::Result<u32> {
    let named = name_to_index(UnixDatagram::unbound()?, zone);
    named.or_else(|_| zone.parse()).map_err(|_| {
        io::Error::other(format!(
            "this host has no interface {zone}; name one that `ip link` shows"
        ))
    })
}

/// Looks the host of `HOST:PORT` up in the background, so that a failover to it does not depend on the resolver.
pub fn prefetch(endpoint: &str) {
    if let Some((host, _)) = split(endpoint).filter(|(host, _)| ipv6(host).is_none()) {
        resolver::prefetch(host);
    }
}

async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let Some((ip, zone)) = ipv6(host) else {
        return resolver::resolve(host, port).await;
    };
    if !ip.is_unicast_link_local() {
        return Ok(vec![(ip, port).into()]);
    }
    let given = GIVEN.lock();
    let zone = local_zone(&given, ip, zone).ok_or_else(|| {
        io::Error::other(format!(
            "a link-local address needs an interface; write it as in [{ip}%eth0]:{port}"
        ))
    })?;
    Ok(vec![
        SocketAddrV6::new(ip, port, 0, interface(zone)?).into(),
    ])
}

/// The maximum TCP segment size of our connections. It fits IPv6's minimum MTU of 1280 bytes (RFC 9293, section 3.7.1).
/// Many firewalls drop a connection that announces IPv4's minimum of 536 bytes.
///
/// A link whose MTU is too small may drop large packets without reporting it. Heartbeats would still get through, while
/// larger messages would hang. Most of our messages are smaller than this limit anyway.
const SEGMENT_BYTES_MAX: u32 = 1220;

/// Connects to whichever address of `host` responds first. Both ends then send only small packets.
///
/// # Errors
/// The resolver's error, or the connection error for the last address.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_with(host, port, Some(SEGMENT_BYTES_MAX)).await
}

/// Works like [`connect`], with packets as large as the interfaces allow.
pub async fn connect_with_full_packets(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_with(host, port, None).await
}

async fn open(address: SocketAddr, segment_bytes_max: Option<u32>) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(bytes) = segment_bytes_max.filter(|_| !address.ip().is_loopback()) {
        // The TCP handshake announces this limit to the other end (tcp(7), TCP_MAXSEG).
        SockRef::from(&socket).set_tcp_mss(bytes)?;
    }
    socket.connect(address).await
}

async fn connect_with(
    host: &str,
    port: u16,
    segment_bytes_max: Option<u32>,
) -> io::Result<TcpStream> {
    let mut addresses = resolve(host, port).await?;
    // Try the other address family second, in case the first family has no route.
    let is_other = |each: &SocketAddr| each.is_ipv4() != addresses[0].is_ipv4();
    if let Some(other) = addresses.iter().position(is_other) {
        addresses.swap(1, other);
    }
    let mut addresses = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::other("the host has no address");
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(open(address, segment_bytes_max));
        }
        let Ok(ended) = timeout(HEAD_START, attempts.join_next()).await else {
            continue;
        };
        match ended.ok_or(failure)?? {
            Ok(socket) => return socket.set_nodelay(true).map(|()| socket),
            Err(error) => failure = error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_a_name_or_a_number() {
        let address = parse("[fe80::1%lo]:7170").unwrap();
        assert_eq!(parse("[fe80::1%1]:7170"), Ok(address));
        assert_eq!(text(address), "[fe80::1%lo]:7170");
        assert_eq!(certified_host("[fe80::1%lo]:7170"), "fe80::1");
        let unknown = parse("[fe80::1%nowhere]:1").unwrap_err();
        assert!(unknown.contains("no interface nowhere"), "{unknown}");
        for bad in ["[fe80::1%]:1", "fe80::1%lo:1", "[fe80::1%lo:1", "[a%lo]:1"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_zone_of_another_machine_is_replaced() {
        let ip = |last| Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, last);
        let given = [
            (ip(1), "a".into()),
            (ip(1), "b".into()),
            (ip(2), "c".into()),
        ];
        for (last, zone, local) in [
            (1, "a", "a"),
            (1, "b", "b"),
            (2, "a", "c"),
            (3, "b", "b"),
            (3, "x", "c"),
        ] {
            assert_eq!(local_zone(&given, ip(last), Some(zone)), Some(local));
        }
        assert_eq!(local_zone(&[], ip(1), Some("x")), Some("x"));
    }
}
