//! `dlm cluster init`, `invite` and `join`, which create a cluster and add hosts to it. Every host is its own
//! certificate *authority*, and the *roster* lists all hosts with their authorities. A *token* is a single-use
//! invitation.

use std::io::{self, Read};
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use dlm_admin::inspect::{self, ClusterStatus};
use dlm_admin::machine::{self, systemctl};
use dlm_locks::{DEFAULT_PORT, Servers};

use super::calls::{self, PORT, Reply, Request};
use super::keys::{self, Authority, Token, digest, now};
use super::roster::{Host, Membership, Roster};
use super::store::Store;
use super::waiting::{retry_until_ok, server_count_advice};
use super::{identity, units};

/// An IPv4 and an IPv6 address that no host has, for looking up the default route (RFC 5737, RFC 3849).
const UNASSIGNED_ADDRESSES: [&str; 2] = ["192.0.2.1", "2001:db8::1"];
const TOKEN_BYTES_MAX: u64 = 4096;

pub(super) async fn init(store: &Store, address: Option<&str>) -> Result<String> {
    if store.find()?.is_none() {
        check_machine(store)?;
        ensure!(
            units::is_installed(units::SERVER),
            "the first host runs a lock server; install the package glockwork-server"
        );
        let address = choose_address(address, &UNASSIGNED_ADDRESSES)?;
        let authority = store.create_authority()?;
        let own = describe(&authority, address, Some(1))?;
        let roster = Roster {
            hosts: [(authority.id(), own.clone())].into(),
            last_server: 1,
            ..Roster::default()
        };
        let mut membership = Membership::new(own, roster);
        membership.may_found = true;
        store.begin(membership)?;
    }
    start(store, address).await
}

pub(super) async fn invite(store: &Store, name: &str, valid: Duration) -> Result<Token> {
    let own = store.membership()?.own;
    let cluster = inspect::cluster(&store.servers()?).await?;
    let highest = cluster.servers.iter().map(|one| one.server).max();
    let token = Token::generate(&own.address, store.authority()?.id())?;
    let expires = now().saturating_add(valid.as_secs());
    store.change(|all| {
        // The operator may have added a server by hand.
        all.roster.last_server = all.roster.last_server.max(highest.unwrap_or(0));
        all.invite(name, digest(token.secret.as_bytes()), now(), expires)
    })??;
    Ok(token)
}

pub(super) fn read_token() -> Result<String> {
    let mut text = String::new();
    let read = io::stdin().take(TOKEN_BYTES_MAX).read_to_string(&mut text);
    read.context("cannot read the token as UTF-8 from standard input")?;
    Ok(text)
}

pub(super) async fn join(store: &Store, token: &Token, address: Option<&str>) -> Result<String> {
    if let Some(Membership { roster, .. }) = store.find()? {
        ensure!(
            roster.hosts.contains_key(&token.authority)
                || roster.removed.contains(&token.authority),
            "this host belongs to another cluster than the token; run dlm cluster remove for it first, or \
             dlm cluster reset"
        );
    } else {
        check_machine(store)?;
        let address = choose_address(address, &[&token.address])?;
        present_token(
            store,
            token,
            |authority| describe(authority, address, None),
            units::is_installed(units::SERVER),
        )
        .await?;
    }
    start(store, address).await
}

/// Presents the token to the inviting host, and stores the roster that it returns.
pub(super) async fn present_token(
    store: &Store,
    token: &Token,
    describe: impl FnOnce(&Authority) -> Result<Host>,
    can_serve: bool,
) -> Result<()> {
    let authority = store.create_authority()?;
    let request = Request::Join {
        secret: token.secret.clone(),
        host: describe(&authority)?,
        can_serve,
    };
    match calls::call(&authority, (&token.authority, &token.address), &request).await? {
        Reply::Refused(why) => bail!("{} says: {why}", token.address),
        Reply::Done(roster) => {
            let own = roster.hosts.get(&authority.id()).cloned();
            let own =
                own.context("this host's key was removed; run dlm cluster reset, and join again")?;
            store.begin(Membership::new(own, roster))
        }
    }
}

fn check_machine(store: &Store) -> Result<()> {
    machine::check_systemd(units::HOST, "glockwork-client")?;
    units::check_unused(store)
}

