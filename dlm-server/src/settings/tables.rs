//! The two kinds of tables in the lock server's settings file. `[[access]]` gives permissions to certificates, and
//! `[[fence]]` names the fence agent that powers a host off.

use std::path::{Path, PathBuf};

use dlm_core::cluster::limits::SESSIONS_MAX;
use dlm_server_lib::access::{Grants, Pattern, Rule};
use dlm_server_lib::fence::Machine;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::Value;

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    rename_all = "kebab-case",
    expecting = "a table [[access]]"
)]
pub(super) struct AccessTable {
    name: String,
    #[serde(default)]
    lockspaces: Vec<String>,
    #[serde(default)]
    admin: bool,
    #[serde(default)]
    look: Vec<String>,
    #[serde(default)]
    orders: Vec<String>,
    #[serde(default)]
    sessions: Vec<String>,
    #[serde(default, deserialize_with = "sessions_max")]
    sessions_max: Option<usize>,
}

impl AccessTable {
    pub(super) fn rule(&self) -> Rule {
        Rule {
            name: Pattern::new(&self.name),
            lockspaces: patterns(&self.lockspaces),
            admin: self.admin,
            grants: Grants {
                look: patterns(&self.look),
                orders: patterns(&self.orders),
                sessions: patterns(&self.sessions),
                sessions_max: self.sessions_max,
            },
        }
    }

    /// Returns the first name in which the user has probably written a list.
    pub(super) fn list_in_a_name(&self) -> Option<&String> {
        let lists = [&self.lockspaces, &self.look, &self.orders, &self.sessions];
        let mut names = lists.into_iter().flatten().chain([&self.name]);
        names.find(|name| name.contains(',') || name.trim() != *name)
    }
}

pub(super) fn patterns(texts: &[String]) -> Vec<Pattern> {
    texts.iter().map(|text| Pattern::new(text)).collect()
}

fn sessions_max<'de, D: Deserializer<'de>>(from: D) -> Result<Option<usize>, D::Error> {
    match usize::deserialize(from) {
        Ok(max @ 1..=SESSIONS_MAX) => Ok(Some(max)),
        _ => Err(D::Error::custom(format!(
            "`sessions-max` must be a number from 1 to {SESSIONS_MAX}"
        ))),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table [[fence]]")]
pub(super) struct FenceTable {
    machine: String,
    #[serde(deserialize_with = "agent")]
    agent: PathBuf,
    #[serde(default, deserialize_with = "agent_options")]
    options: Vec<(String, String)>,
    #[serde(default, deserialize_with = "action")]
    action: Option<String>,
    #[serde(default)]
    sessions: Vec<String>,
    server: Option<u64>,
    check: Option<bool>,
}

impl FenceTable {
    pub(super) fn machine(&self) -> Machine {
        Machine {
            name: self.machine.clone(),
            sessions: self.sessions.clone(),
            server: self.server,
            agent: self.agent.clone(),
            action: self.action.as_deref().unwrap_or("reboot").into(),
            options: self.options.clone(),
            check: self.check,
        }
    }
}

/// Finds a fence agent. Distributions install agents in a directory that only root has in its `PATH`.
fn agent<'de, D: Deserializer<'de>>(from: D) -> Result<PathBuf, D::Error> {
    let name = String::deserialize(from)?;
    let found = which::which(&name).or_else(|_| which::which(Path::new("/usr/sbin").join(&name)));
    found.map_err(|_| {
        D::Error::custom(format!(
            "there is no executable program {name:?}; install fence-agents, or give the agent's full path"
        ))
    })
}

fn action<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    let action = String::deserialize(from)?.to_ascii_lowercase();
    match action.as_str() {
        "reboot" | "off" => Ok(Some(action)),
        _ => Err(D::Error::custom("`action` must be \"reboot\" or \"off\"")),
    }
}

/// Reads the options without serde's own messages, which would repeat a password.
fn agent_options<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<(String, String)>, D::Error> {
    let Ok(Value::Table(table)) = Value::deserialize(from) else {
        return Err(D::Error::custom(
            "`options` must be a table, such as { ip = \"192.0.2.1\", lanplus = true }",
        ));
    };
    let options: Result<_, String> = table.into_iter().map(agent_option).collect();
    options.map_err(D::Error::custom)
}

fn agent_option((name, value): (String, Value)) -> Result<(String, String), String> {
    // With any of these options, a fence agent exits with 0 and leaves the host on.
    if ["action", "option", "help", "version"].contains(&&*name) {
        return Err(format!(
            "`{name}` would keep the agent from fencing; remove it from `options`"
        ));
    }
    let is_word = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    match value {
        Value::String(text) if is_word && !text.contains(['\n', '\r']) => Ok((name, text)),
        Value::Integer(number) if is_word => Ok((name, number.to_string())),
        Value::Boolean(switch) if is_word => Ok((name, u8::from(switch).to_string())),
        _ => Err(format!(
            "the option {name:?} must be a word, and its value one line of text, a number, true or false"
        )),
    }
}
