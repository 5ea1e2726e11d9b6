//! The cache hooks (sync, invalidate) and the DLM request flags that each change of a glock's state needs. The tables
//! are the specification.

use dlm_core::RequestFlags;

use super::flags::HolderFlags;
use super::state::State;

/// The hooks that run before a change is sent to the lock manager, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Write back dirty data.
    pub(crate) sync: bool,
    /// Drop the data that the new state may not cache.
    pub(crate) invalidate: bool,
}

const NO: Plan = Plan {
    sync: false,
    invalidate: false,
};
const SYNC: Plan = Plan {
    sync: true,
    invalidate: false,
};
const DROP: Plan = Plan {
    sync: false,
    invalidate: true,
};
const BOTH: Plan = Plan {
    sync: true,
    invalidate: true,
};

/// Rows are the old state and columns the new one, as in gfs2's transition summary for inodes.
///
/// gfs2 calls its sync hook before every change. Only EX can have dirty data, so ours runs only on leaving EX.
const PLANS: [[Plan; 4]; 4] = [
    //  UN    SH    DF    EX
    [NO, NO, NO, NO],       // UN: nothing is cached
    [DROP, NO, DROP, NO],   // SH: clean data and metadata
    [DROP, NO, NO, NO],     // DF: metadata
    [BOTH, SYNC, BOTH, NO], // EX: dirty data and metadata
];

/// Returns the hooks to run before the change from `from` to `to`.
pub(crate) const fn plan(from: State, to: State) -> Plan {
    PLANS[from as usize][to as usize]
}

/// Returns the flags of the message that requests `to` for a holder with `flags`.
///
/// As in gfs2, a trylock does not queue at the master, and a blocking conversion that is not downward queues behind
/// earlier conversions.
pub(crate) fn promote_flags(
    linked: bool,
    from: State,
    to: State,
    flags: HolderFlags,
) -> RequestFlags {
    if flags.contains(HolderFlags::TRY_1CB) {
        RequestFlags::NOQUEUE | RequestFlags::NOQUEUEBAST
    } else if flags.contains(HolderFlags::TRY) {
        RequestFlags::NOQUEUE
    } else if linked && !from.mode().is_down_to(to.mode()) {
        RequestFlags::QUECVT
    } else {
        RequestFlags::empty()
    }
}

/// Returns the flags of the message that demotes to `to`.
///
/// A demotion never waits. Nearly all are downward and granted at once. One between SH and DF that cannot be granted at
/// once goes to UN instead. `queued_demotion.rs` has gfs2's way, which lets it wait at the master.
pub(crate) fn demote_flags(from: State, to: State) -> RequestFlags {
    if from.mode().is_down_to(to.mode()) {
        RequestFlags::empty()
    } else {
        RequestFlags::NOQUEUE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [State; 4] = [State::Un, State::Sh, State::Df, State::Ex];

    #[test]
    fn leaving_ex_writes_back_and_nothing_else_does() {
        for from in ALL {
            for to in ALL {
                assert_eq!(
                    plan(from, to).sync,
                    from == State::Ex && to != State::Ex,
                    "{from} {to}"
                );
            }
        }
    }

    #[test]
    fn data_is_dropped_whenever_it_may_not_be_cached_any_more() {
        let caches_data = |s: State| matches!(s, State::Sh | State::Ex);
        let caches_metadata = |s: State| s != State::Un;
        for from in ALL {
            for to in ALL {
                let drops = (caches_data(from) && !caches_data(to))
                    || (caches_metadata(from) && !caches_metadata(to));
                assert_eq!(plan(from, to).invalidate, drops, "{from} {to}");
            }
        }
    }

    #[test]
    fn only_a_blocking_promotion_may_wait_at_the_master() {
        use HolderFlags as H;
        use RequestFlags as R;
        use State::{Ex, Sh, Un};
        for (linked, from, to, holder, expected) in [
            (true, Sh, Ex, H::TRY_1CB, R::NOQUEUE | R::NOQUEUEBAST),
            (true, Sh, Ex, H::TRY, R::NOQUEUE),
            (true, Sh, Ex, H::empty(), R::QUECVT),
            (false, Un, Ex, H::empty(), R::empty()),
            (true, Ex, Sh, H::EXACT, R::empty()),
        ] {
            assert_eq!(promote_flags(linked, from, to, holder), expected);
        }
        assert_eq!(demote_flags(Sh, State::Df), R::NOQUEUE);
        assert_eq!(demote_flags(Ex, State::Df), R::empty());
    }
}
