//! Merges the sources of settings, parses the values and checks that they are consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dlm_core::ServerId;
use dlm_core::cluster::limits::SERVERS_MAX;
use dlm_core::cluster::{Endpoint, Timing};
use glockwork_net::address;
use glockwork_proto::DEFAULT_ENDPOINT;

use super::durations::{checked, with_server_lease, with_session_lease};
use super::file::{self, FileContents};
use super::layer::{self, CONFIG_VARIABLE, Environment, Layer};
use super::mistake::{Mistake, Mistakes, Source};
use super::{Effective, Flags, Key, Settings, doubts, log_filter, value};
use crate::carriers::pack_fence;
use crate::fence::{FenceCommand, Machine};

#[derive(Clone, Debug)]
pub struct Loaded {
    pub settings: Settings,
    pub effective: Effective,
    /// Warnings about likely mistakes, one line each.
    pub notes: Vec<String>,
}

impl Settings {
    /// Merges the flags, the environment and the file that either of them names, and reads the certificates.
    ///
    /// # Errors
    /// All mistakes found.
    pub fn load(flags: Flags, environment: &Environment) -> Result<Loaded, Mistakes> {
        let in_environment = environment.get(CONFIG_VARIABLE);
        let in_environment = in_environment.filter(|name| !name.is_empty());
        let config = flags
            .config
            .clone()
            .or_else(|| in_environment.map(PathBuf::from));
        let mut contents = config
            .as_deref()
            .map_or_else(FileContents::default, file::read);
        let mut notes = layer::misspelt(environment);
        if let Some(path) = config.filter(|_| {
            contents.layer.is_empty()
                && contents.machines.is_empty()
                && contents.rules.is_empty()
                && contents.servers.is_empty()
                && contents.limits_ms.is_empty()
        }) {
            notes.push(format!(
                "{} sets nothing; is it the right file?",
                path.display()
            ));
        }
        let mut given = std::mem::take(&mut contents.layer);
        given.extend(layer::from_environment(environment));
        given.extend(flags.layer());
        notes.extend(doubts::of_rules(&contents.rules));
        let limits_ms = std::mem::take(&mut contents.limits_ms);
        let (settings, given) = resolve(given, contents)?;
        notes.extend(doubts::of_settings(&settings, &given));
        Ok(Loaded {
            effective: Effective::new(&settings, &given, limits_ms),
            settings,
            notes,
        })
    }
}

/// Validates the merged values. Returns the settings, and `given` again because it has each value's source.
pub(super) fn resolve(
    given: Layer,
    mut contents: FileContents,
) -> Result<(Settings, Layer), Mistakes> {
    let mistakes = std::mem::take(&mut contents.mistakes);
    let mut resolver = Resolver { given, mistakes };
    let settings = resolver.settings(contents);
    if resolver.mistakes.is_empty() {
        Ok((settings, resolver.given))
    } else {
        Err(Mistakes(resolver.mistakes))
    }
}

type Parser<T> = fn(&str) -> Result<T, String>;

pub(super) struct Resolver {
    given: Layer,
    mistakes: Vec<Mistake>,
}

impl Resolver {
    /// Applies the given values to the defaults. The result is meaningful only if no mistake was recorded.
    fn settings(&mut self, contents: FileContents) -> Settings {
        let mut all = Settings::alone(DEFAULT_ENDPOINT.parse().expect("a constant, and tested"));
        let listen = self.take_or(Key::Listen, address::parse, all.listen);
        all.listen = listen.unwrap_or(all.listen);
        all.http_listen = self.take(Key::HttpListen, address::parse);
        all.metrics_listen = self.take(Key::MetricsListen, address::parse);
        self.ports_differ([
            (Key::Listen, listen),
            (Key::HttpListen, all.http_listen),
            (Key::MetricsListen, all.metrics_listen),
        ]);
        all.insecure = self.switch(Key::Insecure);
        all.faults = self.switch(Key::AllowFaults);
        all.log = self.take(Key::Log, log_filter).unwrap_or(all.log);
        let log_format = self.take(Key::LogFormat, value::log_format);
        all.log_format = log_format.unwrap_or_default();
        all.otlp_endpoint = self.take(Key::OtlpEndpoint, value::collector);
        let has_address = self.membership(&mut all, listen).is_some();
        all.fence = self.fence(&contents.machines);
        all.timing = self.timing(all.fence.as_ref());
        all.tls = self.tls();
        if let Some(tls) = all.tls.as_ref().filter(|_| has_address) {
            self.certificate_fits(tls, &all, contents.servers.clone());
        }
        self.plain_text(listen, all.insecure);
        all.access = self.access(contents);
        all
    }

