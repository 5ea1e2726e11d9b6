//! Maintains a host's `dlm-server.toml`, which the operator edits too. A new file gets the settings that are equal on
//! all servers. Afterwards only addresses and `join` change, so that the server finds the cluster's present servers.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use dlm_admin::machine;
use dlm_core::cluster::limits::SERVERS_MAX;
use dlm_locks::DEFAULT_PORT;
use nix::unistd::User;
use toml_edit::{Array, DocumentMut, Item, Value};

use crate::linux::output;
use crate::member_list::{Host, endpoint};

/// The settings that should be equal on all servers.
const SHARED: [&str; 9] = [
    "session-lease-ms",
    "server-lease-ms",
    "session-lease-ms-max",
    "session-silence-ms-max",
    "fence-command",
    "fence-seconds",
    "servers",
    "access",
    "fence",
];

pub(crate) fn data_directory(path: &Path) -> Option<PathBuf> {
    Some(
        parse(&fs::read_to_string(path).ok()?)
            .ok()?
            .get("data")?
            .as_str()?
            .into(),
    )
}

fn parse(text: &str) -> Result<DocumentMut> {
    // Omit the parser's error message, because it would quote a line that may contain a password.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.parse()
        .map_err(|_| anyhow!("dlm-server.toml is invalid; dlm-server --check says why"))
}

/// Returns the part of a file that should be equal on all servers.
pub(crate) fn shared_part(text: &str) -> Result<String> {
    let mut file = parse(text)?;
    file.retain(|key, _| SHARED.contains(&key));
    Ok(file.to_string())
}

pub(crate) fn has_fence(text: &str) -> bool {
    parse(text).is_ok_and(|file| file.contains_key("fence") || file.contains_key("fence-command"))
}

/// If all users can read the file, restricts it to the server's user. Any other permissions are the operator's choice,
/// and stay unchanged.
pub(crate) fn make_private(path: &Path) -> io::Result<()> {
    if path.metadata().is_ok_and(|file| file.mode() & 0o004 != 0) {
        // Give the server's group no access: its members administer locks, and do not need the fence passwords.
        chown(path, server_user()?, None)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }
    Ok(())
}

/// Asks systemd, because the operator may have given the unit another user.
fn server_user() -> io::Result<Option<u32>> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let name = output(
        "systemctl",
        &["show", "--value", "--property=User", "dlm-server.service"],
    );
    let name = Some(name.trim())
        .filter(|name| !name.is_empty())
        .unwrap_or("glockwork");
    let user = User::from_name(name)?.map(|user| user.uid.as_raw());
    match user.or_else(|| name.parse().ok()) {
        // If root owned the file, the server could not start.
        None if name != "glockwork" => Err(io::Error::other(format!("there is no user {name}"))),
        user => Ok(user),
    }
}

/// Writes a new file, which no other user can read at any time.
pub(crate) fn create(path: &Path, text: &str) -> io::Result<()> {
    machine::replace(path, text, server_user()?, None, 0o600)
}

/// Edits the file so that the server of `own` joins the `servers`. Returns whether the server has to restart, because
/// its own address has changed. A crash leaves either the old file or the new file.
pub(crate) fn follow(path: &Path, own: &Host, servers: &[(u64, &Host)]) -> io::Result<bool> {
    let path = fs::canonicalize(path)?;
    let (old, rights) = (fs::read_to_string(&path)?, path.metadata()?);
    // The server reports a file that it cannot parse.
    let Some((new, has_moved)) = edit(&old, own, servers) else {
        return Ok(false);
    };
    let (user, group) = (Some(rights.uid()), Some(rights.gid()));
    machine::replace(&path, &new, user, group, rights.mode())?;
    Ok(has_moved)
}

/// Returns `None` if nothing changes.
fn edit(text: &str, own: &Host, servers: &[(u64, &Host)]) -> Option<(String, bool)> {
    let mut file = parse(text).ok()?;
    let before = file.to_string();
    let mut has_moved = update_peers(file.get_mut("peer")?.as_array_mut()?, own, servers)?;
    for key in ["listen", "advertise"] {
        let new = match file.get(key).and_then(Item::as_str) {
            Some(at) if is_former(own, at) => own.endpoint(DEFAULT_PORT),
            Some(at) if at.starts_with("0.0.0.0:") && own.any_address() == "[::]" => {
                at.replace("0.0.0.0", "[::]")
            }
            _ => continue,
        };
        set(file[key].as_value_mut()?, new);
        has_moved = true;
    }
    // A server of an earlier version relies only on this setting.
    if servers.len() > 1 && file.contains_key("join") {
        set(file["join"].as_value_mut()?, true);
    }
    Some((file.to_string(), has_moved)).filter(|(after, _)| *after != before)
}

/// Replaces a value, and keeps the comments around it.
fn set(value: &mut Value, new: impl Into<Value>) {
    let decor = value.decor().clone();
    *value = new.into();
    *value.decor_mut() = decor;
}

