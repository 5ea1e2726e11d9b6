//! Parses log filters, for the server and the node.
//!
//! `tracing` treats any word that is not a level as a module's name, so a typing error would silence the log.

use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

/// Other programs' names for the levels.
const SYNONYMS: [(&str, &str); 10] = [
    ("warning", "warn"),
    ("warnings", "warn"),
    ("err", "error"),
    ("errors", "error"),
    ("crit", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("notice", "info"),
    ("information", "info"),
    ("informational", "info"),
];

/// The crates that log in our programs.
const CRATES: [&str; 16] = [
    "dlm_client",
    "dlm_server",
    "dlm_server_lib",
    "fs_node",
    "fs_node_filesystem",
    "glockwork_net",
    "glockwork_proto",
    "h2",
    "hyper",
    "hyper_util",
    "opentelemetry_otlp",
    "opentelemetry_sdk",
    "raft_engine",
    "rustls",
    "tonic",
    "tower",
];

/// Parses a log filter, and returns it in `tracing`'s syntax.
///
/// # Errors
/// A one-line message if the text is not a filter, or hides everything without containing `off`.
pub fn log_filter(text: &str) -> Result<String, String> {
    let wrong = |why: &str| {
        format!(
            "\"{text}\" is not a filter: {why}; write error, warn, info, debug, trace or off, or a list such \
             as info,dlm_server=debug"
        )
    };
    let parts = text
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty());
    let directives: Vec<String> = parts.map(directive).collect();
    let filter = directives.join(",");
    EnvFilter::try_new(&filter).map_err(|error| wrong(&error.to_string()))?;
    if !directives.iter().any(|directive| selects(directive)) {
        return Err(wrong(
            "it names no log level and no module, so nothing would be logged",
        ));
    }
    Ok(filter)
}

/// Lists the directives of a filter that have no effect.
pub fn idle_directives(filter: &str) -> impl Iterator<Item = &str> {
    filter.split(',').filter(|directive| !selects(directive))
}

fn directive(part: &str) -> String {
    // Span fields are matched literally, so do not normalize them.
    if part.contains(['[', ']']) {
        return part.to_owned();
    }
    let word = |word: &str| {
        let word = word.trim().to_ascii_lowercase().replace('-', "_");
        let synonym = SYNONYMS.iter().find(|(other, _)| *other == word);
        synonym.map_or(word, |(_, level)| (*level).to_owned())
    };
    part.split('=').map(word).collect::<Vec<_>>().join("=")
}

/// Returns whether a directive is a level, or applies to a crate that logs. Targets match by prefix.
fn selects(directive: &str) -> bool {
    let target = directive.split(['=', '[']).next().unwrap_or_default();
    let names = |known: &&str| match target.split_once("::") {
        Some((first, _)) => first == *known,
        None => known.starts_with(target),
    };
    directive.parse::<LevelFilter>().is_ok() || CRATES.iter().any(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn synonyms_case_and_spaces_are_normalized() {
        for (written, meant) in [
            ("warning", "warn"),
            (" WARNING\r", "warn"),
            ("off", "off"),
            ("dlm_server", "dlm_server"),
            ("dlm_server::runtime=trace", "dlm_server::runtime=trace"),
            ("Info, dlm-server = warning,", "info,dlm_server=warn"),
        ] {
            assert_eq!(log_filter(written).as_deref(), Ok(meant));
        }
    }

    #[test]
    fn a_filter_that_hides_everything_by_accident_is_refused() {
        for written in [
            "",
            "verbose",
            "inf",
            "all",
            "true",
            "none",
            "json",
            "level=info",
            "info debug",
            "info;h2=off",
            "server=debug",
            "dlm_server:debug",
            "/var/log/dlm.log",
            "'info'",
        ] {
            assert!(log_filter(written).is_err(), "{written}");
        }
        assert_eq!(idle_directives("info,debgu").collect::<Vec<_>>(), ["debgu"]);
    }
}
