//! The four states of a glock, and their lock modes.

use core::fmt;

use dlm_core::Mode;

/// What a node may do under a glock. The words and the mapping to lock modes are gfs2's.
///
/// The variants are not ordered by strength: `Df` and `Sh` exclude each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// Unlocked: nothing may be cached (NL).
    Un,
    /// Shared: clean data and metadata may be cached (PR).
    Sh,
    /// Deferred: direct I/O's shared state; metadata may be cached, data may not (CW).
    Df,
    /// Exclusive: everything may be cached, dirty too (EX).
    Ex,
}

impl State {
    /// Returns the lock mode for this state.
    #[must_use]
    pub const fn mode(self) -> Mode {
        match self {
            Self::Un => Mode::Nl,
            Self::Sh => Mode::Pr,
            Self::Df => Mode::Cw,
            Self::Ex => Mode::Ex,
        }
    }

    /// Returns the state for a lock mode, or `None` for CR and PW, which glocks never request.
    #[must_use]
    pub const fn of_mode(mode: Mode) -> Option<Self> {
        match mode {
            Mode::Nl => Some(Self::Un),
            Mode::Pr => Some(Self::Sh),
            Mode::Cw => Some(Self::Df),
            Mode::Ex => Some(Self::Ex),
            Mode::Cr | Mode::Pw => None,
        }
    }

    /// Returns the state to demote to, so that another node can be granted `wanted`. As in gfs2, that is UN for EX, DF
    /// for CW, and SH for PR.
    #[must_use]
    pub const fn demote_for(wanted: Mode) -> Self {
        match wanted {
            Mode::Pr | Mode::Cr | Mode::Nl => Self::Sh,
            Mode::Cw => Self::Df,
            Mode::Pw | Mode::Ex => Self::Un,
        }
    }

    /// Returns whether `self` allows everything that `wanted` allows. Each state covers itself and UN, and EX covers
    /// all.
    #[must_use]
    pub const fn covers(self, wanted: Self) -> bool {
        matches!(
            (self, wanted),
            (_, Self::Un) | (Self::Ex, _) | (Self::Sh, Self::Sh) | (Self::Df, Self::Df)
        )
    }

    /// Returns the weakest state that covers both.
    #[must_use]
    pub const fn join(self, other: Self) -> Self {
        if self.covers(other) {
            self
        } else if other.covers(self) {
            other
        } else {
            Self::Ex
        }
    }

    /// Returns the two-letter name that gfs2 prints.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Un => "UN",
            Self::Sh => "SH",
            Self::Df => "DF",
            Self::Ex => "EX",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    const ALL: [State; 4] = [State::Un, State::Sh, State::Df, State::Ex];

    #[test]
    fn a_state_that_covers_another_excludes_at_least_as_much() {
        for a in ALL {
            for b in ALL {
                if a.covers(b) {
                    assert!(
                        Mode::ALL
                            .iter()
                            .all(|&m| !a.mode().compatible(m) || b.mode().compatible(m)),
                        "{a} {b}"
                    );
                }
                assert!(a.join(b).covers(a) && a.join(b).covers(b));
                assert_eq!(a.join(b), b.join(a));
            }
        }
        assert_eq!(State::Sh.join(State::Df), State::Ex);
    }

    #[test]
    fn states_and_modes_round_trip() {
        let states: Vec<State> = Mode::ALL.into_iter().filter_map(State::of_mode).collect();
        let modes: Vec<Mode> = states.iter().map(|state| state.mode()).collect();
        assert_eq!(modes, [Mode::Nl, Mode::Cw, Mode::Pr, Mode::Ex]);
    }

    #[test]
    fn the_demotion_target_is_compatible_with_the_wanted_mode() {
        for wanted in [Mode::Pr, Mode::Cw, Mode::Ex] {
            assert!(
                State::demote_for(wanted).mode().compatible(wanted),
                "{wanted}"
            );
        }
    }
}
