//! Extracts the cause of a fence agent's failure from its standard error, and hides passwords in it. The agents are
//! `ClusterLabs`' Python programs that power hosts off. Most of them share one library.

/// Parts of the names of options whose values are secret.
const SECRET: [&str; 7] = [
    "pass",
    "secret",
    "token",
    "key",
    "community",
    "credential",
    "_kg",
];

/// The minimum length at which a secret, or a piece of one, is hidden wherever it occurs. A shorter secret is hidden
/// only as a whole word, because it may also occur inside other words.
const PIECE_BYTES_MIN: usize = 4;

const HIDDEN: &str = "(hidden)";

/// The agent library prints this before a whole command line, which may contain the output of a `password_script`.
const CANNOT_RUN: &str = "Unable to run ";

/// Returns the cause in one line, or `None` if the agent printed nothing relevant.
pub(super) fn cause(stderr: &str, options: &[(String, String)]) -> Option<String> {
    let (mut errors, mut other, mut skips) = (Vec::new(), None, false);
    for line in stderr.lines().filter(|line| !line.trim().is_empty()) {
        let (level, text) = split_level(line.trim());
        // Python follows a warning with the line of code, and a debug message may go on for many lines.
        skips = match level {
            Some(level) => ["DEBUG", "INFO"].contains(&level),
            None if line.starts_with('/') && line.contains("Warning: ") => true,
            None => skips && line.starts_with(' '),
        };
        if skips || text.starts_with("Please use '-h'") {
            continue;
        }
        if level != Some("ERROR") {
            other = Some(text);
        } else if !errors.contains(&text) {
            errors.push(text);
            other = None;
        }
    }
    // The library adds a general error to the agent's own, and an error may end in another program's output.
    errors.extend(other);
    let last = &errors[errors.len().saturating_sub(2)..];
    let last: Vec<&str> = last.iter().map(|text| without_arguments(text)).collect();
    (!last.is_empty()).then(|| hide(&last.join("; "), options))
}

/// Splits off the prefix of a Python log line: `ERROR:root:`, or a time and `ERROR: `.
fn split_level(line: &str) -> (Option<&'static str>, &str) {
    let rest = line.trim_start_matches(|c: char| c.is_ascii_digit() || "-:, ".contains(c));
    let found = ["DEBUG", "INFO", "WARNING", "ERROR"]
        .into_iter()
        .find_map(|level| {
            let text = rest.strip_prefix(level)?.strip_prefix(':')?;
            Some((
                Some(level),
                text.strip_prefix("root:").unwrap_or(text).trim(),
            ))
        });
    found.unwrap_or((None, line))
}

fn without_arguments(text: &str) -> &str {
    let program = text
        .strip_prefix(CANNOT_RUN)
        .and_then(|rest| rest.find(' '));
    program.map_or(text, |bytes| &text[..CANNOT_RUN.len() + bytes])
}

/// Hides each secret, and also its alphanumeric pieces, which survive quoting for a shell or a URL.
fn hide(text: &str, options: &[(String, String)]) -> String {
    let mut is_hidden = vec![false; text.len()];
    for (name, value) in options {
        let name = name.to_ascii_lowercase();
        let secret = match &*name {
            _ if !SECRET.iter().any(|part| name.contains(part)) => continue,
            // Hide only a script's arguments, because its program may be the cause.
            _ if name.ends_with("script") => value.split_once(' ').unwrap_or_default().1,
            _ => value.trim(),
        };
        let pieces = secret.split(|c: char| !c.is_alphanumeric());
        let pieces = pieces.filter(|piece| piece.len() >= PIECE_BYTES_MIN);
        for piece in pieces.chain([secret]) {
            for (start, _) in text.match_indices(piece) {
                let end = start + piece.len();
                let is_in_word = text[..start].ends_with(char::is_alphanumeric)
                    || text[end..].starts_with(char::is_alphanumeric);
                if piece.len() >= PIECE_BYTES_MIN || !is_in_word {
                    is_hidden[start..end].fill(true);
                }
            }
        }
    }
    let mut shown = String::new();
    for (at, letter) in text.char_indices() {
        if !is_hidden[at] {
            shown.push(letter);
        } else if !shown.ends_with(HIDDEN) {
            shown.push_str(HIDDEN);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_omits_noise_and_passwords() {
        let options = [
            ("password", "sesame's door"),
            ("snmp_priv_passwd", "p"),
            ("ip", "board"),
        ];
        let options = options.map(|(name, value)| (name.into(), value.into()));
        let warning = "/usr/sbin/agent:5: DeprecationWarning: old\n  from pipes import quote\n";
        assert_eq!(cause(warning, &options), None);
        for (stderr, expected) in [
            ("first\n no route \n\n", "no route"),
            (
                "ERROR:root:No ipmitool\n\n2026-01-02 03:04:05,678 ERROR: No ipmitool\n\n\
                 2026-01-02 03:04:05,679 ERROR: Please use '-h' for usage\n\n",
                "No ipmitool",
            ),
            (
                "ERROR: bad certificate\nERROR: Connection timed out\nDEBUG: sent\n",
                "bad certificate; Connection timed out",
            ),
            ("Traceback:\n  File x\nKeyError: 'x'\n", "KeyError: 'x'"),
            (
                "ERROR: Unable to run /bin/sudo tool -P other\n",
                "Unable to run /bin/sudo",
            ),
            (
                "board refuses sesame's door, and p",
                "board refuses (hidden), and (hidden)",
            ),
            ("GET /?sesame%27s%20door", "GET /?(hidden)%27s%20(hidden)"),
        ] {
            assert_eq!(
                cause(&format!("{warning}{stderr}"), &options).unwrap(),
                expected
            );
        }
    }
}
