//! `dlm cluster serve`, the service that runs on every host as `glockwork-host.service`. It admits invited hosts,
//! renews the host's certificate, and exchanges the member list with the other hosts.
//!
//! A host that is joining is not trusted yet, so the service has to accept connections from untrusted callers. For that
//! reason, it is a separate process from the lock server. No lock or lease depends on it.

use std::fs;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use glockwork_common::systemd;
use glockwork_net::{Arrival, Listener, Port};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::io::{AsyncReadExt, copy, sink};
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::calls::{
    self, MESSAGE_BYTES_MAX, Move, PORT, Reply, Request, STEP_MAX, STRANGER_BYTES_MAX,
};
use crate::keys::{self, Authority, digest, now};
use crate::member_list::{Admission, Digest, Host, MemberList};
use crate::shutdown::Announcements;
use crate::standing::Standing;
use crate::store::Store;
use crate::{identity, server_file, servers, units, volumes};

/// How often the service checks its files, and calls one other host.
const ROUND: Duration = Duration::from_secs(5);
const CONNECTIONS_MAX: u64 = 256;
const FORMER_ADDRESSES_KEPT: usize = 16;

/// Serves until the host is removed, and then undoes the host's set-up.
pub async fn run(store: &Store) -> Result<()> {
    // The host's next address may be of either family.
    let any = if is_dual_stack() {
        "[::]"
    } else {
        store.membership()?.own.any_address()
    };
    run_on(store, &format!("{any}:{PORT}"), || {
        systemd::notify("READY=1")
    })
    .await
}

/// Works like [`run`] on the address `at`. Calls `ready` once the host's other units may start.
pub async fn run_on(store: &Store, at: &str, ready: impl FnOnce()) -> Result<()> {
    // The lock server starts after this, and would refuse an expired certificate.
    if !store.membership()?.is_removed() {
        let can_serve = units::can_serve(store);
        if describe_machine(store)? == Standing::Own {
            store.change(|all| all.revise(|own| own.can_serve = can_serve))?;
        }
        publish(store)?;
        // After an upgrade, the other servers run, and this host's is about to restart.
        identity::learn(store).await?;
        publish(store)?;
        warn(store, store.hide_server_settings());
        warn(store, store.update_server_peers());
    }
    let socket = TcpListener::bind(at).await;
    ready();
    serve(
        store,
        socket.with_context(|| format!("cannot listen on {at}"))?,
    )
    .await?;
    store
        .system
        .say("this host was removed from its cluster, and deletes its keys and its server's data");
    units::take_down(store)
}

/// Returns whether an IPv6 socket also accepts IPv4 connections.
fn is_dual_stack() -> bool {
    UdpSocket::bind("[::]:0")
        .is_ok_and(|socket| rustix::net::sockopt::ipv6_v6only(socket) == Ok(false))
}

/// Returns whether `address` is a DNS name at which other hosts may call by IPv6.
pub(crate) fn is_ipv6_name(address: &str) -> bool {
    let all = Vec::from_iter((address, PORT).to_socket_addrs().into_iter().flatten());
    let is_ipv6 = match is_dual_stack() {
        // A loopback address in /etc/hosts hides the address to which other hosts resolve the name.
        true => all
            .iter()
            .any(|one| one.is_ipv6() || one.ip().is_loopback()),
        false => !all.is_empty() && all.iter().all(SocketAddr::is_ipv6),
    };
    is_ipv6 && address.parse::<IpAddr>().is_err()
}

/// Records this computer's identity and its mounts in the host's entry, if this computer is still that host
/// (`Standing::Own`).
pub(crate) fn describe_machine(store: &Store) -> Result<Standing> {
    let (standing, machine) = (store.standing(&store.membership()?), store.system.machine());
    if standing == Standing::Own {
        store.change(|all| {
            all.revise(|own| {
                own.node_name
                    .get_or_insert_with(|| machine.hostname.clone());
                (own.machine, own.mounts) = (Some(machine), volumes::recorded(store));
            });
        })?;
    }
    Ok(standing)
}

/// Returns once the host is removed.
pub(crate) async fn serve(store: &Store, socket: TcpListener) -> Result<()> {
    let own = Arc::new(store.authority()?);
    let service = Arc::new(Service {
        acceptor: calls::acceptor(&own)?,
        own,
        store: store.clone(),
        changed: Notify::new(),
        announcements: Announcements::default(),
    });
    let mut listener = Listener::new(socket, Port::Http).at_most(CONNECTIONS_MAX);
    let answering = async {
        loop {
            // Errors are not logged: the remote caller sees them, and a flood of them would hide all other log lines.
            tokio::spawn(Arc::clone(&service).answer(listener.accept().await));
        }
    };
    tokio::select! {
        ended = service.sync_member_list() => ended,
        never = answering => never,
    }
}

