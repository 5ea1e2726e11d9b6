//! The two text formats in which a port serves its metrics.

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns the content type and the body for a request with this `Accept` header. `text` is in the OpenMetrics format.
/// The caller gets that format unless it accepts only the Prometheus format.
#[must_use]
pub fn negotiate(accept: Option<&[u8]>, text: String) -> (&'static str, String) {
    let accept = String::from_utf8_lossy(accept.unwrap_or_default()).to_lowercase();
    match accept.contains("text/plain") && !accept.contains("application/openmetrics-text") {
        true => (PROMETHEUS, for_prometheus(&text)),
        false => (OPEN_METRICS, text),
    }
}

/// Rewrites the comment lines for the Prometheus format, in which a metric has the same name as its samples, and which
/// has no units and no type `info`.
fn for_prometheus(text: &str) -> String {
    let (mut lines, mut help) = (String::new(), "");
    for line in text.lines() {
        match Vec::from_iter(line.splitn(4, ' '))[..] {
            ["#", "HELP", _, words] => help = words,
            ["#", "TYPE", name, kind] => {
                let (end, kind) = match kind {
                    "counter" => ("_total", kind),
                    "info" => ("_info", "gauge"),
                    _ => ("", kind),
                };
                lines += &format!("# HELP {name}{end} {help}\n# TYPE {name}{end} {kind}\n");
            }
            ["#", ..] => {}
            _ => lines.extend([line, "\n"]),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_caller_that_asks_for_it_gets_the_format_of_prometheus() {
        let text = "# HELP a A b.\n# TYPE a counter\n# UNIT a s\na_total 1\n# HELP b B.\n# TYPE b info\nb_info{c=\"d e f g\"} 1\n# EOF\n";
        let both = b"application/openmetrics-text;version=1.0.0,text/plain;q=0.5";
        for accept in [None, Some(&b"*/*"[..]), Some(&both[..])] {
            assert_eq!(negotiate(accept, text.into()), (OPEN_METRICS, text.into()));
        }
        let plain = "# HELP a_total A b.\n# TYPE a_total counter\na_total 1\n# HELP b_info B.\n# TYPE b_info gauge\nb_info{c=\"d e f g\"} 1\n";
        let served = negotiate(Some(b"Text/Plain;version=0.0.4"), text.into());
        assert_eq!(served, (PROMETHEUS, plain.into()));
    }
}
