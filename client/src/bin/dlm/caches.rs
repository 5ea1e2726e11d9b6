//! `dlm caches`: lists each node's cache of glocks (cluster locks that a node keeps after use), with its hit rate. The
//! output calls a session `silent` if it did not reply to the query in time.

use std::fmt::Write;

use dlm_admin::inspect::{self, Cache, Caches};
use dlm_locks::Servers;
use glockwork_common::table::{Table, or_dash};
use serde::Serialize;

use crate::error::CommandError;
use crate::output::{self, JsonFlag};

pub(crate) const HELP: &str = "\
Columns:
  GLOCKS     glocks (cluster locks) that the node currently has cached
  REQUESTS   glock requests by the node's tasks since the node started
  HITS       requests granted from the cache, without contacting a lock server
  DEMOTIONS  messages that the node sent to demote or release a glock
  CALLBACKS  blocking callbacks that the node received

dlm lists only sessions that have requested a glock. Raw locks, such as those
of dlm lock, are not cached.

Example:
  dlm caches --json";

/// One cache in the output of `--json`.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    cache: &'a Cache,
    hit_rate: Option<f64>,
}

#[derive(Serialize)]
struct Document<'a> {
    caches: Vec<Listed<'a>>,
    silent: &'a [inspect::SilentSession],
}

pub(crate) async fn run(servers: &Servers, arguments: &JsonFlag) -> Result<(), CommandError> {
    let all = inspect::caches(servers).await?;
    let listed = |cache| Listed {
        cache,
        hit_rate: Cache::hit_rate(cache),
    };
    let document = Document {
        caches: all.caches.iter().map(listed).collect(),
        silent: &all.silent,
    };
    output::report(arguments.json, &document, || text(&all))
}

fn text(all: &Caches) -> String {
    let mut table = Table::new(&[
        ">SESSION",
        "<NAME",
        "<LOCKSPACE",
        ">GLOCKS",
        ">REQUESTS",
        ">HITS",
        ">DEMOTIONS",
        ">CALLBACKS",
    ]);
    for each in &all.caches {
        table.row([
            each.session.to_string(),
            each.session_name.clone(),
            each.lockspace.clone(),
            each.glocks.to_string(),
            each.requests.to_string(),
            percent(each.hit_rate()),
            each.demotions.to_string(),
            each.callbacks.to_string(),
        ]);
    }
    let mut text = if all.caches.is_empty() {
        "No session caches glocks.\n".to_owned()
    } else {
        table.to_string()
    };
    for one in &all.silent {
        let _ = writeln!(
            text,
            "{} ({}) did not respond in time",
            one.name, one.session
        );
    }
    text
}

/// Formats a fraction as a percentage. Rounds down, so that only exactly 1 shows as 100 %.
pub(crate) fn percent(part: Option<f64>) -> String {
    or_dash(part.map(|part| format!("{:.1} %", (part * 1000.0).floor() / 10.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cache_and_each_silent_node_has_a_line() {
        let cache = Cache {
            session: 4,
            session_name: "node1".into(),
            lockspace: "volume".into(),
            glocks: 8,
            requests: 30_000,
            hits: 29_999,
            demotions: 17,
            callbacks: 12,
        };
        let idle = Cache {
            session: 12,
            session_name: "node2".into(),
            lockspace: "volume".into(),
            ..Cache::default()
        };
        let silent = inspect::SilentSession {
            session: 13,
            name: "node3".into(),
        };
        let all = Caches {
            caches: vec![cache, idle],
            silent: vec![silent],
        };
        let expected = "\
SESSION  NAME   LOCKSPACE  GLOCKS  REQUESTS    HITS  DEMOTIONS  CALLBACKS
      4  node1  volume          8     30000  99.9 %         17         12
     12  node2  volume          0         0       -          0          0
node3 (13) did not respond in time
";
        assert_eq!(text(&all), expected);
        assert_eq!(text(&Caches::default()), "No session caches glocks.\n");
        assert_eq!(percent(Some(1.0)), "100.0 %");
    }
}
