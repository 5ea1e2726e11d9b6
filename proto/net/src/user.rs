//! Finds the local user at the other end of a TCP connection.
//!
//! Once no process has a socket open, the kernel reports it as root's, with inode 0. Any user could impersonate root by
//! sending a request and closing at once, so the user of such a socket counts as unknown.

use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use rustix::net::{ipproto, recv, send, socket_with};
use rustix::process::geteuid;

/// From `linux/netlink.h` and `linux/sock_diag.h`; see sock_diag(7).
const NLM_F_REQUEST: u16 = 1;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_LISTEN: u8 = 10;

/// A `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;

/// Where the fields of an `inet_diag_msg` are in a reply.
const STATE_AT: usize = 16 + 1;
const USER_AT: usize = 16 + 64;
const INODE_AT: usize = 16 + 68;

/// A caller on loopback who is neither root nor the user of this process. The user's id is `None` if the kernel does
/// not report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UntrustedUser(pub Option<u32>);

impl fmt::Display for UntrustedUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(user) => write!(f, "user {user}"),
            None => f.write_str("an unknown user"),
        }
    }
}

/// The kernel's information about one socket.
#[derive(Clone, Copy, Debug)]
struct Entry {
    state: u8,
    user: u32,
    inode: u32,
}

impl Entry {
    /// Returns the socket's user, unless the socket is closed or is a listener. If the kernel does not find the
    /// requested connection, it returns a listener at the same port, which says nothing about the caller.
    fn user(self) -> Option<u32> {
        (self.inode != 0 && self.state != TCP_LISTEN).then_some(self.user)
    }
}

/// Returns whether either end has a loopback address. A local caller can bind its end to any address of the host.
#[must_use]
pub fn is_on_loopback(local: SocketAddr, remote: SocketAddr) -> bool {
    [local, remote]
        .iter()
        .any(|end| end.ip().to_canonical().is_loopback())
}

/// Returns whether the user is root or the one that runs this process.
#[must_use]
pub fn is_trusted(user: u32) -> bool {
    user == 0 || user == geteuid().as_raw()
}

/// Finds the user who has connected from `remote` to `local`, if that socket is on this host and still open. This
/// function may block: if the kernel or a sandbox does not allow a direct query, it reads the list of all sockets.
#[must_use]
pub fn find(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let search_tables = || {
        let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
        tables.iter().find_map(|table| search(table, remote, local))
    };
    find_quickly(local, remote).or_else(search_tables)
}

/// Finds the user with a single netlink query, which takes microseconds.
pub(crate) fn find_quickly(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    query_socket(remote, local)?.user()
}

/// Returns whether the kernel supports netlink socket queries, by asking about our own listener. A kernel without the
/// module `tcp_diag` would try to load the module for each query.
pub(crate) fn can_find_quickly(listener: SocketAddr) -> bool {
    let mut nobody = listener;
    nobody.set_port(0);
    query_socket(listener, nobody).is_some()
}

/// Asks the kernel over netlink about the socket that is bound to `own` and connected to `peer`.
fn query_socket(own: SocketAddr, peer: SocketAddr) -> Option<Entry> {
    let (family, interface) = match own {
        SocketAddr::V6(own) if own.ip().to_ipv4_mapped().is_none() => {
            (AddressFamily::INET6, own.scope_id())
        }
        _ => (AddressFamily::INET, 0),
    };
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        // No sequence number or sender.
        &[0; 8],
        &[
            family.as_raw() as u8,
            ipproto::TCP.as_raw().get() as u8,
            0,
            0,
        ],
        // Any state.
        &[0xff; 4],
        &own.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &padded(own.ip()),
        &padded(peer.ip()),
        &interface.to_ne_bytes(),
        // No cookie.
        &[0xff; 8],
    ];
    let (kind, protocol) = (SocketType::DGRAM, Some(netlink::SOCK_DIAG));
    let kernel = socket_with(AddressFamily::NETLINK, kind, SocketFlags::CLOEXEC, protocol).ok()?;
    // The kernel's reply is ready when this call returns.
    send(&kernel, &request.concat(), SendFlags::DONTWAIT).ok()?;
    let mut reply = [0; INODE_AT + 4];
    let (bytes, _) = recv(&kernel, &mut reply[..], RecvFlags::DONTWAIT).ok()?;
    let number = |at: usize| Some(u32::from_ne_bytes(*reply[at..].first_chunk()?));
    let is_entry = bytes == reply.len() && reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    is_entry.then_some(Entry {
        state: reply[STATE_AT],
        user: number(USER_AT)?,
        inode: number(INODE_AT)?,
    })
}

fn padded(ip: IpAddr) -> [u8; 16] {
    match ip.to_canonical() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

fn search(table: &str, own: SocketAddr, peer: SocketAddr) -> Option<u32> {
    let wanted = [own, peer].map(|end| Some((end.ip().to_canonical(), end.port())));
    let lines = BufReader::new(File::open(table).ok()?).lines();
    lines.map_while(Result::ok).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, own, peer, state, _, _, _, user, _, inode, ..] = fields[..] else {
            return None;
        };
        let entry = Entry {
            state: u8::from_str_radix(state, 16).ok()?,
            user: user.parse().ok()?,
            inode: inode.parse().ok()?,
        };
        entry
            .user()
            .filter(|_| [own, peer].map(parse_address) == wanted)
    })
}

/// Parses `0100007F:1C02`: the address is printed as words in host byte order.
fn parse_address(end: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = end.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(four) => IpAddr::from(four),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn both_lookups_find_the_user_and_do_not_mistake_a_closed_socket_for_root() {
        let ends = [
            ("127.0.0.1:0", "127.0.0.1", "tcp"),
            ("[::1]:0", "::1", "tcp6"),
            ("[::ffff:127.0.0.1]:0", "127.0.0.1", "tcp"),
            ("127.0.0.1:0", "::ffff:127.0.0.1", "tcp6"),
        ];
        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        for (listen, dial, table) in &ends[..if has_ipv6 { ends.len() } else { 1 }] {
            let listener = TcpListener::bind(listen).unwrap();
            let at = listener.local_addr().unwrap();
            let caller = TcpStream::connect((*dial, at.port())).unwrap();
            let (accepted, remote) = listener.accept().unwrap();
            let local = accepted.local_addr().unwrap();
            let (table, us) = (format!("/proc/self/net/{table}"), geteuid().as_raw());
            assert!(is_on_loopback(local, remote));
            assert_eq!(search(&table, remote, local), Some(us), "{dial}");
            let quickly = can_find_quickly(at).then_some(us);
            assert_eq!(find_quickly(local, remote), quickly, "{dial}");
            drop(caller);
            assert_eq!(find(local, remote), None, "{dial}");
        }
    }
}
