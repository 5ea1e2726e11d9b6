//! Warnings about settings that are valid but usually mistakes. The server starts anyway.

use std::net::SocketAddr;

use glockwork_net::log_filter::idle_directives;

use super::layer::{self, Layer};
use super::{Key, Mistake, Settings, Source};
use crate::access::Rule;

/// Returns a warning for each suspicious setting, with the place where it was given.
pub(super) fn of_settings(settings: &Settings, given: &Layer) -> Vec<String> {
    let mut doubts: Vec<(Key, String)> = Vec::new();
    for directive in idle_directives(&settings.log) {
        let text =
            format!("\"{directive}\" is neither a log level nor a module, and has no effect");
        doubts.push((Key::Log, text));
    }
    if let Some(data) = settings.data.as_ref().and_then(|data| data.to_str())
        && (data.starts_with(['~', '"', '\'']) || data.contains('$') || data.trim() != data)
    {
        let text = format!(
            "the directory is literally named {data:?}, since no shell expands it; write its full path"
        );
        doubts.push((Key::Data, text));
    }
    if settings.fence.is_some() && settings.data.is_none() {
        let text = "a server without --data can forget at a restart which sessions it must fence; give it a directory";
        doubts.push((Key::FenceCommand, text.into()));
    }
    if listens_elsewhere(settings, given) {
        let (listen, advertise) = (settings.listen, &settings.advertise);
        let text = format!(
            "others look for this server at {advertise}, but it listens on {listen}; correct one of the addresses, \
             unless a proxy connects them"
        );
        doubts.push((Key::Listen, text));
    }
    let listed = given.get(&Key::Peer).map_or(0, |peers| peers.values.len());
    if !settings.join && listed < settings.peers.len() && settings.peers.len().is_multiple_of(2) {
        let (id, all) = (settings.server.0, settings.peers.len());
        let text = format!(
            "server {id} is not in `peer`, so the cluster has {all} servers; correct the number, or add --join"
        );
        doubts.push((Key::Id, text));
    }
    let line = |(key, text)| {
        let source = layer::source(given, key);
        Mistake { source, text }.to_string()
    };
    doubts.into_iter().map(line).collect()
}

/// Returns whether the advertised address seems not to reach the listening socket.
fn listens_elsewhere(settings: &Settings, given: &Layer) -> bool {
    let (listen, advertise) = (settings.listen, settings.advertise.as_str());
    let is_default = !given.contains_key(&Key::Listen);
    match advertise.parse::<SocketAddr>() {
        Ok(at) if is_default => at != listen,
        Ok(at) => listen.ip().is_loopback() && !at.ip().is_loopback(),
        Err(_) => is_default && advertise != format!("localhost:{}", listen.port()),
    }
}

/// Returns a warning for each name in an access rule that looks like a list.
pub(super) fn of_rules(rules: &[(Rule, Source)]) -> Vec<String> {
    let mut doubts = Vec::new();
    for (rule, source) in rules {
        let further = rule.grants().lists().into_iter().flat_map(|(_, list)| list);
        for pattern in rule.lockspaces.iter().chain([&rule.name]).chain(further) {
            let name = pattern.text();
            if name.contains(',') || name.trim() != name {
                doubts.push(format!(
                    "{source}: {name:?} is one name, with its commas and spaces; quote each name separately"
                ));
            }
        }
    }
    doubts
}

#[cfg(test)]
mod tests {
    use super::super::{file, resolve};
    use super::*;

    fn doubts(text: &str) -> Vec<String> {
        let mut contents = file::parse("a.toml", text);
        let (settings, given) =
            resolve::resolve(std::mem::take(&mut contents.layer), contents).unwrap();
        of_settings(&settings, &given)
    }

    #[test]
    fn each_suspicious_setting_gets_one_warning() {
        assert_eq!(doubts("log = 'warning'\ndata = '/var/lib/x'"), [""; 0]);
        for (text, begins) in [
            (
                "log = 'info,debgu'",
                "a.toml:1: \"debgu\" is neither a log level",
            ),
            (
                "data = '~/dlm'",
                "a.toml:1: the directory is literally named",
            ),
            (
                "fence-command = 'true'",
                "a.toml:1: a server without --data",
            ),
            ("advertise = 'dlm1:7170'", "listen (not set): others look"),
            (
                "id = 4\ndata = 'd'\npeer = ['1=a:1', '2=b:1', '3=c:1']",
                "a.toml:1: server 4 is not in",
            ),
        ] {
            let found = doubts(text);
            assert!(
                found.len() == 1 && found[0].starts_with(begins),
                "{found:?}"
            );
        }
        let contents = file::parse("a.toml", "[[access]]\nname = 'n'\nlockspaces = ['a,b']");
        assert_eq!(of_rules(&contents.rules).len(), 1);
    }
}
