//! `dlm cluster serve`, which runs on every host. It admits invited hosts, renews the host's certificate, and exchanges
//! the *roster* (the list of hosts and their certificate authorities) with the other hosts.
//!
//! It is a separate process, because untrusted callers can reach it. No lock or lease depends on it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dlm_admin::machine::systemctl;
use glockwork_net::{Arrival, Listener, Port, systemd};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::calls::{self, MESSAGE_BYTES_MAX, PORT, Reply, Request, STEP_MAX, STRANGER_BYTES_MAX};
use super::keys::{self, Authority, digest, now};
use super::roster::{Digest, Host, Roster};
use super::store::{Store, any_address};
use super::{identity, units};
use crate::warning::say;

/// How often the service checks its files, and calls one other host.
const ROUND: Duration = Duration::from_secs(5);
const CONNECTIONS_MAX: u64 = 256;

/// Serves until the host is removed, and then undoes the host's set-up.
pub(super) async fn run(store: &Store) -> Result<()> {
    let (all, id) = (store.membership()?, store.authority()?.id());
    // The lock server starts after this, and would refuse an expired certificate.
    if !all.roster.removed.contains(&id) {
        publish(store)?;
        // After an upgrade, the other servers run, and this host's is about to restart.
        identity::learn(store).await?;
        publish(store)?;
        store.hide_server_settings().unwrap_or_else(warn);
        store.update_server_peers().unwrap_or_else(warn);
    }
    systemd::notify("READY=1");
    let at = format!("{}:{PORT}", any_address(&all.own));
    let socket = TcpListener::bind(&at).await;
    serve(
        store,
        socket.with_context(|| format!("cannot listen on {at}"))?,
    )
    .await?;
    say("this host was removed from its cluster, and deletes its keys and its server's data");
    units::take_down(store)
}

/// Returns once the host is removed.
pub(super) async fn serve(store: &Store, socket: TcpListener) -> Result<()> {
    let own = Arc::new(store.authority()?);
    let service = Arc::new(Service {
        acceptor: calls::acceptor(&own)?,
        own,
        store: store.clone(),
        changed: Notify::new(),
    });
    let mut listener = Listener::new(socket, Port::Http).at_most(CONNECTIONS_MAX);
    let answering = async {
        loop {
            // Errors are not logged: the remote caller sees them, and a flood of them would hide all other lines.
            tokio::spawn(Arc::clone(&service).answer(listener.accept().await));
        }
    };
    tokio::select! {
        ended = service.sync_roster() => ended,
        never = answering => never,
    }
}

/// Updates the certificates and settings that this host's programs read.
fn publish(store: &Store) -> Result<()> {
    if store.publish(now())? {
        say("renewed this host's certificate");
    }
    Ok(())
}

/// Reports a failure that must not end the renewal of certificates.
fn warn(why: impl std::fmt::Display) {
    say(format_args!("{why:#}"));
}

/// Exchanges rosters with the `hosts`, and returns the names of those that did not answer.
pub(super) async fn exchange(
    store: &Store,
    own: &Arc<Authority>,
    roster: &Roster,
    hosts: impl IntoIterator<Item = (&Digest, &Host)>,
) -> Result<Vec<String>> {
    let (mut calls, mut silent) = (JoinSet::new(), Vec::new());
    for (id, host) in hosts.into_iter().filter(|(id, _)| **id != own.id()) {
        let (own, id, host) = (Arc::clone(own), id.clone(), host.clone());
        let request = Request::Exchange(roster.clone());
        calls.spawn(async move {
            let reply = calls::call(&own, (&id, &host.address), &request).await;
            (id, host.name, reply)
        });
    }
    while let Some(called) = calls.join_next().await {
        match called? {
            (id, _, Ok(Reply::Done(theirs))) => store.change(|all| {
                // The other host may have been removed during the call.
                if all.roster.hosts.contains_key(&id) {
                    all.roster.merge(theirs);
                }
            })?,
            (_, name, _) => silent.push(name),
        }
    }
    Ok(silent)
}

struct Service {
    store: Store,
    own: Arc<Authority>,
    acceptor: TlsAcceptor,
    changed: Notify,
}

