//! The RPCs with which `dlm cluster` manages a cluster's hosts: one line of JSON each way, over TLS. The *member list*
//! is the list of the cluster's hosts.
//!
//! Every host is its own certificate authority (`member_list.rs`). Each side presents its authority's certificate, and
//! the other side recognizes the certificate by its digest, as with ssh. So the certificate's names and dates do not
//! matter, and only root, who can read the authority's key, can act for a host.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use glockwork_net::tls::provider;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, DistinguishedName, Error};
use rustls::{PeerIncompatible, ServerConfig, SignatureScheme};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::keys::{Authority, digest};
use crate::member_list::{Admission, Digest, Host, MemberList};
use crate::store::Store;

/// The port of every host's service.
pub const PORT: u16 = 7178;

/// The maximum size of a message from a host in the member list, and from any other caller.
pub(crate) const MESSAGE_BYTES_MAX: u64 = 32 << 20;
pub(crate) const STRANGER_BYTES_MAX: u64 = 4 << 10;

/// How long a connection, a handshake or a message may take.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(10);
/// How long to wait for a connection that only shows whether a host is up. This leaves time for one lost packet, which
/// TCP retransmits after a second.
pub(crate) const CONNECT_WAIT_MAX: Duration = Duration::from_millis(1500);
/// How long the other host may take to start or stop its systemd units. An unmount writes back all changes first.
const UNITS_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    Join {
        secret: String,
        host: Box<Host>,
        /// Always false, and ignored. A host of version 0.1.4 cannot parse the request without it.
        #[serde(default)]
        can_serve: bool,
    },
    /// Sends the caller's member list, and asks for the called host's member list.
    Exchange(MemberList),
    /// Asks the host to unmount the volumes that `fs-node add` has set up, unless a program is using one of them.
    Unmount,
    /// Asks for the settings that should be equal on all servers. They may contain passwords, so they are not in the
    /// member list.
    Settings,
    /// Asks the host to start a lock server.
    Serve {
        number: u64,
        shared: Option<String>,
    },
    Move(Move),
    /// Sent to a host that does not know the caller. It presents an admission that the called host itself once issued,
    /// so that the called host can detect a rollback to an earlier snapshot.
    Remind(Admission),
    /// Announces that the caller is shutting down and has unmounted its volumes, and asks for a [`ShutdownState`].
    ShuttingDown,
}

/// What a host that is shutting down needs to know about another host (`shutdown.rs`).
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ShutdownState {
    pub(crate) is_shutting_down: bool,
    pub(crate) has_mounts: bool,
    /// Whether the host's lock server is running.
    pub(crate) is_serving: bool,
    /// Whether a host other than the caller has recently announced its shutdown.
    pub(crate) knows_of_another_shutdown: bool,
}

/// Tells a host to adopt the address at which this request has reached it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) address: String,
    /// Whether a computer with the host's key responds at the host's old address.
    pub(crate) is_at_old_address: bool,
    /// The caller's member list. Without it, the request is a dry run: the host only reports whether it would move.
    // Released versions use this key.
    #[serde(rename = "roster")]
    pub(crate) member_list: Option<MemberList>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    Done(MemberList),
    Settings(String),
    Shutdown(ShutdownState),
    Refused(String),
}

impl Reply {
    /// Returns the member list of the host `who`, or its refusal as an error.
    pub(crate) fn member_list(self, who: &str) -> Result<MemberList> {
        match self {
            Self::Done(member_list) => Ok(member_list),
            Self::Refused(why) => bail!("{who} says: {why}"),
            Self::Settings(_) | Self::Shutdown(_) => {
                bail!("{who} sent an unexpected reply; upgrade all hosts")
            }
        }
    }
}

/// Sends a request to a host, and merges the member list in its reply.
pub(crate) async fn ask(
    store: &Store,
    (id, host): (&Digest, &Host),
    request: &Request,
) -> Result<()> {
    let reply = call(&store.authority()?, (id, &host.address), request).await?;
    merge(store, id, reply.member_list(&host.name)?)
}

fn merge(store: &Store, from: &Digest, theirs: MemberList) -> Result<()> {
    store.change(|all| {
        // The other host may have been removed during the call.
        if all.member_list.hosts.contains_key(from) {
            all.merge(theirs);
        }
    })
}

