//! Delays the messages between the nodes and the lock servers for the length of a run, as `dlm fault delay` does.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use dlm_admin::fault_injection::{self, Fault, FaultOptions, Member};
use dlm_locks::Servers;
use glockwork_runs::limits::DELAY_US_MAX;
use serde::{Serialize, Serializer};

use crate::error::WorkloadError;

const DELAY_MS_MAX: f64 = DELAY_US_MAX as f64 / 1000.0;

/// The time by which each message between a node and the lock server is delayed, in each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkDelay {
    pub us: u64,
}

impl LinkDelay {
    fn ms(self) -> f64 {
        self.us as f64 / 1000.0
    }

    /// Describes the delay for a heading.
    #[must_use]
    pub fn describe(self) -> String {
        match self.us {
            0 => "no link delay".into(),
            _ => format!("{self} one-way link delay"),
        }
    }

    /// Delays the messages of all clients of `servers`, which are given by their numbers. The servers end the delay by
    /// themselves once it `lasts` long enough, in case this process dies.
    ///
    /// # Errors
    /// [`WorkloadError`] if a server refuses, or if those links have a fault already, which the delay would replace.
    pub async fn inject(
        self,
        servers: &BTreeMap<u64, Servers>,
        lasts: Option<Duration>,
    ) -> Result<(), WorkloadError> {
        let clients = Member::Sessions.to_string();
        for server in servers.values() {
            // A server that does not allow faults has none.
            let faults = fault_injection::list(server).await.unwrap_or_default();
            if faults
                .iter()
                .any(|it| it.from == clients || it.to == clients)
            {
                let why = "the link to a lock server has an injected fault, so its delay cannot be set; run dlm fault heal";
                return Err(WorkloadError::Usage(why.into()));
            }
        }
        for (&number, server) in servers.iter().filter(|_| self.us > 0) {
            let options = FaultOptions {
                from: Member::Sessions,
                to: member(number),
                one_way: false,
                fault: Fault::Delay { us: self.us },
                lasts,
            };
            if let Err(error) = fault_injection::inject_here(server, options).await {
                self.heal(servers).await;
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Ends the delay. An unreachable server is skipped, because it ends the delay by itself.
    pub async fn heal(self, servers: &BTreeMap<u64, Servers>) {
        for (&number, server) in servers.iter().filter(|_| self.us > 0) {
            let link = (Member::Sessions, member(number));
            let _ = fault_injection::heal_here(server, Some(link)).await;
        }
    }
}

fn member(server: u64) -> Member {
    Member::Server(dlm_core::ServerId(server))
}

impl FromStr for LinkDelay {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.to_ascii_lowercase();
        match text.strip_suffix("ms").unwrap_or(&text).parse::<f64>() {
            Ok(ms) if (0.0..=DELAY_MS_MAX).contains(&ms) => Ok(Self {
                us: (ms * 1000.0).round() as u64,
            }),
            _ => Err(format!(
                "give milliseconds from 0 to {DELAY_MS_MAX}, written like 5, 5ms or 0.5"
            )),
        }
    }
}

impl fmt::Display for LinkDelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.ms())
    }
}

/// In JSON, a delay is a number of milliseconds.
impl Serialize for LinkDelay {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(self.ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_a_number_of_milliseconds_within_the_limit() {
        for (text, us) in [
            ("0", 0),
            ("0.4", 400),
            ("5", 5000),
            ("5MS", 5000),
            ("100ms", 100_000),
        ] {
            assert_eq!(text.parse(), Ok(LinkDelay { us }), "{text}");
        }
        for text in ["", "-1", "100.1", "nan", "inf", "5s", "0,5"] {
            assert!(text.parse::<LinkDelay>().is_err(), "{text}");
        }
    }
}