    fn ports_differ(&mut self, ports: [(Key, Option<SocketAddr>); 3]) {
        for (number, &(key, at)) in ports.iter().enumerate() {
            let same = ports[..number].iter().find(|(_, other)| *other == at);
            if let (Some((other, _)), Some(at)) = (same, at.filter(|at| at.port() != 0)) {
                self.report(
                    key,
                    format!("`{other}` has {at} already; give `{key}` a port of its own"),
                );
            }
        }
    }

    /// Returns whether the setting has a value. An empty list counts as unset.
    pub(super) fn is_given(&self, key: Key) -> bool {
        let given = self.given.get(&key);
        given.is_some_and(|given| !given.values.is_empty())
    }

    pub(super) fn report(&mut self, key: Key, text: impl Into<String>) {
        self.report_at(layer::source(&self.given, key), text);
    }

    pub(super) fn report_at(&mut self, source: Source, text: impl Into<String>) {
        let text = text.into();
        self.mistakes.push(Mistake { source, text });
    }

    /// Parses a setting. Returns `None` if it is unset, or invalid, in which case it records a mistake.
    pub(super) fn take<T>(&mut self, key: Key, parse: Parser<T>) -> Option<T> {
        let text = self.given.get(&key)?.values.first()?;
        parse(text).map_err(|why| self.report(key, why)).ok()
    }

    /// Parses a setting that has a default. Returns `None` if it is invalid, so that dependent checks are skipped.
    fn take_or<T>(&mut self, key: Key, parse: Parser<T>, default: T) -> Option<T> {
        if self.is_given(key) {
            self.take(key, parse)
        } else {
            Some(default)
        }
    }

    fn switch(&mut self, key: Key) -> bool {
        self.take(key, value::switch).unwrap_or(false)
    }

    /// Sets the server's id, address, peers and directory. Returns `None` if a mistake leaves its address unknown.
    fn membership(&mut self, all: &mut Settings, listen: Option<SocketAddr>) -> Option<()> {
        let server = self.take_or(Key::Id, value::server, all.server);
        let peers = self.peers();
        all.join = self.switch(Key::Join);
        all.data = self.take(Key::Data, value::directory);
        let advertise = self.take(Key::Advertise, value::endpoint);
        if self.is_given(Key::Peer) && !self.is_given(Key::Data) {
            let text = "servers of a cluster keep its state on disk; name a directory with --data";
            self.report(Key::Peer, text);
        }
        let (server, mut peers) = (server?, peers?);
        if all.join && peers.keys().all(|peer| *peer == server) {
            let text = "joining a cluster needs the address of one of its servers; name one with --peer N=HOST:PORT";
            self.report(Key::Join, text);
        }
        if self.is_given(Key::Advertise) && advertise.is_none() {
            return None;
        }
        let advertise = self.advertise(server, listen?, advertise, &peers)?;
        if !peers.is_empty() {
            peers.insert(server, advertise.clone());
            self.peers_fit(&peers);
        }
        (all.server, all.advertise, all.peers) = (server, advertise, peers);
        Some(())
    }

