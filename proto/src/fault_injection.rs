//! Network faults that tests inject on the links between members of a cluster.

use std::fmt;
use std::str::FromStr;

use dlm_core::ServerId;

use crate::error::WireError;
pub use crate::limits::FAULT_DELAY_US_MAX;
use crate::name::Name;

/// One end of a link. As text, `2` is a server, `node1` a session and `client` every session; `session:2` is the
/// session named `2`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Member {
    /// A server of the cluster.
    Server(ServerId),
    /// A session, by name.
    Session(Name),
    /// All sessions.
    Sessions,
}

/// The text for [`Member::Sessions`].
const SESSIONS: &str = "client";
/// Marks a session name that would otherwise parse as another kind of member.
const SESSION_PREFIX: &str = "session:";

impl Member {
    /// Returns whether this member includes `other`, which is one server or one session.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self == other || (*self == Self::Sessions && !matches!(other, Self::Server(_)))
    }
}

impl FromStr for Member {
    type Err = WireError;

    fn from_str(text: &str) -> Result<Self, WireError> {
        if let Some(name) = text.strip_prefix(SESSION_PREFIX) {
            return Ok(Self::Session(Name::new(name)?));
        }
        match text.parse() {
            Ok(0) => Err(WireError::FaultServer),
            Ok(number) => Ok(Self::Server(ServerId(number))),
            Err(_) if text == SESSIONS => Ok(Self::Sessions),
            Err(_) => Ok(Self::Session(Name::new(text)?)),
        }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(server) => write!(f, "{}", server.0),
            Self::Sessions => f.write_str(SESSIONS),
            Self::Session(name) => {
                let text = name.as_str();
                let other = text == SESSIONS
                    || text.starts_with(SESSION_PREFIX)
                    || text.parse::<u64>().is_ok();
                let prefix = if other { SESSION_PREFIX } else { "" };
                write!(f, "{prefix}{text}")
            }
        }
    }
}

/// The effect on a link's traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// Bytes arrive late but in order.
    Delay {
        /// At most [`FAULT_DELAY_US_MAX`].
        us: u64,
    },
    /// Connections succeed but carry nothing, as if the peer's process were stopped.
    Stall,
    /// A network partition: new connections fail, and bytes are held back until the link is healed.
    Cut,
    /// New connections fail, and bytes are lost. A connection that lost bytes is closed when the fault ends, since
    /// TCP could not continue it either.
    Drop,
}

/// The kinds of faults: a link has at most one of each in a direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultKind {
    /// [`Fault::Delay`].
    Delay,
    /// [`Fault::Stall`].
    Stall,
    /// [`Fault::Cut`].
    Cut,
    /// [`Fault::Drop`].
    Drop,
}

impl FaultKind {
    /// Returns the name used in JSON output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Delay => "delay",
            Self::Stall => "stall",
            Self::Cut => "cut",
            Self::Drop => "drop",
        }
    }
}

impl Fault {
    #[must_use]
    pub const fn kind(self) -> FaultKind {
        match self {
            Self::Delay { .. } => FaultKind::Delay,
            Self::Stall => FaultKind::Stall,
            Self::Cut => FaultKind::Cut,
            Self::Drop => FaultKind::Drop,
        }
    }
}

/// A request to inject a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Injection {
    pub from: Member,
    pub to: Member,
    /// Whether the opposite direction stays unaffected.
    pub one_way: bool,
    pub fault: Fault,
    /// `None` means until it is healed.
    pub for_us: Option<u64>,
    /// If set, the server does not forward the request to the others.
    pub here_only: bool,
}

/// A request to heal faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Healing {
    /// The link to heal in both directions. `None` heals all links.
    pub link: Option<(Member, Member)>,
    /// If set, the server does not forward the request to the others.
    pub here_only: bool,
}

/// A fault that a server enforces in one direction of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveFault {
    pub from: Member,
    pub to: Member,
    pub fault: Fault,
    /// `None` means until it is healed.
    pub left_us: Option<u64>,
}

/// A server that did not accept a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missed {
    pub server: ServerId,
    pub why: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_round_trips_as_text() {
        let session = |name: &str| Member::Session(Name::new(name).unwrap());
        for (text, member) in [
            ("1", Member::Server(ServerId(1))),
            ("node1", session("node1")),
            ("client", Member::Sessions),
            ("session:2", session("2")),
            ("session:client", session("client")),
            ("session:session:x", session("session:x")),
        ] {
            assert_eq!(text.parse(), Ok(member.clone()), "{text}");
            assert_eq!(member.to_string(), text);
        }
        assert_eq!("0".parse::<Member>(), Err(WireError::FaultServer));
        for nobody in ["", "session:", "a\nb"] {
            assert!(nobody.parse::<Member>().is_err(), "{nobody:?}");
        }
    }

    #[test]
    fn the_member_for_all_sessions_covers_sessions_but_no_server() {
        let one: Member = "node1".parse().unwrap();
        let server = Member::Server(ServerId(1));
        assert!(Member::Sessions.covers(&one) && !one.covers(&Member::Sessions));
        assert!(!Member::Sessions.covers(&server) && server.covers(&server));
    }
}
