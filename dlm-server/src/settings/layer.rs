//! Reads the settings in the flags and the environment, each into a *layer*: unparsed values with their sources.

use std::collections::BTreeMap;

use super::mistake::Source;
use super::table::{ENVIRONMENT_PREFIX, Flags, Key, Kind, OLDER_VARIABLES, nearest};

/// A value, or a list's values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Given {
    pub(crate) values: Vec<String>,
    pub(crate) source: Source,
}

impl Given {
    pub(crate) fn one(value: String, source: Source) -> Self {
        let values = vec![value];
        Self { values, source }
    }
}

/// The values from one source, or from several after merging.
pub(crate) type Layer = BTreeMap<Key, Given>;

/// The process's environment variables.
pub type Environment = BTreeMap<String, String>;

/// Reads the settings in the environment. Empty variables count as unset, since environment files often have them.
pub(crate) fn from_environment(environment: &Environment) -> Layer {
    let older = OLDER_VARIABLES.map(|(key, name)| (key, name.to_owned()));
    let current = Key::ALL.map(|key| (key, key.variable()));
    let mut layer = Layer::new();
    for (key, name) in older.into_iter().chain(current) {
        let Some(value) = environment.get(&name).filter(|value| !value.is_empty()) else {
            continue;
        };
        let mut given = Given::one(value.clone(), Source::Environment(name));
        if key.kind() == Kind::List {
            let items = value.trim().split_terminator(',');
            given.values = items.map(|item| item.trim().to_owned()).collect();
        }
        layer.insert(key, given);
    }
    layer
}

impl Flags {
    pub(super) fn layer(self) -> Layer {
        let mut layer = Layer::new();
        for (key, values) in self.values() {
            if !values.is_empty() {
                let source = Source::Flag(key);
                layer.insert(key, Given { values, source });
            }
        }
        layer
    }
}

pub(super) fn source(layer: &Layer, key: Key) -> Source {
    let given = layer.get(&key);
    given.map_or(Source::Default(key), |given| given.source.clone())
}

/// Returns warnings for variables that resemble a setting's. They cannot be errors, because orchestrators set
/// variables with our prefix for their own purposes (`DLM_SERVER_SERVICE_HOST`).
pub(crate) fn misspelt(environment: &Environment) -> Vec<String> {
    let mut known: Vec<String> = Key::ALL.map(Key::variable).to_vec();
    known.push(CONFIG_VARIABLE.into());
    let mut notes = Vec::new();
    for name in environment.keys() {
        let Some(rest) = name.strip_prefix(ENVIRONMENT_PREFIX) else {
            continue;
        };
        if known.contains(name) {
            continue;
        }
        let rests = known.iter().map(|one| &one[ENVIRONMENT_PREFIX.len()..]);
        if let Some(meant) = nearest(rest, rests) {
            notes.push(format!(
                "{name} is not a setting; did you mean {ENVIRONMENT_PREFIX}{meant}?"
            ));
        }
    }
    notes
}

pub(crate) const CONFIG_VARIABLE: &str = "DLM_SERVER_CONFIG";

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(pairs: &[(&str, &str)]) -> Environment {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn lists_are_split_and_empty_variables_are_unset() {
        let layer = from_environment(&environment(&[
            ("DLM_SERVER_PEER", "1=a:1, 2=b:2,\r"),
            ("DLM_SERVER_DATA", ""),
        ]));
        assert_eq!(layer[&Key::Peer].values, ["1=a:1", "2=b:2"]);
        assert!(!layer.contains_key(&Key::Data));
    }

    #[test]
    fn the_current_variable_overrides_its_older_name() {
        let both = [("GLOCKWORK_LISTEN", "old"), ("DLM_SERVER_LISTEN", "new")];
        let layer = from_environment(&environment(&both));
        assert_eq!(layer[&Key::Listen].values, ["new"]);
        let layer = from_environment(&environment(&both[..1]));
        assert_eq!(layer[&Key::Listen].values, ["old"]);
    }

    #[test]
    fn only_variables_that_look_misspelt_get_a_warning() {
        let notes = misspelt(&environment(&[
            ("DLM_SERVER_LISTN", "x"),
            ("DLM_SERVER_SERVICE_HOST", "10.0.0.1"),
            ("DLM_SERVER_PORT", "tcp://10.0.0.1:7170"),
            ("DLM_SERVER_CONFIG", "x"),
        ]));
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].contains("DLM_SERVER_LISTEN"), "{notes:?}");
    }
}
