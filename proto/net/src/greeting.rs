//! The first bytes of a connection: which protocol they belong to, and the opening of HTTP/2 (RFC 9113, section 3.4).
//! A lock server's gRPC port also accepts the *plain link*, which carries a session's messages without HTTP/2.

/// The first bytes that every HTTP/2 client sends.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The first bytes that both ends of a plain link send. They start like HTTP/2's preface, so that an older server
/// closes the connection without a warning in its log.
pub(crate) const LINK_PREFACE: &[u8] = b"PRI * GLOCKWORK-LINK/1\r\n";

/// Replaces [`LINK_PREFACE`] on a *server link*, a plain link between two lock servers.
pub(crate) const SERVER_LINK_PREFACE: &[u8; LINK_PREFACE.len()] = b"PRI * GLOCKWORK-PEER/1\r\n";

/// The plain link's name in TLS (ALPN).
pub(crate) const LINK_ALPN: &[u8] = b"glockwork-link/1";

/// A frame's header: three bytes of length, the type, the flags, and four bytes of stream.
pub(crate) const HEADER_BYTES: usize = 9;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const GOAWAY: u8 = 7;
/// The flag of a SETTINGS frame that acknowledges the peer's settings.
pub(crate) const ACK: u8 = 1;

/// The start of a full server's GOAWAY payload: no stream was handled, and the code is `ENHANCE_YOUR_CALM`.
pub(crate) const OVERLOADED: [u8; 8] = [0, 0, 0, 0, 0, 0, 0, 11];

/// The HTTP/2 setting with which a lock server asks another server for one of the file descriptors reserved for
/// servers, and for its messages to be read before those of clients. It grants no other permissions. A peer ignores
/// settings that it does not know (section 6.5.2).
const FROM_SERVER: [u8; 6] = [0xf7, 0x17, 0, 0, 0, 1];

/// A TLS record with the fatal alert `unexpected_message` (RFC 8446, section 6).
pub(crate) const TLS_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 10];

/// Builds a frame on stream 0.
pub(crate) fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, 0, 0, 0, 0, 0], payload].concat()
}

/// Builds the first bytes that a caller sends: the preface and a SETTINGS frame.
pub(crate) fn opening(from_server: bool) -> Vec<u8> {
    let settings = if from_server { &FROM_SERVER[..] } else { &[] };
    [PREFACE, &frame(SETTINGS, settings)].concat()
}

/// Builds the reply of a server that is full.
pub(crate) fn overloaded(why: &str) -> Vec<u8> {
    let payload = [&OVERLOADED, why.as_bytes()].concat();
    [frame(SETTINGS, &[]), frame(GOAWAY, &payload)].concat()
}

/// Builds an HTTP/1 rejection.
pub(crate) fn bad_request(why: &str) -> Vec<u8> {
    format!("HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n{why}\n").into()
}

/// Builds the reply of an HTTP port that is full.
pub(crate) fn unavailable(why: &str) -> Vec<u8> {
    format!("HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\r\n{why}\n").into()
}

/// The protocol that the peer uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http2,
    Http1,
    Tls,
    Ssh,
    Unknown,
}

impl Protocol {
    /// The number of bytes needed to tell the protocols apart.
    pub(crate) const BYTES: usize = 4;

    /// Recognizes the first bytes of a client or a server.
    pub(crate) fn of(first: &[u8]) -> Self {
        match first.get(..Self::BYTES).unwrap_or(first) {
            b"PRI " | [0, _, _, SETTINGS] => Self::Http2,
            [21 | 22, 3, ..] => Self::Tls,
            b"SSH-" => Self::Ssh,
            // Some web servers respond to a request that they cannot parse with an HTML page that has no HTTP header.
            b"HTTP" | b"<!DO" | b"<htm" | b"GET " | b"HEAD" | b"POST" | b"PUT " => Self::Http1,
            _ => Self::Unknown,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Http2 => "gRPC in plain text",
            Self::Http1 => "plain HTTP",
            Self::Tls => "TLS",
            Self::Ssh => "ssh",
            Self::Unknown => "an unknown protocol",
        }
    }
}