impl Service {
    /// Sends each change of the roster to all hosts. Also sends the roster to one host in each round, in case that host
    /// has missed a change.
    async fn sync_roster(&self) -> Result<()> {
        let mut last_sent = Roster::default();
        for round in 0.. {
            identity::learn(&self.store).await?;
            let roster = self.store.membership()?.roster;
            if roster.removed.contains(&self.own.id()) {
                break;
            }
            publish(&self.store)?;
            let has_changed = roster != last_sent;
            if has_changed {
                self.store.update_server_peers().unwrap_or_else(warn);
                self.stop_foreign_server(&roster);
            }
            let all = roster.hosts.iter().enumerate();
            let due = all.filter(|(index, _)| has_changed || *index == round % roster.hosts.len());
            let due = Vec::from_iter(due.map(|(_, host)| host));
            exchange(&self.store, &self.own, &roster, due).await?;
            last_sent = roster;
            if self.store.membership()?.roster == last_sent {
                let _ = timeout(ROUND, self.changed.notified()).await;
            }
        }
        Ok(())
    }

    /// Restarts this host's server if it serves another cluster, which programs of earlier versions would accept. The
    /// server then refuses its data.
    fn stop_foreign_server(&self, roster: &Roster) {
        let known = roster.cluster.as_ref();
        if known.is_some_and(|known| identity::has_foreign_data(&self.store, known)) {
            say(
                "this host's lock server has another cluster's data; see \"A disk fails\" in docs/recovery.md",
            );
            systemctl(&["try-restart", "--no-block", units::SERVER]).unwrap_or_else(warn);
        }
    }

    async fn answer(self: Arc<Self>, mut arrival: Arrival) -> Result<()> {
        let mut stream = timeout(STEP_MAX, self.acceptor.accept(&mut arrival.socket)).await??;
        let caller = calls::peer(stream.get_ref().1).context("it has no certificate")?;
        let before = self.store.membership()?.roster;
        let bytes_max = match before.hosts.contains_key(&caller) {
            true => MESSAGE_BYTES_MAX,
            false => STRANGER_BYTES_MAX,
        };
        let reply = if before.removed.contains(&caller) {
            // Unread bytes would reset the connection before the caller has read the answer.
            let _ = timeout(
                STEP_MAX,
                calls::receive::<Request>(&mut stream, MESSAGE_BYTES_MAX),
            )
            .await;
            let mut removal = Roster::default();
            removal.remove(&caller);
            Reply::Done(removal)
        } else {
            let request = timeout(STEP_MAX, calls::receive(&mut stream, bytes_max)).await??;
            let done = self.handle_request(caller, request).await;
            done.map_or_else(|why| Reply::Refused(format!("{why:#}")), Reply::Done)
        };
        let after = self.store.membership()?.roster;
        // Update the trusted authorities before the reply: an admitted host calls the lock server next. If that fails,
        // `sync_roster` fails too, and reports the error.
        if after != before && after.hosts.contains_key(&self.own.id()) {
            let _ = publish(&self.store);
        }
        let sent = timeout(STEP_MAX, calls::send(&mut stream, &reply)).await;
        if after != before {
            self.changed.notify_one();
        }
        sent?
    }

    async fn handle_request(&self, caller: Digest, request: Request) -> Result<Roster> {
        let is_host = self.store.membership()?.roster.hosts.contains_key(&caller);
        match request {
            Request::Join {
                secret,
                host,
                can_serve,
            } => {
                validate_host(&host, &caller)?;
                let admitted = format!("admitted {} at {}", host.name, host.address);
                let (secret, host) = (digest(secret.as_bytes()), (caller, host));
                let store = &self.store;
                store.change(|all| all.admit(&secret, host, can_serve, now()))??;
                say(admitted);
            }
            _ if !is_host => anyhow::bail!("the caller is not a host of this cluster"),
            Request::Exchange(theirs) => self.store.change(|all| all.roster.merge(theirs))?,
            Request::Unmount => spawn_blocking(units::remove_volumes).await??,
        }
        Ok(self.store.membership()?.roster)
    }
}

/// Validates the entry that a joining host sends, because it goes into every host's settings.
fn validate_host(host: &Host, caller: &Digest) -> Result<()> {
    let digests = CertificateDer::pem_slice_iter(host.authority.as_bytes());
    let digests: Result<Vec<_>, _> = digests.map(|one| one.map(|one| digest(&one))).collect();
    ensure!(
        digests.is_ok_and(|all| all == [caller.clone()])
            && dlm_locks::Tls::new(&host.authority, None).is_ok()
            && host.authority.ends_with('\n')
            && keys::host_name(&host.name).as_ref() == Ok(&host.name)
            && keys::address(&host.address).as_ref() == Ok(&host.address),
        "the request is malformed; use dlm cluster join"
    );
    Ok(())
}
