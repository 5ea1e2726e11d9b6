//! Finds a host's sessions by their names: `HOST` for its mounts and its agent, and `HOST:PID` for other programs.
//!
//! Names are case-insensitive. A short hostname matches a fully qualified one, unless the short name occurs in several
//! domains.

use std::collections::BTreeSet;

use dlm_admin::inspect::ClusterSession;

use crate::error::CommandError;

/// Returns the session with the number `wanted`, or else all sessions of that name or host. The list is never empty.
pub(crate) fn sessions_of<'a>(
    wanted: &str,
    all: &'a [ClusterSession],
) -> Result<Vec<&'a ClusterSession>, CommandError> {
    if let Some(one) = all.iter().find(|one| wanted.parse() == Ok(one.session)) {
        return Ok(vec![one]);
    }
    let host = split(wanted);
    let is_namesake = |one: &&ClusterSession| match (&host, host_of(one)) {
        (Some((short, _)), Some((other, _))) => *short == other,
        _ => one.name == wanted,
    };
    let namesakes = Vec::from_iter(all.iter().filter(is_namesake));
    let hosts = namesakes
        .iter()
        .map(|one| host_of(one))
        .chain([host.clone()]);
    let domains = BTreeSet::from_iter(hosts.filter_map(|one| one?.1));
    let mut found = namesakes.clone();
    found.retain(|one| domains.len() <= 1 || host_of(one) == host);
    let wanted = wanted.to_owned();
    match namesakes.len() {
        _ if !found.is_empty() => Ok(found),
        2.. if host.is_some_and(|(_, domain)| domain.is_none()) => {
            let sessions = Vec::from_iter(namesakes.into_iter().map(label)).join(", ");
            Err(CommandError::SeveralSessions { wanted, sessions })
        }
        _ => Err(CommandError::NoSession { wanted }),
    }
}

pub(crate) fn label(session: &ClusterSession) -> String {
    format!("{} ({})", session.name, session.session)
}

fn host_of(session: &ClusterSession) -> Option<(String, Option<String>)> {
    match session.name.split_once(':') {
        Some((host, process)) if process.parse::<u32>().is_ok() => split(host),
        _ => split(&session.name),
    }
}

/// Splits a host's name from its domain, in lowercase. Returns `None` if the text cannot name a host.
fn split(name: &str) -> Option<(String, Option<String>)> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let name = name
        .chars()
        .all(is_allowed)
        .then(|| name.to_ascii_lowercase())?;
    // No domain ends in a number, so `10.0.0.1` and `web.1` stay whole.
    let is_numbered = name.rsplit('.').next()?.parse::<u64>().is_ok();
    Some(match name.split_once('.') {
        Some((short, domain)) if !is_numbered => (short.into(), Some(domain.into())),
        _ => (name, None),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_finds_all_sessions_of_its_host_and_none_of_another() {
        let host = "two two Two.example two:77 TWO.example:8 two2 two-b two:x app~two one.two";
        for (wanted, names, found) in [
            ("two", host, &[1, 2, 3, 4, 5][..]),
            ("twO.Example", host, &[1, 2, 3, 4, 5]),
            ("two.other", host, &[]),
            ("two:77", host, &[4]),
            ("app~two", host, &[9]),
            ("2", "2 two", &[2]),
            ("db", "db.east db.west", &[]),
            ("db", "db.east db.west db", &[3]),
            ("db.east", "db.east db.west db db.east:5", &[1, 4]),
            ("10", "10.0.0.1", &[]),
            ("10.0.0.1", "10.0.0.2 10.0.0.1:9", &[2]),
            ("web", "web.1 web", &[2]),
        ] {
            let all =
                Vec::from_iter(
                    names
                        .split(' ')
                        .zip(1..)
                        .map(|(name, session)| ClusterSession {
                            session,
                            name: name.into(),
                            ..ClusterSession::default()
                        }),
                );
            let sessions = sessions_of(wanted, &all).unwrap_or_default();
            let numbers = Vec::from_iter(sessions.iter().map(|one| one.session));
            assert_eq!(numbers, found, "{wanted} among {names}");
        }
    }
}
