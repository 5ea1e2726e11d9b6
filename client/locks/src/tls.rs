//! Optional TLS for connections to the lock servers, and for the ports on which clients accept commands. The client
//! verifies servers against the user's certificate authority, and presents its own certificate if it has one.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use glockwork_net::tls::{self, Credentials, TlsError};
use glockwork_net::{Incoming, Listener, Port};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Server;

use crate::error::{ConnectError, advice};

/// The interval at which a port from `listen` pings an idle caller, and the timeout for the caller's reply. A vanished
/// caller must not tie up a file descriptor.
const PROBE: Duration = Duration::from_secs(30);

/// The certificates for TLS connections to the servers.
#[derive(Clone)]
pub struct Tls(pub(crate) Credentials);

impl Tls {
    /// Trusts servers with a certificate issued by `ca`. `identity` is the client's certificate and key. All three are
    /// PEM. A server's certificate must contain the name or address of its endpoint.
    ///
    /// # Errors
    /// [`ConnectError::Tls`].
    pub fn new(ca: &str, identity: Option<(&str, &str)>) -> Result<Self, ConnectError> {
        Credentials::fixed(ca, identity).map(Self).map_err(unusable)
    }

    /// Like [`Tls::new`], from files. Each new connection uses their current contents. If these are incomplete or do
    /// not match, it logs a warning and uses the last good ones.
    ///
    /// # Errors
    /// [`ConnectError::Tls`].
    pub fn read(ca: &Path, identity: Option<(&Path, &Path)>) -> Result<Self, ConnectError> {
        Credentials::read(ca, identity).map(Self).map_err(unusable)
    }

    /// Returns the paths that were passed to [`Tls::read`], in order, up to the first that is not a regular file.
    /// Another program can read these too.
    #[doc(hidden)]
    #[must_use]
    pub fn paths(&self) -> &[PathBuf] {
        self.0.paths()
    }

    /// Returns when the client's certificate or its authority's expires, in seconds since 1970.
    #[must_use]
    pub fn expires_at(&self) -> Option<i64> {
        Some(self.0.current().expiry()?.at)
    }

    /// Returns a warning for the operator if [`Tls::expires_at`] is less than 30 days away.
    #[must_use]
    pub fn expiry_warning(&self) -> Option<String> {
        self.0.current().expiry_warning()
    }

    /// Handles SIGHUP, as a service should, with or without TLS. The future never ends: on that signal and every few
    /// seconds it reloads the files and logs the result.
    ///
    /// # Errors
    /// The system does not let the process listen for signals.
    pub fn renew_on_hangup(
        tls: Option<&Self>,
    ) -> io::Result<impl Future<Output = ()> + Send + use<>> {
        tls::renew_on_hangup(tls.map(|tls| tls.0.clone()))
    }
}

fn unusable(errors: Vec<TlsError>) -> ConnectError {
    let cause = errors[0].to_string();
    let advice = advice(&cause, "; give readable PEM files");
    let why = format!("TLS is not possible: {cause}{advice}");
    ConnectError::Tls { why }
}

/// Sets up the gRPC port on which a filesystem node or the container fencer accepts commands. With `tls`, callers must
/// present a certificate from a trusted authority.
pub fn listen(
    socket: TcpListener,
    tls: Option<&Tls>,
) -> Result<(Server, Incoming<TcpStream>), String> {
    if tls.is_some_and(|tls| tls.0.current().chain.is_empty()) {
        return Err("it has no certificate of its own".into());
    }
    let server = Server::builder()
        .http2_keepalive_interval(Some(PROBE))
        .http2_keepalive_timeout(Some(PROBE));
    let listener = Listener::new(socket, Port::Orders);
    let tls = tls.map(|tls| tls.0.clone());
    Ok((server, Incoming::new(listener, tls, |socket| socket)))
}

/// Hides the private key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_certificates_give_one_line_errors() {
        let missing = Path::new("/nowhere/ca.pem");
        let read = Tls::read(missing, None);
        for (bad, named) in [
            (Tls::new("", None), "authority"),
            (Tls::new("hello", None), "authority"),
            (Tls::new("", Some(("x", "y"))), "client"),
            (read, "/nowhere/ca.pem"),
        ] {
            let message = bad.unwrap_err().to_string();
            assert!(message.contains(named), "{message}");
            assert_eq!(message.lines().count(), 1, "{message}");
        }
    }
}
