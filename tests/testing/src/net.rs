//! Network helpers for tests: free addresses on the loopback network, and a minimal HTTP client.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process;
use std::sync::atomic::{AtomicU16, Ordering};

/// Finds free ports on a loopback address that no other test uses, so that they stay free.
#[must_use]
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    static CALLS: AtomicU16 = AtomicU16::new(0);
    // All of 127.0.0.0/8 is this machine. If two processes get the same address, their ports still differ.
    let [.., high, low] = process::id().to_be_bytes();
    let call = CALLS.fetch_add(1, Ordering::Relaxed);
    let host = Ipv4Addr::new(127, 1 + (call % 250) as u8, high, low.clamp(1, 254));
    let bind = |_| TcpListener::bind((host, 0)).expect("a free port");
    let listeners: Vec<TcpListener> = (0..count).map(bind).collect();
    let address = |listener: &TcpListener| listener.local_addr().expect("a port");
    listeners.iter().map(address).collect()
}

/// Returns one of [`free_addresses`] as text.
#[must_use]
pub fn free_address() -> String {
    free_addresses(1)[0].to_string()
}

/// Sends an HTTP GET, and returns the response with its head.
///
/// # Errors
/// If the connection fails.
pub fn get(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn addresses_are_local_and_free() {
        let mut all = BTreeSet::new();
        for _ in 0..3 {
            let addresses = free_addresses(3);
            for address in &addresses {
                assert!(address.ip().is_loopback());
                TcpListener::bind(address).unwrap();
            }
            all.extend(addresses);
        }
        assert_eq!(all.len(), 9);
    }
}
