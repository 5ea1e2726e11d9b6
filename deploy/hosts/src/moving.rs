//! `dlm cluster address`, which gives hosts new addresses. It needs no lock server, because all servers may have moved.
//!
//! A host proves with its key that it is at the new address. The hosts move one after another, and each host is told
//! the new addresses of the hosts that have moved before it. So of any two servers, the server that moves later can
//! connect to the other.

use anyhow::{Result, ensure};

use crate::calls::{self, Move, Request};
use crate::keys::now;
use crate::member_list::{Digest, Host, MemberList};
use crate::servers::await_voter;
use crate::store::Store;

/// Moves each named host to its new address. Changes nothing unless all these hosts respond at their new addresses.
pub async fn change_addresses(store: &Store, wanted: &[(String, String)]) -> Result<String> {
    let (own, before) = (store.authority()?, store.membership()?.member_list);
    let (moving, mut orders) = (new_entries(&before, wanted)?, Vec::new());
    for &(id, ref host) in &moving {
        let old = &before.hosts[id].address;
        let is_at_old_address = *old != host.address
            && calls::call(&own, (id, old), &Request::Settings)
                .await
                .is_ok();
        let order = Move {
            address: host.address.clone(),
            is_at_old_address,
            member_list: None,
        };
        calls::ask(store, (id, host), &Request::Move(order.clone())).await?;
        orders.push((id, host, order));
    }
    let mut report = String::new();
    for (id, host, order) in orders {
        let (member_list, was_serving) = (
            Some(store.membership()?.member_list),
            order.is_at_old_address,
        );
        calls::ask(
            store,
            (id, host),
            &Request::Move(Move {
                member_list,
                ..order
            }),
        )
        .await?;
        if was_serving {
            // Wait until this host's server votes again, so that the next server's restart does not lose the quorum.
            await_voter(
                store,
                &store.servers()?,
                &store
                    .membership()?
                    .member_list
                    .hosts
                    .remove(id)
                    .unwrap_or_default(),
            )
            .await?;
        }
        report += &format!("{} is at {}.\n", host.name, host.address);
    }
    store.publish(now())?;
    let silent = calls::exchange_with_all(store).await?;
    if !silent.is_empty() {
        report += &format!(
            "These hosts did not respond: {}. If they have moved, name them too.\n",
            silent.join(", ")
        );
    }
    Ok(report + "If a mount stays paused, restart its unit: it knows only the old addresses.\n")
}

/// Returns the entries that the named hosts are to have.
fn new_entries<'a>(
    before: &'a MemberList,
    wanted: &[(String, String)],
) -> Result<Vec<(&'a Digest, Host)>> {
    let (mut after, mut moving) = (before.hosts.clone(), Vec::new());
    for (name, address) in wanted {
        let (id, host) = before.named(name)?;
        ensure!(
            !moving.contains(&id),
            "{name} is given twice; give each host one address"
        );
        after.insert(
            id.clone(),
            Host {
                address: address.clone(),
                ..host.clone()
            },
        );
        moving.push(id);
    }
    for host in after.values() {
        let (name, address) = (&host.name, &host.address);
        let sharing = after.values().filter(|other| other.address == *address);
        ensure!(
            sharing.count() == 1,
            "{name} and another host would both have {address}; give the address of each"
        );
    }
    Ok(moving
        .into_iter()
        .map(|id| (id, after[id].clone()))
        .collect())
}
