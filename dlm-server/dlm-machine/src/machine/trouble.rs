//! What a lock server knows about bad links and absent sessions, for the status, the log and the metrics.

use dlm_core::{ServerId, SessionId, Tick};

use super::ServerMachine;

/// The maximum number of problems that a server reports. Problems with other servers are listed first.
const TROUBLES_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// `unreachable`, `late`, `aside`, `silent` (an unresponsive session), `missing`, `copied` or `relayed`.
    pub kind: &'static str,
    /// The other end of the link: `server N`, or a session's name and number.
    pub peer: String,
    /// A sentence for the operator.
    pub text: String,
}

impl ServerMachine {
    #[must_use]
    pub fn troubles(&self, now: Tick) -> Vec<Trouble> {
        let aside = self
            .leader
            .filter(|_| self.stands_aside())
            .map(|leader| Trouble {
                kind: "aside",
                peer: format!("server {}", leader.0),
                text: match self.damped_us().div_ceil(1_000_000) {
                    0 => "it takes no slots because its lease renewals arrive too late".into(),
                    seconds => format!(
                        "it takes no slots for another {seconds} s, because it keeps losing its lease"
                    ),
                },
            });
        let silent = self
            .coordinator
            .iter()
            .flat_map(|it| it.unresponsive.list(it.counted_time(now)));
        let silent = silent.filter_map(|(session, left_us, grace_us)| {
            let [left, grace] = [left_us, grace_us].map(|us| us.div_ceil(1_000_000));
            let fate = match grace {
                0 => format!("will be declared dead in {left} s, or as soon as its locks are needed"),
                _ => format!("keeps its locks for at least another {grace} s, because of a cluster-wide outage"),
            };
            let advice = format!("if its host is off, run dlm fence confirm {}", session.0);
            // `dlm status` recognizes an unresponsive session by the words "is silent".
            let text = format!("is silent (unresponsive), and {fate}; {advice}");
            self.session_trouble("silent", session, &text)
        });
        let missing = self.missing_sessions().filter_map(|session| {
            let text = "cannot reach this server, where other sessions need its locks, and will be evicted";
            self.session_trouble("missing", session, text)
        });
        let copied = self.absent_with_copies().into_iter().filter_map(|session| {
            let text = "has not reported its locks since a server was lost; the recovering slots serve \
                        all requests that cannot conflict with them";
            self.session_trouble("copied", session, text)
        });
        let relayed = self.streams.relayed().filter_map(|(session, relay)| {
            let text = format!(
                "cannot reach this server directly, and goes through server {}",
                relay.0
            );
            self.session_trouble("relayed", session, &text)
        });
        let servers = self
            .other_members()
            .filter_map(|server| self.server_trouble(server));
        let all = servers
            .chain(aside)
            .chain(silent)
            .chain(missing)
            .chain(copied)
            .chain(relayed);
        all.take(TROUBLES_MAX).collect()
    }

    fn server_trouble(&self, server: ServerId) -> Option<Trouble> {
        let peer = format!("server {}", server.0);
        let (kind, text) = match self.lateness_us(server).map(|us| us / 1000) {
            Some(ms) => {
                let lease_ms = (5 * ms).next_multiple_of(100);
                let advice =
                    format!("if all links are that slow, raise server-lease-ms to {lease_ms}");
                (
                    "late",
                    format!("{peer} is late, and takes {ms} ms to reply; {advice}"),
                )
            }
            None if self.is_unreachable(server) => {
                ("unreachable", format!("it cannot reach {peer}"))
            }
            None => return None,
        };
        Some(Trouble { kind, peer, text })
    }

    fn session_trouble(
        &self,
        kind: &'static str,
        session: SessionId,
        rest: &str,
    ) -> Option<Trouble> {
        let known = self
            .state
            .sessions()
            .get(&session)
            .filter(|it| it.is_live())?;
        let peer = format!("{} ({})", known.name, session.0);
        let text = format!("{peer} {rest}");
        Some(Trouble { kind, peer, text })
    }
}
