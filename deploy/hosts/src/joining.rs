//! `dlm cluster init`, `invite` and `join`, which create a cluster and add hosts to it.
//!
//! A new host and the cluster do not trust each other yet, so they authenticate with a single-use token, much as with
//! `kubeadm join`. Every host is its own certificate authority, and joining adds that authority to the member list:
//!
//! 1. `invite` on an existing host prints a token, which identifies that host's key and contains a secret.
//! 2. `join` on the new host creates an authority, and presents the token to the inviting host.
//! 3. The inviting host adds the new host to the member list, and returns the list.
//! 4. The new host starts a lock server if the cluster needs another.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use dlm_admin::inspect;

use crate::calls::{self, PORT, Request};
use crate::cluster_lock::{self, retry};
use crate::keys::{self, Token, digest, now};
use crate::member_list::{Host, MemberList, Membership};
use crate::servers::{self, await_voter, server_count_advice};
use crate::store::Store;
use crate::{identity, service, units};

/// An IPv4 and an IPv6 address that no host has, for looking up the default route (RFC 5737, RFC 3849).
const UNASSIGNED_ADDRESSES: [&str; 2] = ["192.0.2.1", "2001:db8::1"];

/// Creates a cluster, or completes the setup of a host that already belongs to a cluster.
pub async fn init(store: &Store, address: Option<&str>) -> Result<String> {
    if store.find()?.is_none() {
        units::check_unused(store)?;
        ensure!(
            units::can_serve(store),
            "the first host must run a lock server; install the package glockwork-server"
        );
        let mut own = describe(store, address, &UNASSIGNED_ADDRESSES)?;
        let authority = store.create_authority()?;
        (own.authority, own.server) = (authority.pem.clone(), Some(1));
        let member_list = MemberList {
            hosts: [(authority.id(), own.clone())].into(),
            last_server: 1,
            ..MemberList::default()
        };
        let mut membership = Membership::new(own, member_list);
        membership.may_found = true;
        store.begin(membership)?;
    }
    start(store, address).await
}

pub async fn invite(store: &Store, name: &str, valid: Duration) -> Result<Token> {
    let own = store.member()?.own;
    let cluster = inspect::cluster(&store.servers()?).await?;
    let highest = cluster.servers.iter().map(|one| one.server).max();
    let token = Token::generate(&own.address, store.authority()?.id())?;
    let expires = now().saturating_add(valid.as_secs());
    store.change(|all| {
        // The operator may have added a server by hand.
        all.member_list.last_server = all.member_list.last_server.max(highest.unwrap_or(0));
        all.invite(name, digest(token.secret.as_bytes()), now(), expires)
    })??;
    Ok(token)
}

pub async fn join(store: &Store, token: &Token, address: Option<&str>) -> Result<String> {
    if store.find()?.is_some() {
        let member_list = store.member()?.member_list;
        ensure!(
            member_list.hosts.contains_key(&token.authority)
                || member_list.removed.contains(&token.authority),
            "this host belongs to another cluster than the token's; run dlm cluster remove for it first, or \
             dlm cluster reset"
        );
    } else {
        units::check_unused(store)?;
        present_token(store, token, describe(store, address, &[&token.address])?).await?;
    }
    start(store, address).await
}

/// Presents the token to the inviting host, and stores the member list that it returns.
pub(crate) async fn present_token(store: &Store, token: &Token, own: Host) -> Result<()> {
    let (name, is_first_attempt) = (own.name.clone(), !store.own_directory().exists());
    let authority = store.create_authority()?;
    let request = Request::Join {
        secret: token.secret.clone(),
        host: Box::new(Host {
            authority: authority.pem.clone(),
            ..own
        }),
        can_serve: false,
    };
    // Keep the key if there is no reply, because the inviting host may have admitted it.
    let reply = calls::call(&authority, (&token.authority, &token.address), &request).await?;
    let member_list = reply.member_list(&token.address);
    if member_list.is_err() && is_first_attempt && store.find()?.is_none() {
        store.delete_membership()?;
    }
    let member_list = member_list?;
    // A clone of a host whose join was interrupted has that host's key.
    let own = member_list
        .hosts
        .get(&authority.id())
        .filter(|own| own.name == name)
        .cloned();
    let own = own.context(
        "this host's key was removed, or belongs to another host; run dlm cluster reset, and join again",
    )?;
    store.begin(Membership::new(own, member_list))
}

