//! The settings in effect with their sources, as `dlm-server --check` prints them.

use std::fmt;

use dlm_server_lib::access::{Pattern, Policy, Rule};
use dlm_server_lib::fence::{FenceCommand, Machine};
use dlm_server_lib::settings::Settings;
use serde_json::{Value, json};

use super::sources::Sources;
use super::value::HIDDEN;

/// All settings with their sources. It prints as an equivalent settings file, except for the fence command's
/// arguments and the fence agents' options.
#[derive(Debug)]
pub struct Effective {
    /// Each setting's name, its value or null, and its source.
    settings: Vec<(&'static str, Value, String)>,
    access: Policy,
    machines: Vec<Machine>,
}

impl Effective {
    pub(super) fn new(
        all: &Settings,
        insecure: bool,
        log: &str,
        logs_json: bool,
        sources: &Sources<'_>,
    ) -> Self {
        let (tls, timing) = (all.tls.as_ref().map(|tls| tls.files()), all.timing);
        // With port 0, the address is unknown until the server listens.
        let has_address =
            all.listen.port() != 0 || sources.of("advertise").is_some() || !all.peers.is_empty();
        let peers = all.peers.iter().map(|(id, at)| format!("{}={at}", id.0));
        let fence_seconds = all.fencer().map(|_| timing.fence_us_max / 1_000_000);
        let mut values = vec![
            ("id", json!(all.server.0)),
            ("listen", json!(all.listen)),
            (
                "advertise",
                json!(has_address.then(|| all.advertise.as_str())),
            ),
            ("peer", peers.collect()),
            ("join", json!(all.join)),
            ("data", json!(all.data)),
            ("fence-command", json!(all.fence.as_ref().and_then(program))),
            ("fence-seconds", json!(fence_seconds)),
            ("session-lease-ms", json!(timing.session_lease_us / 1000)),
            ("server-lease-ms", json!(timing.server_lease_us / 1000)),
            ("http-listen", json!(all.http_listen)),
            ("metrics-listen", json!(all.metrics_listen)),
            ("tls-cert", json!(tls.map(|tls| &tls.cert))),
            ("tls-key", json!(tls.map(|tls| &tls.key))),
            ("tls-ca", json!(tls.map(|tls| &tls.ca))),
            ("insecure", json!(insecure)),
            ("allow-faults", json!(all.faults)),
            ("log", json!(log)),
            ("log-format", json!(if logs_json { "json" } else { "text" })),
            ("otlp-endpoint", json!(all.otlp_endpoint)),
        ];
        for (name, us) in [
            ("session-lease-ms-max", all.session_limits.lease_us_max),
            ("session-silence-ms-max", all.session_limits.silence_us_max),
        ] {
            values.extend(sources.of(name).map(|_| (name, json!(us / 1000))));
        }
        let source = |name| sources.of(name).unwrap_or_else(|| "default".into());
        let settings = values
            .into_iter()
            .map(|(name, value)| (name, value, source(name)));
        Self {
            settings: settings.collect(),
            access: all.access.clone(),
            machines: all.fence_agents.clone(),
        }
    }

    /// Returns one JSON document: `settings` has a value and its source under each name; `access`, `fence` and
    /// `servers` are as in the file.
    #[must_use]
    pub fn json(&self) -> Value {
        let settings = self.settings.iter();
        let settings: Value = settings
            .map(|(name, value, source)| (*name, json!({ "value": value, "source": source })))
            .collect();
        let (rules, servers) = match &self.access {
            Policy::Everything => (Value::Null, Value::Null),
            Policy::ByCertificate { rules, servers } => {
                let rules = rules.iter().map(|rule| Value::from_iter(parts(rule)));
                (rules.collect(), texts(servers))
            }
        };
        let mut document = json!({ "settings": settings, "access": rules, "servers": servers });
        if !self.machines.is_empty() {
            let machines = self.machines.iter().map(machine_parts);
            document["fence"] = machines.map(Value::from_iter).collect();
        }
        document
    }
}

/// Prints the values as JSON, whose strings, numbers and arrays are valid TOML too.
impl fmt::Display for Effective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (key, value, source) in &self.settings {
            match value {
                Value::Null => writeln!(f, "# {key} is not set")?,
                value => writeln!(f, "{key} = {value}  # {source}")?,
            }
        }
        let mut tables = Vec::new();
        if let Policy::ByCertificate { rules, servers } = &self.access {
            writeln!(f, "servers = {}", texts(servers))?;
            tables.extend(rules.iter().map(|rule| ("access", parts(rule))));
        }
        tables.extend(
            self.machines
                .iter()
                .map(|one| ("fence", machine_parts(one))),
        );
        for (name, parts) in tables {
            writeln!(f, "\n[[{name}]]")?;
            for (key, value) in parts {
                writeln!(f, "{key} = {value}")?;
            }
        }
        Ok(())
    }
}

fn machine_parts(machine: &Machine) -> Vec<(&'static str, Value)> {
    let mut parts = vec![
        ("machine", machine.name.clone().into()),
        ("agent", machine.agent.display().to_string().into()),
        ("action", machine.action.clone().into()),
        ("sessions", machine.sessions.clone().into()),
        ("options", "(hidden)".into()),
    ];
    parts.extend(machine.server.map(|server| ("server", server.into())));
    parts.extend(machine.check.map(|check| ("check", check.into())));
    parts
}

fn parts(rule: &Rule) -> Vec<(&'static str, Value)> {
    let mut parts = vec![
        ("name", rule.name.text().into()),
        ("lockspaces", texts(&rule.lockspaces)),
        ("admin", rule.admin.into()),
    ];
    let grants = &rule.grants;
    for (key, list) in grants.lists() {
        if !list.is_empty() {
            parts.push((key, texts(list)));
        }
    }
    parts.extend(grants.sessions_max.map(|max| ("sessions-max", max.into())));
    parts
}

fn texts(patterns: &[Pattern]) -> Value {
    patterns.iter().map(Pattern::text).collect()
}

fn program(command: &FenceCommand) -> Option<String> {
    // Quoting fails only on a NUL byte, which no program's path contains.
    let program = shlex::try_quote(command.program.to_str()?).ok()?;
    let hidden = if command.args.is_empty() { "" } else { HIDDEN };
    Some(format!("{program}{hidden}"))
}
