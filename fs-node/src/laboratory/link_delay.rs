//! Delays the messages between the nodes and the lock server of the demo or benchmark, as `dlm fault delay` does.

use std::fmt;
use std::str::FromStr;

use dlm_admin::fault_injection::{self, Fault, FaultOptions, Member};
use dlm_locks::Servers;
use serde::{Serialize, Serializer};

/// The longest one-way delay. At this delay, handing over two glocks takes about a second.
const DELAY_MS_MAX: f64 = 100.0;

/// The time by which each message between a node and the lock server is delayed, in each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkDelay {
    us: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot change the delay of the link to the lock server: {0}")]
pub(crate) struct DelayError(String);

impl LinkDelay {
    pub(crate) const NONE: Self = Self { us: 0 };

    pub(crate) const fn from_ms(ms: u64) -> Self {
        Self { us: ms * 1000 }
    }

    pub(crate) const fn is_none(self) -> bool {
        self.us == 0
    }

    fn ms(self) -> f64 {
        self.us as f64 / 1000.0
    }

    /// Describes the delay for a heading.
    pub(crate) fn describe(self) -> String {
        if self.is_none() {
            "no link delay".into()
        } else {
            format!("{self} one-way link delay")
        }
    }

    /// Applies the delay to all clients of the single server at `endpoint`, which must allow injected faults.
    pub(crate) async fn apply(self, endpoint: &str) -> Result<(), DelayError> {
        let server = Servers::parse(endpoint).expect("the address of a server");
        let result = if self.is_none() {
            fault_injection::heal_here(&server, None).await
        } else {
            let options = FaultOptions {
                from: Member::Sessions,
                to: "1".parse().expect("a single server has the number 1"),
                one_way: false,
                fault: Fault::Delay { us: self.us },
                lasts: None,
            };
            fault_injection::inject_here(&server, options).await
        };
        result.map_err(|error| DelayError(error.to_string()))
    }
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