/// Builds this host's entry for the member list. The address is `given`, or else the source address of the first route
/// to one of the `targets`.
fn describe(store: &Store, given: Option<&str>, targets: &[&str]) -> Result<Host> {
    let machine = store.system.machine();
    let name = keys::host_name(&machine.hostname).map_err(|_| {
        anyhow!(
            "{:?} is not a valid DNS name; rename this host with hostnamectl",
            machine.hostname
        )
    })?;
    let source = |target: &str, any: &str| {
        // Connecting a datagram socket sends nothing.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect((target, PORT)).ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical().to_string())
    };
    let routed = || {
        targets
            .iter()
            .find_map(|to| source(to, "0.0.0.0").or_else(|| source(to, "::")))
    };
    let address = given.map(str::to_owned).or_else(routed);
    let address = address.context(
        "cannot determine this host's address from its routes; use --address to give \
            an address that the other hosts can reach",
    )?;
    // A name may resolve to a different address here than on the other hosts.
    ensure!(
        address.parse::<IpAddr>().is_err() || store.system.has_address(&address),
        "this host does not have the address {address}; run ip address to list its addresses"
    );
    Ok(Host {
        name,
        address,
        machine: Some(machine),
        ..Host::default()
    })
}

/// Writes the settings and starts the services, unless that is already done. Returns the report for the user.
async fn start(store: &Store, address: Option<&str>) -> Result<String> {
    let Host {
        name, address: at, ..
    } = store.member()?.own;
    ensure!(
        address.is_none_or(|given| given == at),
        "this host is in a cluster with the address {at}; to change that, run dlm cluster address {name}=ADDRESS"
    );
    let (can_serve, has_ipv6_name) = (units::can_serve(store), service::is_ipv6_name(&at));
    store.change(|all| {
        all.revise(|own| (own.can_serve, own.has_ipv6_name) = (can_serve, has_ipv6_name))
    })?;
    service::describe_machine(store)?;
    store.publish(now())?;
    store.system.systemctl(&["enable", "--now", units::HOST])?;
    start_server(store).await?;

    let all = store.member()?;
    let cluster = await_voter(store, &store.servers()?, &all.own).await?;
    let learned = retry(store, async || {
        ensure!(
            identity::learn(store).await? || !all.may_found,
            "the lock server has not reported its cluster ID; see journalctl -u dlm-server, and run this again"
        );
        store.publish(now())
    });
    learned.await?;
    let mut report = format!(
        "keys       {}\nsettings   {}\n",
        store.own_directory().display(),
        store.client_settings().display()
    );
    let (mut started, mut role) = (units::HOST.to_owned(), "no lock server".to_owned());
    if let Some(number) = all.own.server {
        report += &format!("           {}\n", store.server_settings().display());
        (started, role) = (
            format!("{started}, {}", units::SERVER),
            format!("lock server {number}"),
        );
    }
    Ok(format!(
        "{report}units      {started}\n{name} is in the cluster at {at}, and runs {role}.\n{}",
        server_count_advice(&cluster)
    ))
}

/// Starts the host's lock server, if it has one or the cluster needs another.
async fn start_server(store: &Store) -> Result<()> {
    let is_due = |all: &Membership| {
        all.own.server.is_some() || servers::is_wanted(&all.member_list, &all.own)
    };
    let all = store.member()?;
    match all.own.server {
        // Without this server, there may be no leader to grant the cluster lock.
        Some(number) if number == 1 || store.has_server_settings()? => {
            servers::set_former_data_aside(store).await?;
            return servers::start(store, number, None);
        }
        _ if !is_due(&all) => return Ok(()),
        _ => {}
    }
    let servers = store.servers()?;
    // The servers refuse a new host until they have loaded its authority.
    await_voter(store, &servers, &Host::default()).await?;
    let taken = cluster_lock::take(store, &servers, async |cluster_lock| {
        let silent = cluster_lock.share().await?;
        let all = store.member()?;
        if is_due(&all) {
            servers::give(cluster_lock, (&store.authority()?.id(), &all.own), &silent).await?;
        }
        Ok(())
    });
    taken.await
}