pub(crate) fn is_former(host: &Host, at: &str) -> bool {
    host.former_addresses
        .iter()
        .any(|one| endpoint(one, DEFAULT_PORT) == at)
}

fn peer(entry: &Value) -> Option<(u64, &str)> {
    let (number, at) = entry.as_str()?.split_once('=')?;
    Some((number.trim().parse().ok()?, at.trim()))
}

/// Adds the servers that are missing or have moved, and returns whether `own` has moved. Another entry is removed only
/// if an added server has the same address, or if the list is full.
fn update_peers(list: &mut Array, own: &Host, servers: &[(u64, &Host)]) -> Option<bool> {
    list.iter().map(peer).collect::<Option<Vec<_>>>()?;
    let host_of = |number| servers.iter().find(|one| one.0 == number).map(|one| one.1);
    let is_outdated =
        |(number, at): (u64, &str)| host_of(number).is_some_and(|host| is_former(host, at));
    let has_moved = list
        .iter()
        .filter_map(peer)
        .any(|(number, at)| Some(number) == own.server && is_former(own, at));
    list.retain(|entry| !peer(entry).is_some_and(is_outdated));
    // While two hosts swap their addresses, both have the same address. The server's own entry then takes precedence.
    let own_entry = own.server.filter(|_| has_moved).map(|number| (number, own));
    let others = servers
        .iter()
        .copied()
        .filter(|(number, _)| Some(*number) != own.server);
    for (number, host) in own_entry.into_iter().chain(others) {
        if list.iter().filter_map(peer).any(|old| old.0 == number) {
            continue;
        }
        let (new, is_full) = (host.endpoint(DEFAULT_PORT), list.len() + 1 >= SERVERS_MAX);
        let is_in_the_way = |(old, at): (u64, &str)| match host_of(old) {
            Some(_) => at == new && host == own,
            None => at == new || is_full,
        };
        list.retain(|entry| !peer(entry).is_some_and(is_in_the_way));
        // The server refuses two numbers for one address.
        if list.iter().filter_map(peer).all(|old| old.1 != new) {
            list.push(format!("{number}={new}"));
        }
    }
    Some(has_moved)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u64, address: &str, former: &[&str]) -> Host {
        Host {
            address: address.into(),
            server: Some(number),
            former_addresses: former.iter().map(|&one| one.into()).collect(),
            ..Host::default()
        }
    }

    /// Edits the file of the first host. A `P` stands for the port.
    fn edited(text: &str, hosts: &[Host]) -> Option<(String, bool)> {
        let servers = Vec::from_iter(hosts.iter().map(|host| (host.server.unwrap(), host)));
        let (text, has_moved) = edit(&text.replace('P', ":7170"), &hosts[0], &servers)?;
        Some((text.replace(":7170", "P"), has_moved))
    }

    #[test]
    fn only_the_peers_and_the_switch_change() {
        let hosts = [host(1, "a", &[]), host(2, "b", &[]), host(4, "c", &[])];
        let file = |peers: &str, join: bool| {
            format!(
                "# join = false\n\"join\"={join} # ours\npeer = {peers}\n[[fence]]\njoin = false\n"
            )
        };
        for (old, new) in [
            (r#"["1=aP"]"#, r#"["1=aP", "2=bP", "4=cP"]"#),
            (
                "[\n'9=xP', # by hand\n'2=yP', # moved\n]",
                "[\n'9=xP', # by hand\n'2=yP', \"4=cP\", # moved\n]",
            ),
            (r#"["1=aP", "3=cP"]"#, r#"["1=aP", "2=bP", "4=cP"]"#),
        ] {
            let saved = |text: String| format!("\u{feff}{}", text.replace('\n', "\r\n"));
            assert_eq!(
                edited(&saved(file(old, false)), &hosts),
                Some((file(new, true), false))
            );
            assert_eq!(edited(&saved(file(new, true)), &hosts), None);
        }
        assert_eq!(edited(&file("['1=aP']", false), &hosts[..1]), None);
        assert_eq!(edited("peer = [", &hosts), None);
    }

    #[test]
    fn two_hosts_can_exchange_their_addresses() {
        let (one, old) = (
            host(1, "::2", &["a"]),
            "listen = '0.0.0.0P'\npeer = ['1=aP', '2=[::2]P']",
        );
        let (half, has_moved) = edited(old, &[one.clone(), host(2, "::2", &[])]).unwrap();
        assert_eq!(
            (&*half, has_moved),
            ("listen = \"[::]P\"\npeer = [\"1=[::2]P\"]\n", true)
        );
        let (whole, has_moved) = edited(&half, &[one, host(2, "a", &["::2"])]).unwrap();
        assert!(
            whole.contains(r#"["1=[::2]P", "2=aP"]"#) && !has_moved,
            "{whole}"
        );
    }
}