fn describe(authority: &Authority, address: String, server: Option<u64>) -> Result<Host> {
    let name = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let unusable = |_| anyhow!("{name:?} is no DNS name; give this machine one with hostnamectl");
    Ok(Host {
        name: keys::host_name(&name).map_err(unusable)?,
        address,
        authority: authority.pem.clone(),
        server,
    })
}

/// Returns the given address, or the one from which this machine would call the first of `targets` that has a route.
fn choose_address(given: Option<&str>, targets: &[&str]) -> Result<String> {
    if let Some(given) = given {
        // A name may stand for another address here than on the other hosts.
        let is_foreign = given
            .parse()
            .is_ok_and(|ip: std::net::IpAddr| UdpSocket::bind((ip, 0)).is_err());
        ensure!(
            !is_foreign,
            "this machine does not have the address {given}; ip address lists its own"
        );
        return Ok(given.to_owned());
    }
    let source = |target: &&str| {
        let any = if target.contains(':') {
            "::"
        } else {
            "0.0.0.0"
        };
        // Connecting a datagram socket sends nothing.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((*target, PORT)).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    };
    let found = targets.iter().find_map(source);
    found.context("no route shows this host's address; give the one that the other hosts reach with --address")
}

/// Writes the settings and starts the services, unless that is already done. Returns the report for the user.
async fn start(store: &Store, address: Option<&str>) -> Result<String> {
    let all = store.membership()?;
    let Host {
        name, address: at, ..
    } = &all.own;
    ensure!(
        address.is_none_or(|given| given == at),
        "this host is in a cluster with the address {at}; to change that, remove it and join again"
    );
    ensure!(
        all.roster.hosts.contains_key(&store.authority()?.id()),
        "this host was removed from its cluster; run dlm cluster reset, and join again"
    );
    store.publish(now())?;
    let mut report = format!(
        "keys       {}\nsettings   {}\n",
        store.own_directory().display(),
        store.client_settings().display()
    );
    let mut enable = vec!["enable", "--now", units::HOST];
    if let Some(number) = all.own.server {
        store.write_server_settings(number, &all)?;
        report += &format!("           {}\n", store.server_settings().display());
        enable.push(units::SERVER);
    }
    systemctl(&enable)?;
    machine::sync()?;
    report += &format!("units      {}\n", enable[2..].join(", "));
    let servers = store.servers()?;
    let cluster = retry_until_ok(async || {
        let cluster = ensure_member(&servers, &all.own).await?;
        let is_known = identity::learn(store).await?;
        ensure!(
            is_known || !all.may_found,
            "the lock server does not name its cluster"
        );
        store.publish(now())?;
        Ok(cluster)
    })
    .await;
    let cluster = cluster.map_err(|why| {
        anyhow!("{why:#}; see journalctl -u dlm-server, open port {DEFAULT_PORT} on all hosts, and run this again")
    })?;
    let role = match all.own.server {
        Some(number) => format!("runs lock server {number}"),
        None => "runs no lock server".into(),
    };
    Ok(format!(
        "{report}{name} is in the cluster at {at}, and {role}.\n{}",
        server_count_advice(&cluster)
    ))
}

/// Succeeds if the cluster serves this host, and the host's lock server, if it has one, is a Raft voter. Asks the
/// leader to add a missing server.
async fn ensure_member(servers: &Servers, own: &Host) -> Result<ClusterStatus> {
    let cluster = inspect::cluster(servers).await?;
    ensure!(cluster.leader.is_some(), "the cluster has no leader");
    let Some(number) = own.server else {
        return Ok(cluster);
    };
    let endpoint = own.endpoint(DEFAULT_PORT);
    match cluster.servers.iter().find(|one| one.server == number) {
        None => inspect::add_server(servers, number, &endpoint).await?,
        Some(other) if other.peer_endpoint != endpoint => bail!(
            "server {number} is at {} already, so remove this host and invite it again",
            other.peer_endpoint
        ),
        Some(ours) if ours.role == "voter" && ours.report.is_some() => return Ok(cluster),
        Some(_) => {}
    }
    bail!("server {number} has not caught up with the cluster")
}