    /// Parses the peers. Returns `None` if any of them is invalid.
    fn peers(&mut self) -> Option<BTreeMap<ServerId, Endpoint>> {
        let given = self.given.get(&Key::Peer);
        let texts = given.map_or_else(Vec::new, |given| given.values.clone());
        let mut peers = BTreeMap::new();
        let mut all_good = true;
        for text in texts {
            match value::peer(&text) {
                Ok((server, at)) => {
                    let before = peers.insert(server, at.clone());
                    if let Some(before) = before.filter(|before| *before != at) {
                        let (number, before, at) = (server.0, before.as_str(), at.as_str());
                        let text =
                            format!("server {number} is at {before} and at {at}; leave one out");
                        self.report(Key::Peer, text);
                    }
                }
                Err(why) => {
                    self.report(Key::Peer, why);
                    all_good = false;
                }
            }
        }
        all_good.then_some(peers)
    }

    fn peers_fit(&mut self, peers: &BTreeMap<ServerId, Endpoint>) {
        if peers.len() > SERVERS_MAX {
            let text = format!("a cluster has at most {SERVERS_MAX} servers; name fewer");
            self.report(Key::Peer, text);
        }
        let different: BTreeSet<&Endpoint> = peers.values().collect();
        if different.len() < peers.len() {
            let text = "two servers are at the same address (this one is where --advertise or --listen says); give each its \
                 own";
            self.report(Key::Peer, text);
        }
    }

    fn advertise(
        &mut self,
        server: ServerId,
        listen: SocketAddr,
        given: Option<Endpoint>,
        peers: &BTreeMap<ServerId, Endpoint>,
    ) -> Option<Endpoint> {
        let among_peers = peers.get(&server);
        if let (Some(given), Some(peer)) = (&given, among_peers)
            && given != peer
        {
            let (number, given, peer) = (server.0, given.as_str(), peer.as_str());
            let text = format!(
                "this is server {number}, at {given} here and at {peer} in --peer; make them the same"
            );
            self.report(Key::Advertise, text);
            return None;
        }
        if let Some(known) = given.or_else(|| among_peers.cloned()) {
            return Some(known);
        }
        if listen.ip().to_canonical().is_unspecified() {
            let text = format!(
                "{listen} stands for all addresses of this host, but others need a specific one; give it with \
                 --advertise HOST:PORT"
            );
            self.report(Key::Listen, text);
            return None;
        }
        if listen.port() == 0 && !peers.is_empty() {
            let text = "other servers cannot know a random port; name a port, or give --advertise";
            self.report(Key::Listen, text);
            return None;
        }
        Some(value::endpoint_of(listen))
    }

    fn fence(&mut self, machines: &[Machine]) -> Option<FenceCommand> {
        let seconds = self.take(Key::FenceSeconds, value::fence_seconds);
        if self.is_given(Key::FenceSeconds)
            && !self.is_given(Key::FenceCommand)
            && machines.is_empty()
        {
            let text = "this time limit needs a fence command; give one with --fence-command";
            self.report(Key::FenceSeconds, text);
        }
        let command = self.take(Key::FenceCommand, value::command);
        let default_us = Timing::DEFAULT.fence_us_max;
        let time_limit =
            seconds.map_or_else(|| Duration::from_micros(default_us), Duration::from_secs);
        pack_fence(machines, command, time_limit)
    }

    fn timing(&mut self, fence: Option<&FenceCommand>) -> Timing {
        type With = fn(Timing, u64) -> Timing;
        let mut timing = Timing::DEFAULT;
        let leases: [(Key, With); 2] = [
            (Key::SessionLeaseMs, with_session_lease),
            (Key::ServerLeaseMs, with_server_lease),
        ];
        for (key, with) in leases {
            let Some(lease_ms) = self.take(key, value::lease_ms) else {
                continue;
            };
            match checked(timing, with, lease_ms) {
                Ok(fits) => timing = fits,
                Err((rule, longer_ms)) => {
                    let remedy = longer_ms.map_or_else(
                        || "shorten it, or lengthen the other lease".into(),
                        |longer_ms| format!("{longer_ms} is the minimum"),
                    );
                    let text = format!("{lease_ms} ms is not allowed, because {rule}; {remedy}");
                    self.report(key, text);
                }
            }
        }
        if let Some(fence) = fence {
            // This cannot overflow: the limit is at most a day.
            timing.fence_us_max = fence.time_limit.as_secs() * 1_000_000;
        }
        timing
    }
}
