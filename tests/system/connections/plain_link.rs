//! Tests the *plain link* byte by byte against PROTOCOL.md, with TLS and without. It is the lighter alternative to a
//! gRPC stream between a client and a lock server: records with a one-byte kind and a four-byte length.

use dlm_locks::Servers;
use dlm_locks::internal::transport;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

use super::site::{SERVER, Site, authority};

const PING: [u8; 5] = [2, 0, 0, 0, 0];
const PONG: [u8; 5] = [3, 0, 0, 0, 0];

/// Sends a ping and then `record`, and returns the status with which the server ends the link.
async fn ends(mut link: impl AsyncRead + AsyncWrite + Unpin, record: &[u8]) -> (Code, String) {
    link.write_all(&[&PING, record].concat()).await.unwrap();
    let mut answer = Vec::new();
    link.read_to_end(&mut answer).await.unwrap();
    let end = answer.strip_prefix(&PONG).expect("a pong");
    let [1, 0, 0, 0, length, code, message @ ..] = end else {
        panic!("{end:?}");
    };
    assert_eq!(usize::from(*length), 1 + message.len());
    (
        Code::from_i32((*code).into()),
        String::from_utf8_lossy(message).into(),
    )
}

#[tokio::test]
async fn a_server_answers_the_preface_and_names_the_error_in_a_bad_record() {
    let site = Site::new();
    let (at, _server) = site.server(SERVER).await;
    for (record, code, words) in [
        (&[0, 0, 0, 0, 0][..], Code::InvalidArgument, "hello"),
        (&[0, 0, 0, 0, 1, 0xff], Code::InvalidArgument, "frame"),
        (&[7, 0, 0, 0, 0], Code::InvalidArgument, "kind 7"),
        (&[0, 0, 0x40, 0, 1], Code::ResourceExhausted, "frame"),
    ] {
        let mut link = TcpStream::connect(&at).await.unwrap();
        let mut preface = *b"PRI * GLOCKWORK-LINK/1\r\n";
        link.write_all(&preface).await.unwrap();
        link.read_exact(&mut preface).await.unwrap();
        assert_eq!(&preface, b"PRI * GLOCKWORK-LINK/1\r\n");
        let ended = ends(link, record).await;
        assert!(
            ended.0 == code && ended.1.contains(words),
            "{record:?}: {ended:?}"
        );
    }
}

#[tokio::test]
async fn with_tls_the_link_is_offered_and_needs_the_right_to_join() {
    let site = Site::new();
    site.write(
        "rules.toml",
        "servers = [\"server\"]\n[[access]]\nname = \"locker\"\nlockspaces = [\"*\"]\n",
    );
    site.issue(&authority(), &["server", "locker", "stranger"]);
    let (at, _server) = site.tls_server().await;
    let servers = Servers::parse(&at).unwrap();
    for name in ["locker", "stranger"] {
        let tls = site.read_tls(name);
        let dialer = transport(&servers.endpoints()[0], Some(&tls)).unwrap();
        let mut link = dialer.link().await.unwrap().expect("a plain link");
        if name == "locker" {
            assert_eq!(ends(link, &[0; 5]).await.0, Code::InvalidArgument);
        } else {
            let mut header = [0; 6];
            link.read_exact(&mut header).await.unwrap();
            assert_eq!((header[0], header[5]), (1, Code::PermissionDenied as u8));
        }
    }
}

#[tokio::test]
async fn only_a_server_of_the_same_cluster_may_use_the_server_link() {
    let site = Site::new();
    site.write(
        "rules.toml",
        "servers = [\"server\"]\n[[access]]\nname = \"admin\"\nadmin = true\n",
    );
    site.issue(&authority(), &["server", "admin"]);
    let (at, _server) = site.tls_server().await;
    let servers = Servers::parse(&at).unwrap();
    for name in ["server", "admin"] {
        let tls = site.read_tls(name);
        let dialer = transport(&servers.endpoints()[0], Some(&tls)).unwrap();
        let mut link = dialer.server_link().await.unwrap().expect("a server link");
        if name == "server" {
            // An empty frame names no cluster.
            assert_eq!(ends(link, &[0; 5]).await.0, Code::FailedPrecondition);
        } else {
            let mut header = [0; 6];
            link.read_exact(&mut header).await.unwrap();
            assert_eq!((header[0], header[5]), (1, Code::PermissionDenied as u8));
        }
    }
}
