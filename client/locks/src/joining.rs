//! A client's progress in joining the lock servers: the session's random identity, the attempts so far, when to give
//! up, and which error to report then.

use std::io;

use dlm_core::cluster::{CommandRefusal, Endpoint};
use dlm_core::{SessionId, Tick};
use glock_core::session::call::CallAnswer;
use rustix::io::retry_on_intr;
use rustix::rand::{GetRandomFlags, getrandom};
use tokio::sync::oneshot;

use crate::channels::CallFailure;
use crate::endpoints::Servers;
use crate::error::{ConnectError, Tried};
use crate::limits::CHANNELS_MAX;

/// The progress of `Client::connect`.
pub(crate) struct Joining {
    pub(crate) servers: Servers,
    tried: Vec<(Endpoint, String)>,
    /// Servers whose transport has failed.
    unreachable: Vec<Endpoint>,
    /// Whether any server has replied, or is only slow and may still reply.
    reached: bool,
    /// The cluster has reported that it has no room for a session.
    full: bool,
    pub(crate) until: Tick,
    caller: oneshot::Sender<Result<SessionId, ConnectError>>,
}

impl Joining {
    pub(crate) const fn new(
        servers: Servers,
        until: Tick,
        caller: oneshot::Sender<Result<SessionId, ConnectError>>,
    ) -> Self {
        Self {
            servers,
            tried: Vec::new(),
            unreachable: Vec::new(),
            reached: false,
            full: false,
            until,
            caller,
        }
    }

    /// Records the result of a call.
    pub(crate) fn tried(&mut self, endpoint: &Endpoint, answer: &Result<CallAnswer, CallFailure>) {
        let why = match answer {
            Err(CallFailure::Failed(why)) => {
                if !self.unreachable.contains(endpoint) {
                    self.unreachable.push(endpoint.clone());
                }
                why.clone()
            }
            other => {
                self.reached = true;
                self.full |= *other == Ok(CallAnswer::Refused(CommandRefusal::Sessions));
                match other {
                    Err(_) => "it did not reply in time".to_owned(),
                    Ok(CallAnswer::NotLeader(None)) => "it knows of no leader".to_owned(),
                    Ok(CallAnswer::NotLeader(Some(leader))) => {
                        format!("it names {leader} as the leader")
                    }
                    Ok(CallAnswer::Refused(why)) => why.to_string(),
                    Ok(_) => return,
                }
            }
        };
        if let Some(known) = self.tried.iter_mut().find(|(each, _)| each == endpoint) {
            known.1 = why;
        } else if self.tried.len() < CHANNELS_MAX {
            self.tried.push((endpoint.clone(), why));
        }
    }

    /// Returns whether all servers are unreachable.
    pub(crate) fn are_all_unreachable(&self) -> bool {
        let mut servers = self.servers.endpoints().iter();
        !self.reached && servers.all(|server| self.unreachable.contains(server))
    }

    pub(crate) fn joined(self, session: SessionId) {
        // If the caller has stopped waiting, the session has no handle and closes.
        let _ = self.caller.send(Ok(session));
    }

    pub(crate) fn refused(self, why: CommandRefusal) {
        let servers = self.servers.to_string();
        let _ = self
            .caller
            .send(Err(ConnectError::Refused { servers, why }));
    }

    pub(crate) fn denied(self, why: String) {
        let _ = self.caller.send(Err(ConnectError::Tls { why }));
    }

    /// Fails `Client::connect` with the error that best describes the attempts.
    pub(crate) fn given_up(self) {
        if self.full {
            return self.refused(CommandRefusal::Sessions);
        }
        let hopeless = self.are_all_unreachable();
        let mut tried: Vec<_> = self
            .tried
            .into_iter()
            .map(|(endpoint, why)| (endpoint.to_string(), why))
            .collect();
        if tried.is_empty() {
            let all = self.servers.endpoints().iter();
            tried.extend(all.map(|each| (each.to_string(), "it was not contacted".to_owned())));
        }
        let tried = Tried(tried);
        let error = if hopeless {
            ConnectError::Unreachable { tried }
        } else {
            ConnectError::Silent { tried }
        };
        let _ = self.caller.send(Err(error));
    }
}

/// The random numbers of a new session.
#[derive(Clone, Copy, Debug)]
pub struct Drawn {
    /// The secret that identifies the session's requests.
    pub nonce: u128,
    /// Spreads the retries of many clients over time.
    pub seed: u64,
}

/// Reads the numbers from the kernel.
///
/// # Errors
/// If the kernel has no source of randomness.
pub fn draw() -> io::Result<Drawn> {
    let mut nonce = [0; 16];
    let mut seed = [0; 8];
    // Reads of this size are never short.
    retry_on_intr(|| getrandom(&mut nonce, GetRandomFlags::empty()))?;
    retry_on_intr(|| getrandom(&mut seed, GetRandomFlags::empty()))?;
    Ok(Drawn {
        nonce: u128::from_le_bytes(nonce),
        seed: u64::from_le_bytes(seed),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    type Joined = oneshot::Receiver<Result<SessionId, ConnectError>>;

    fn joining(list: &str) -> (Joining, Joined) {
        let (caller, joined) = oneshot::channel();
        let servers = Servers::parse(list).unwrap();
        (Joining::new(servers, Tick(0), caller), joined)
    }

    fn refused() -> Result<CallAnswer, CallFailure> {
        Err(CallFailure::Failed("Connection refused".into()))
    }

    fn error_text(mut joined: Joined) -> String {
        let text = joined.try_recv().unwrap().unwrap_err().to_string();
        assert_eq!(text.lines().count(), 1, "{text}");
        text
    }

    #[test]
    fn join_fails_and_names_all_servers_if_none_is_reachable() {
        let (mut joining, joined) = joining("a:1,b:2");
        let (a, b) = (Endpoint::lossy("a:1"), Endpoint::lossy("b:2"));
        joining.tried(&a, &refused());
        joining.tried(&a, &refused());
        assert!(!joining.are_all_unreachable());
        joining.tried(&b, &refused());
        assert!(joining.are_all_unreachable());
        joining.given_up();
        let text = error_text(joined);
        let tried = "at a:1 (Connection refused), b:2 (Connection refused);";
        assert!(text.contains(tried), "{text}");
    }

    #[test]
    fn full_cluster_is_reported_as_a_refusal() {
        let (mut joining, joined) = joining("a:1");
        let full = Ok(CallAnswer::Refused(CommandRefusal::Sessions));
        joining.tried(&Endpoint::lossy("a:1"), &full);
        joining.given_up();
        assert!(error_text(joined).contains("refused the session"));
    }

    #[test]
    fn a_server_that_is_slow_or_has_no_leader_is_waited_for() {
        for answer in [Err(CallFailure::Late), Ok(CallAnswer::NotLeader(None))] {
            let (mut joining, joined) = joining("a:1,b:2");
            let (a, b) = (Endpoint::lossy("a:1"), Endpoint::lossy("b:2"));
            joining.tried(&a, &answer);
            joining.tried(&b, &refused());
            joining.tried(&a, &refused());
            assert!(!joining.are_all_unreachable());
            joining.tried(&a, &answer);
            joining.given_up();
            let text = error_text(joined);
            assert!(text.contains("within 10 s: a:1 (it "), "{text}");
        }
    }

    #[test]
    fn sessions_get_distinct_nonces_and_seeds() {
        let (one, other) = (draw().unwrap(), draw().unwrap());
        assert!(one.nonce != other.nonce && one.nonce != 0);
        assert_ne!(one.seed, other.seed);
    }
}