/// Updates the certificates and settings that this host's programs read. The server runs only with a certificate.
fn publish(store: &Store) -> Result<()> {
    let had_certificate = store.has_certificate();
    if store.publish(now())? {
        store.system.say("renewed this host's certificate");
    }
    if had_certificate != store.has_certificate() && store.runs_server()? {
        order_server(store, if had_certificate { "stop" } else { "start" });
    }
    Ok(())
}

/// Runs a `systemctl` command for the server without waiting, because the server may be waiting for this service.
fn order_server(store: &Store, verb: &str) {
    warn(
        store,
        store.system.systemctl(&[verb, "--no-block", units::SERVER]),
    );
}

/// Reports a failure that must not end the renewal of certificates.
fn warn<T>(store: &Store, result: Result<T, impl std::fmt::Display>) -> Option<T> {
    result
        .map_err(|why| store.system.say(&format!("{why:#}")))
        .ok()
}

struct Service {
    store: Store,
    own: Arc<Authority>,
    acceptor: TlsAcceptor,
    changed: Notify,
    announcements: Announcements,
}

impl Service {
    /// Sends each change of the member list to all hosts. Also sends the member list to one host in each round, in case
    /// that host has missed a change.
    async fn sync_member_list(&self) -> Result<()> {
        let (store, mut last_sent, mut last_standing) =
            (&self.store, MemberList::default(), Standing::Own);
        for round in 0.. {
            identity::learn(store).await?;
            let standing = describe_machine(store)?;
            let all = store.membership()?;
            if all.is_removed() {
                break;
            }
            publish(store)?;
            if let Some(why) = standing
                .problem(&all.own)
                .filter(|_| standing != last_standing)
            {
                store.system.say(&why);
            }
            let (member_list, mut due) = (all.member_list, Vec::new());
            let has_changed = member_list != last_sent || standing != last_standing;
            if !standing.is_barred() {
                if has_changed {
                    self.follow(&last_sent, &member_list);
                }
                due.extend(&member_list.hosts);
                if !has_changed {
                    due = vec![due[round % due.len()]];
                }
            }
            calls::exchange(store, &member_list, due).await?;
            (last_sent, last_standing) = (member_list, standing);
            if store.membership()?.member_list == last_sent {
                let _ = timeout(ROUND, self.changed.notified()).await;
            }
        }
        Ok(())
    }

    /// Adapts the host's units to a new member list.
    fn follow(&self, old: &MemberList, new: &MemberList) {
        let store = &self.store;
        let has_moved = warn(store, store.update_server_peers()) == Some(true);
        // Programs of earlier versions would accept a server of another cluster. After a restart, the server refuses to
        // use that cluster's data.
        let is_foreign = new
            .cluster
            .as_ref()
            .is_some_and(|known| identity::has_foreign_data(store, known));
        if is_foreign {
            store.system.say(
                "this host's lock server has another cluster's data; see \"A disk fails\" in docs/troubleshooting.md",
            );
        }
        if has_moved || is_foreign {
            order_server(store, "try-restart");
        }
        let mut hosts = old.hosts.iter();
        if hosts.any(|(id, old)| {
            new.hosts
                .get(id)
                .is_some_and(|new| new.address != old.address)
        }) {
            warn(store, volumes::restart_waiting(store));
        }
    }

    async fn answer(self: Arc<Self>, mut arrival: Arrival) -> Result<()> {
        let mut stream = timeout(STEP_MAX, self.acceptor.accept(&mut arrival.socket)).await??;
        let caller = calls::peer(stream.get_ref().1).context("it has no certificate")?;
        let before = self.store.membership()?;
        let bytes_max = match before.member_list.hosts.contains_key(&caller) {
            true => MESSAGE_BYTES_MAX,
            false => STRANGER_BYTES_MAX,
        };
        let request = timeout(STEP_MAX, calls::receive(&mut stream, bytes_max)).await?;
        let reply = match request {
            _ if before.member_list.removed.contains(&caller) => {
                let mut removal = MemberList::default();
                removal.remove(&caller);
                Reply::Done(removal)
            }
            Ok(request) => {
                let service = Arc::clone(&self);
                let done = spawn_blocking(move || service.handle_request(caller, request)).await?;
                done.unwrap_or_else(|why| Reply::Refused(format!("{why:#}")))
            }
            Err(_) => Reply::Refused(
                "the request is unknown, or the caller is not a host of this cluster".into(),
            ),
        };
        let after = self.store.membership()?;
        // Update the trusted authorities before the reply: an admitted host calls the lock server next. If that fails,
        // `sync_member_list` fails too, and reports the error.
        if after != before && !after.is_removed() {
            let _ = publish(&self.store);
        }
        let sent = timeout(STEP_MAX, calls::send(&mut stream, &reply)).await;
        if after != before {
            self.changed.notify_one();
        }
        // Closing the socket with unread bytes would reset the connection before the caller has read the reply.
        let _ = timeout(
            STEP_MAX,
            copy(&mut stream.take(MESSAGE_BYTES_MAX), &mut sink()),
        )
        .await;
        sent?
    }

