//! Maintains a host's `dlm-server.toml`, which the operator edits too. Only `peer` and `join` ever change, so that a
//! server that has lost its data finds the cluster's present servers.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use dlm_admin::machine;
use dlm_core::cluster::limits::SERVERS_MAX;
use nix::unistd::User;
use toml::de::DeTable;

/// Leaves room for the server itself, which `peer` need not list.
const PEERS_MAX: usize = SERVERS_MAX - 1;

pub(super) fn data_directory(path: &Path) -> Option<PathBuf> {
    let text = fs::read_to_string(path).ok()?;
    let table = DeTable::parse(&text).ok()?;
    Some(table.get_ref().get("data")?.get_ref().as_str()?.into())
}

/// Lets only the server's user read the file, if all users can. Other rights are the operator's choice.
pub(super) fn make_private(path: &Path) -> io::Result<()> {
    if path.metadata().is_ok_and(|file| file.mode() & 0o004 != 0) {
        // Not its group: the members of that administer locks, and need no fence's password.
        if rustix::process::geteuid().is_root() {
            chown(path, server_user()?, None)?;
        }
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }
    Ok(())
}

/// Asks systemd, because the operator may have given the unit another user.
fn server_user() -> io::Result<Option<u32>> {
    let mut show = Command::new("systemctl");
    show.args([
        "show",
        "--value",
        "--property",
        "User",
        "dlm-server.service",
    ]);
    let name = show
        .output()
        .map(|output| output.stdout)
        .unwrap_or_default();
    let name = String::from_utf8_lossy(&name);
    let name = Some(name.trim())
        .filter(|name| !name.is_empty())
        .unwrap_or("glockwork");
    let user = User::from_name(name)?.map(|user| user.uid.as_raw());
    match user.or_else(|| name.parse().ok()) {
        // As root's, the file would keep the server from starting.
        None if name != "glockwork" => Err(io::Error::other(format!("there is no user {name}"))),
        user => Ok(user),
    }
}

/// Makes the server join the `others`, each a number and an address. A crash leaves the old file or the new one.
pub(super) fn follow(path: &Path, others: &[(u64, String)]) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let (old, rights) = (fs::read_to_string(&path)?, path.metadata()?);
    // The server reports a file that it cannot parse.
    let Some(new) = edit(&old, others).filter(|new| *new != old) else {
        return Ok(());
    };
    let (user, group) = (Some(rights.uid()), Some(rights.gid()));
    machine::replace(&path, &new, user, group, rights.mode())
}

fn edit(text: &str, others: &[(u64, String)]) -> Option<String> {
    if others.is_empty() {
        return None;
    }
    let mut text = with_peers(text, others)?;
    // A server of an earlier version goes only by this setting.
    let join = DeTable::parse(&text)
        .ok()?
        .get_ref()
        .get("join")
        .map(toml::Spanned::span);
    if let Some(span) = join {
        text.replace_range(span, "true");
    }
    Some(text)
}

/// Adds the servers whose numbers are missing. An entry goes only if a new server has its address, or needs its room.
fn with_peers(text: &str, others: &[(u64, String)]) -> Option<String> {
    let table = DeTable::parse(text).ok()?;
    let list = table.get_ref().get("peer")?;
    let entries = list.get_ref().as_array()?;
    let peers = entries.iter().map(|entry| {
        let (number, at) = entry.get_ref().as_str()?.split_once('=')?;
        Some((number.trim().parse().ok()?, at.trim().to_owned()))
    });
    let mut peers: Vec<(u64, String)> = peers.collect::<Option<_>>()?;
    let mut added = others.to_vec();
    added.retain(|new| peers.iter().all(|old| old.0 != new.0));
    added.dedup_by_key(|new| new.0);
    let own = table
        .get_ref()
        .get("id")
        .and_then(|id| text[id.span()].parse().ok())
        .unwrap_or(1);
    let is_full = peers.len() + added.len() > PEERS_MAX;
    peers.retain(|old| {
        let is_present = old.0 == own || others.iter().any(|one| one.0 == old.0);
        is_present || !is_full && added.iter().all(|new| new.1 != old.1)
    });
    // The server refuses two numbers for one address.
    added.retain(|new| peers.iter().all(|old| old.1 != new.1));
    let quoted = |(number, at): &(u64, String)| format!("\"{number}={at}\"");
    let mut text = text.to_owned();
    if let Some(last) = entries.last().filter(|_| peers.len() == entries.len()) {
        // This keeps comments within the list.
        let more = String::from_iter(added.iter().flat_map(|new| [", ".into(), quoted(new)]));
        text.insert_str(last.span().end, &more);
    } else {
        let all = Vec::from_iter(peers.iter().chain(&added).map(quoted));
        text.replace_range(list.span(), &format!("[{}]", all.join(", ")));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_peers_and_the_switch_change() {
        let others = [(2, "b:1".into()), (4, "c:1".into())];
        let file = |peers: &str, join: bool| {
            format!(
                "\u{feff}# join = false\r\n\"join\"={join} # ours\r\npeer = {peers}\r\n[[fence]]\r\njoin = false"
            )
        };
        for (old, new) in [
            (r#"["1=a:1"]"#, r#"["1=a:1", "2=b:1", "4=c:1"]"#),
            (
                "[\n'9=x:1', # by hand\n'2=y:1', # moved\n]",
                "[\n'9=x:1', # by hand\n'2=y:1', \"4=c:1\", # moved\n]",
            ),
            (r#"["1=a:1", "3=c:1"]"#, r#"["1=a:1", "2=b:1", "4=c:1"]"#),
        ] {
            let edited = edit(&file(old, false), &others).unwrap();
            assert_eq!(edited, file(new, true));
            assert_eq!(edit(&edited, &others).unwrap(), edited);
        }
        assert_eq!(edit(&file("['1=a:1']", false), &[]), None);
        assert_eq!(edit("peer = [", &others), None);
    }
}