/// Exchanges member lists with the `hosts`, and returns the names of those that did not respond.
pub(crate) async fn exchange(
    store: &Store,
    member_list: &MemberList,
    hosts: impl IntoIterator<Item = (&Digest, &Host)>,
) -> Result<Vec<String>> {
    let (own, request) = (
        Arc::new(store.authority()?),
        Arc::new(Request::Exchange(member_list.clone())),
    );
    let (mut calls, mut silent) = (JoinSet::new(), Vec::new());
    for (id, host) in hosts.into_iter().filter(|(id, _)| **id != own.id()) {
        let (own, request, id, host) = (
            Arc::clone(&own),
            Arc::clone(&request),
            id.clone(),
            host.clone(),
        );
        calls.spawn(async move {
            let reply = call(&own, (&id, &host.address), &request).await;
            if let Some(admission) = host
                .last_admitted
                .filter(|_| matches!(reply, Ok(Reply::Refused(_))))
            {
                let _ = call(&own, (&id, &host.address), &Request::Remind(admission)).await;
            }
            (id, host.name, reply)
        });
    }
    while let Some(called) = calls.join_next().await {
        match called? {
            (id, _, Ok(Reply::Done(theirs))) => merge(store, &id, theirs)?,
            (_, name, _) => silent.push(name),
        }
    }
    silent.sort();
    Ok(silent)
}

pub(crate) async fn exchange_with_all(store: &Store) -> Result<Vec<String>> {
    let member_list = store.membership()?.member_list;
    exchange(store, &member_list, &member_list.hosts).await
}

/// Calls the host at `address`. Sends the request only after that host has proved that it has the authority `id`.
pub(crate) async fn call(
    own: &Authority,
    (id, address): (&str, &str),
    request: &Request,
) -> Result<Reply> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier))
        .with_client_auth_cert(vec![own.certificate.clone()], own.private_key())?;
    let opening = async {
        let socket = glockwork_net::address::connect(address, PORT).await?;
        let name = ServerName::try_from("glockwork").expect("a valid DNS name");
        TlsConnector::from(Arc::new(config))
            .connect(name, socket)
            .await
    };
    let silent = || {
        format!(
            "{address} does not respond on port {PORT}; check glockwork-host.service there, and the firewall"
        )
    };
    let opened = timeout(STEP_MAX, opening).await.ok().with_context(silent)?;
    let mut stream = opened.map_err(|why| anyhow!("{} ({why})", silent()))?;
    if peer(stream.get_ref().1).as_deref() != Some(id) {
        bail!(
            "the host at {address} has an unexpected key: it is an impostor, or belongs to another cluster"
        );
    }
    let limit = match request {
        Request::Unmount | Request::Serve { .. } | Request::Move(_) => UNITS_MAX,
        _ => STEP_MAX,
    };
    let asking = async {
        send(&mut stream, request).await?;
        receive(&mut stream, MESSAGE_BYTES_MAX).await
    };
    let answered = timeout(limit, asking).await.ok().with_context(silent)?;
    answered.map_err(|why| anyhow!("{} ({why})", silent()))
}

pub(crate) fn acceptor(own: &Authority) -> Result<TlsAcceptor> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(Verifier))
        .with_single_cert(vec![own.certificate.clone()], own.private_key())?;
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config).into())
}

/// Returns the digest of the authority whose private key the peer has proved to possess.
pub(crate) fn peer(connection: &rustls::CommonState) -> Option<Digest> {
    Some(digest(connection.peer_certificates()?.first()?))
}

pub(crate) async fn send(
    to: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    to.write_all(line.as_bytes()).await?;
    Ok(to.flush().await?)
}

pub(crate) async fn receive<T: DeserializeOwned>(
    from: &mut (impl AsyncRead + Unpin),
    bytes_max: u64,
) -> Result<T> {
    let mut line = String::new();
    BufReader::new(from.take(bytes_max))
        .read_line(&mut line)
        .await?;
    Ok(serde_json::from_str(&line)?)
}

/// Checks only that the other side has the key of its certificate. The caller must then check [`peer`].
#[derive(Debug)]
struct Verifier;

/// Implements the methods that both kinds of verifier have.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = provider().signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ECDSA_NISTP256_SHA256]
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}