    fn handle_request(&self, caller: Digest, request: Request) -> Result<Reply> {
        let (store, all) = (&self.store, self.store.membership()?);
        let (is_host, standing) = (
            all.member_list.hosts.contains_key(&caller),
            store.standing(&all),
        );
        // The operator may put a clone in the place of an original that is gone.
        let may_move = |order: &Move| {
            !standing.is_barred() || standing == Standing::Clone && !order.is_at_old_address
        };
        match request {
            Request::Move(order) if is_host && may_move(&order) => self.take_address(order)?,
            _ if standing.is_barred() => bail!(standing.problem(&all.own).unwrap_or_default()),
            Request::Join { secret, host, .. } => {
                validate_host(&host, &caller)?;
                let admitted = format!("admitted {} at {}", host.name, host.address);
                let (secret, admission) =
                    (digest(secret.as_bytes()), self.own.seal(caller.clone()));
                store.change(|all| {
                    let admitted = all.admit(&secret, (caller, *host), now());
                    admitted.map(|()| all.revise(|own| own.last_admitted = Some(admission)))
                })??;
                store.system.say(&admitted);
            }
            Request::Remind(admission) => {
                return self
                    .recall(&admission)
                    .map(|()| Reply::Done(MemberList::default()));
            }
            Request::Exchange(theirs) if is_host => store.change(|all| all.merge(theirs))?,
            Request::Unmount if is_host => drop(volumes::remove_here(store, None)?),
            Request::Serve { number, shared } if is_host => {
                servers::start(store, number, shared.as_deref())?
            }
            Request::Settings if is_host => {
                ensure!(store.runs_server()?, "it runs no lock server");
                let text = fs::read_to_string(store.server_settings())?;
                return Ok(Reply::Settings(server_file::shared_part(&text)?));
            }
            Request::ShuttingDown if is_host => {
                let state = self.announcements.receive(store, &self.own.id(), &caller);
                return Ok(Reply::Shutdown(state));
            }
            _ => bail!("the caller is not a host of this cluster"),
        }
        // The caller may base its decision on the mounts in this reply.
        describe_machine(store)?;
        Ok(Reply::Done(store.membership()?.member_list))
    }

    /// Marks this host as outdated if it has forgotten an admission and believes that it has the only server. That
    /// server would otherwise grant locks independently of the real cluster. In all other cases, the host catches up
    /// from the hosts that it still knows.
    fn recall(&self, admission: &Admission) -> Result<()> {
        ensure!(
            self.own.has_sealed(admission),
            "this host did not issue that admission"
        );
        self.store.change(|all| {
            let (member_list, host) = (&all.member_list, &admission.host);
            let is_known =
                member_list.hosts.contains_key(host) || member_list.removed.contains(host);
            all.is_outdated |=
                !is_known && all.own.server.is_some() && member_list.servers().len() == 1;
        })
    }

    fn take_address(
        &self,
        Move {
            address,
            member_list,
            ..
        }: Move,
    ) -> Result<()> {
        let store = &self.store;
        ensure!(
            keys::address(&address).as_ref() == Ok(&address)
                && (address.parse::<IpAddr>().is_err() || store.system.has_address(&address)),
            "it does not have the address {address}; run ip address there to list its addresses"
        );
        let Some(theirs) = member_list else {
            return Ok(());
        };
        let (has_ipv6_name, machine) = (is_ipv6_name(&address), store.system.machine());
        store.change(|all| {
            all.merge(theirs);
            all.revise(|own| {
                own.former_addresses.insert(0, own.address.clone());
                own.former_addresses.retain(|former| *former != address);
                own.former_addresses.truncate(FORMER_ADDRESSES_KEPT);
                (own.address, own.has_ipv6_name, own.machine) =
                    (address, has_ipv6_name, Some(machine));
            });
        })?;
        publish(store)?;
        store.update_server_peers()?;
        // Restart even if the server's own address is unchanged, because it may lack the other servers' new addresses.
        if store.runs_server()? {
            store.system.systemctl(&["restart", units::SERVER])?;
        }
        Ok(())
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
