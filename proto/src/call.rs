//! Converts between `CallAnswer`, the lock server's reply to any call of its cluster service, and each gRPC method's
//! typed outcome.
//!
//! A server converts its reply to a [`CallOutcome`] and encodes the outcome:
//! `render::join_reply(CallOutcome::try_from(answer)?)`. A client does the reverse:
//! `CallAnswer::from(convert::join_reply(reply)?)`.

use dlm_core::call::CallAnswer;
use dlm_core::link::SlotMap;
use thiserror::Error;

use crate::cluster::{Alive, CallOutcome, Joined, Opened};

/// The reply does not match the call's method: the server has mixed up two calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the reply belongs to a different call; this is a bug in the server, try another server")]
pub struct OtherCall;

impl<T> CallOutcome<T> {
    /// Converts the replies that all methods share, and passes any other reply to `done`. A failed call becomes "no
    /// known leader", so that the client retries.
    fn from_answer(
        answer: CallAnswer,
        done: impl FnOnce(CallAnswer) -> Option<T>,
    ) -> Result<Self, OtherCall> {
        match answer {
            CallAnswer::NotLeader(leader) => Ok(Self::Leader(leader)),
            CallAnswer::Failed => Ok(Self::Leader(None)),
            CallAnswer::Refused(why) => Ok(Self::Refused(why)),
            answer => done(answer).map(Self::Done).ok_or(OtherCall),
        }
    }

    fn into_answer(self, done: impl FnOnce(T) -> CallAnswer) -> CallAnswer {
        match self {
            Self::Done(what) => done(what),
            Self::Leader(leader) => CallAnswer::NotLeader(leader),
            Self::Refused(why) => CallAnswer::Refused(why),
        }
    }
}

impl TryFrom<CallAnswer> for CallOutcome<Joined> {
    type Error = OtherCall;

    fn try_from(answer: CallAnswer) -> Result<Self, OtherCall> {
        Self::from_answer(answer, |answer| match answer {
            CallAnswer::Joined {
                session,
                joined,
                version,
                lease_us,
            } => Some(Joined {
                session,
                joined,
                version,
                lease_us,
            }),
            _ => None,
        })
    }
}

impl TryFrom<CallAnswer> for CallOutcome<Alive> {
    type Error = OtherCall;

    fn try_from(answer: CallAnswer) -> Result<Self, OtherCall> {
        Self::from_answer(answer, |answer| match answer {
            CallAnswer::Alive { map_index, replays } => Some(Alive { map_index, replays }),
            _ => None,
        })
    }
}

impl TryFrom<CallAnswer> for CallOutcome<Opened> {
    type Error = OtherCall;

    fn try_from(answer: CallAnswer) -> Result<Self, OtherCall> {
        Self::from_answer(answer, |answer| match answer {
            CallAnswer::Opened {
                lockspace,
                options,
                replays,
            } => Some(Opened {
                lockspace,
                options,
                replays,
            }),
            _ => None,
        })
    }
}

impl TryFrom<CallAnswer> for CallOutcome<SlotMap> {
    type Error = OtherCall;

    fn try_from(answer: CallAnswer) -> Result<Self, OtherCall> {
        Self::from_answer(answer, |answer| match answer {
            CallAnswer::Map(map) => Some(map),
            _ => None,
        })
    }
}

impl TryFrom<CallAnswer> for CallOutcome<()> {
    type Error = OtherCall;

    fn try_from(answer: CallAnswer) -> Result<Self, OtherCall> {
        Self::from_answer(answer, |answer| (answer == CallAnswer::Done).then_some(()))
    }
}

impl From<CallOutcome<Joined>> for CallAnswer {
    fn from(answer: CallOutcome<Joined>) -> Self {
        answer.into_answer(|done| Self::Joined {
            session: done.session,
            joined: done.joined,
            version: done.version,
            lease_us: done.lease_us,
        })
    }
}

impl From<CallOutcome<Alive>> for CallAnswer {
    fn from(answer: CallOutcome<Alive>) -> Self {
        answer.into_answer(|done| Self::Alive {
            map_index: done.map_index,
            replays: done.replays,
        })
    }
}

impl From<CallOutcome<Opened>> for CallAnswer {
    fn from(answer: CallOutcome<Opened>) -> Self {
        answer.into_answer(|done| Self::Opened {
            lockspace: done.lockspace,
            options: done.options,
            replays: done.replays,
        })
    }
}

impl From<CallOutcome<SlotMap>> for CallAnswer {
    fn from(answer: CallOutcome<SlotMap>) -> Self {
        answer.into_answer(Self::Map)
    }
}

impl From<CallOutcome<()>> for CallAnswer {
    fn from(answer: CallOutcome<()>) -> Self {
        answer.into_answer(|()| Self::Done)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::strategies;

    proptest! {
        /// A successful reply converts for exactly one method. Every other reply converts for all methods.
        #[test]
        fn a_successful_answer_converts_for_one_method_only(answer in strategies::peer::call_answer()) {
            let taken = [
                CallOutcome::<Joined>::try_from(answer.clone()).map(CallAnswer::from),
                CallOutcome::<Alive>::try_from(answer.clone()).map(CallAnswer::from),
                CallOutcome::<Opened>::try_from(answer.clone()).map(CallAnswer::from),
                CallOutcome::<SlotMap>::try_from(answer.clone()).map(CallAnswer::from),
                CallOutcome::<()>::try_from(answer.clone()).map(CallAnswer::from),
            ];
            let (answer, of_all) = match answer {
                CallAnswer::Failed => (CallAnswer::NotLeader(None), true),
                CallAnswer::NotLeader(_) | CallAnswer::Refused(_) => (answer, true),
                answer => (answer, false),
            };
            let count = taken.iter().flatten().count();
            prop_assert_eq!(count, if of_all { taken.len() } else { 1 });
            prop_assert!(taken.into_iter().flatten().all(|one| one == answer));
        }
    }
}
