//! Logs warnings about connections and certificates, at a limited rate.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Within this time a port logs each pair of host and reason once, and [`LINES_MAX`] lines in all.
const WINDOW: Duration = Duration::from_secs(10);
const LINES_MAX: usize = 20;

static REDIRECTED: OnceLock<fn(&str)> = OnceLock::new();

/// Sends this crate's lines to `print` instead of `tracing`, for programs that keep no log. Only the first call has an
/// effect.
pub fn redirect(print: fn(&str)) {
    REDIRECTED.get_or_init(|| print);
}

pub(crate) fn info(line: &str) {
    match REDIRECTED.get() {
        Some(print) => print(line),
        None => tracing::info!("{line}"),
    }
}

/// Logs a warning, or prints it if the program has redirected the log.
pub fn warn(line: &str) {
    match REDIRECTED.get() {
        Some(print) => print(line),
        None => tracing::warn!("{line}"),
    }
}

/// The warnings of one port, which any remote host can cause at any rate. Clones share the rate limit.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bounded(Arc<Mutex<Recent>>);

impl Bounded {
    pub(crate) fn refused(&self, remote: SocketAddr, why: &str) {
        let what = format!("a connection from {remote} failed");
        self.warn(Some(remote.ip()), &what, why);
    }

    pub(crate) fn warn(&self, host: Option<IpAddr>, what: &str, why: &str) {
        let mut recent = self.0.lock();
        match recent.admit(Instant::now(), host, why) {
            None => {}
            Some(0) => warn(&format!("{what}: {why}")),
            Some(more) => warn(&format!(
                "{what}: {why} (earlier failures not logged: {more})"
            )),
        }
    }
}

#[derive(Debug, Default)]
struct Recent {
    lines: Vec<(Instant, Option<IpAddr>, String)>,
    left_out: u64,
}

impl Recent {
    /// Decides whether a line is logged, and if so returns how many were left out before it.
    fn admit(&mut self, now: Instant, host: Option<IpAddr>, why: &str) -> Option<u64> {
        self.lines.retain(|(at, ..)| now < *at + WINDOW);
        let repeats = self
            .lines
            .iter()
            .any(|line| line.1 == host && line.2 == why);
        if repeats || self.lines.len() >= LINES_MAX {
            self.left_out += 1;
            return None;
        }
        self.lines.push((now, host, why.to_owned()));
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_warnings_are_suppressed_and_counted_but_new_ones_are_logged() {
        let (mut recent, now) = (Recent::default(), Instant::now());
        assert_eq!(recent.admit(now, None, "a"), Some(0));
        assert!((0..99).all(|_| recent.admit(now, None, "a").is_none()));
        assert_eq!(recent.admit(now, None, "b"), Some(99));
        let hosts = (0..100).map(|last| Some(IpAddr::from([10, 0, 0, last])));
        let logged = hosts.filter_map(|host| recent.admit(now, host, "a"));
        assert_eq!(logged.count(), LINES_MAX - 2);
        assert_eq!(recent.admit(now + WINDOW, None, "a"), Some(82));
    }
}
