//! Tests that our lock table matches kernel behaviour that looks accidental, because programs may depend on it. Scripts
//! use fs/dlm's terms. In `lock 2 b R EX > lkid a!EX`, client 2 requests lock `b` on resource `R`, the call returns a
//! lock id, and lock `a` gets a blocking callback for EX. `a(0)` is a completion with status 0. `a(0 "X")` has read the
//! value block that `lvb=X` stored.

use super::script::play;

#[test]
fn a_cancel_is_remembered_until_the_next_conversion() {
    play(
        r#"
        lock 1 a R PR > lkid a(0)
        lock 2 b R PR > lkid b(0)
        conv 2 b EX   > 0 a!EX
        cancel 2 b    > 0 b(-DLM_ECANCEL)
        cancel 2 b    > -EINVAL
        conv 2 b PR   > 0 b(0)
        cancel 2 b    > 0
        "#,
    );
}

#[test]
fn forceunlock_on_the_request_makes_a_forced_unlock_fail() {
    play(
        r#"
        lock 1 a R EX FORCEUNLOCK > lkid a(0)
        unlock 1 a FORCEUNLOCK    > -EINVAL
        unlock 1 a                > 0 a(-DLM_EUNLOCK)
        "#,
    );
}

/// A request that reads a value block that was never stored does not get `VALNOTVALID` either.
#[test]
fn valnotvalid_is_set_on_non_reading_conversions_but_not_without_valblk() {
    play(
        r#"
        lock 9 w R EX VALBLK > lkid w(0 "")
        conv 9 w NL IVVALBLK > 0 w(0)
        lock 1 a R PR        > lkid a(0)
        lock 2 b R PR VALBLK > lkid b(0 "")
        conv 1 a NL          > 0 a(0 VALNOTVALID)
        conv 2 b NL          > 0 b(0 VALNOTVALID "")
        "#,
    );
}

/// The lock stores values after its next conversion, which need not carry `VALBLK`.
#[test]
fn a_refused_valblk_conversion_lets_the_lock_store_later() {
    play(
        r#"
        lock 9 k R NL VALBLK       > lkid k(0 "")
        lock 1 a R EX              > lkid a(0)
        conv 1 a EX VALBLK CANCEL  > -EINVAL
        unlock 1 a VALBLK lvb=NEWV > 0 a(-DLM_EUNLOCK)
        lock 2 b R EX              > lkid b(0)
        conv 2 b EX VALBLK CANCEL  > -EINVAL
        conv 2 b EX                > 0 b(0)
        unlock 2 b VALBLK lvb=NEWV > 0 b(-DLM_EUNLOCK)
        conv 9 k CR VALBLK         > 0 k(0 "NEWV")
        "#,
    );
}

#[test]
fn unlock_without_valblk_stores_if_the_last_operation_had_it() {
    play(
        r#"
        lock 9 k R NL VALBLK > lkid k(0 "")
        lock 1 a R EX VALBLK > lkid a(0 "")
        unlock 1 a lvb=NEWV  > 0 a(-DLM_EUNLOCK)
        conv 9 k CR VALBLK   > 0 k(0 "NEWV")
        "#,
    );
}

#[test]
fn unlock_with_valblk_stores_nothing_through_a_lock_that_never_had_it() {
    play(
        r#"
        lock 9 k R NL VALBLK       > lkid k(0 "")
        lock 1 a R EX              > lkid a(0)
        unlock 1 a VALBLK lvb=NEWV > 0 a(-DLM_EUNLOCK)
        conv 9 k CR VALBLK         > 0 k(0 "")
        "#,
    );
}

#[test]
fn a_conversion_from_pw_to_ex_reads() {
    play(
        r#"
        lock 1 a R PW VALBLK       > lkid a(0 "")
        conv 1 a PW VALBLK lvb=ONE > 0 a(0)
        conv 1 a EX VALBLK lvb=TWO > 0 a(0 "ONE")
        conv 1 a NL VALBLK lvb=SIX > 0 a(0)
        lock 2 b R NL VALBLK       > lkid b(0 "SIX")
        "#,
    );
}

/// The value itself is dropped with the resource.
#[test]
fn the_invalid_mark_outlives_the_resource_for_ten_seconds() {
    play(
        r#"
        lock 1 a R EX VALBLK        > lkid a(0 "")
        conv 1 a EX VALBLK lvb=INIT > 0 a(0)
        unlock 1 a IVVALBLK         > 0 a(-DLM_EUNLOCK)
        wait 5000                   > 0
        lock 2 b R PR VALBLK        > lkid b(0 "")
        conv 2 b NL                 > 0 b(0 VALNOTVALID "")
        unlock 2 b                  > 0 b(-DLM_EUNLOCK)
        wait 11000                  > 0
        lock 3 c R PR VALBLK        > lkid c(0 "")
        conv 3 c NL                 > 0 c(0 "")
        "#,
    );
}

/// The request waits although it is compatible with all holders when it arrives.
#[test]
fn a_grantable_headque_request_waits_for_the_next_change() {
    play(
        r#"
        lock 1 a R PR         > lkid a(0)
        lock 2 b R EX         > lkid a!EX
        lock 3 c R PR HEADQUE > lkid
        lock 4 d R NL         > lkid
        unlock 2 b            > 0 b(-DLM_EUNLOCK) c(0) d(0)
        "#,
    );
}

/// The callback names that mode even if its request is far back in the queue.
#[test]
fn a_blocking_callback_names_the_strongest_waiting_mode() {
    play(
        r#"
        lock 1 a R EX > lkid a(0)
        lock 2 b R CR > lkid a!CR
        lock 3 c R PR > lkid a!PR
        lock 4 d R EX > lkid a!EX
        conv 1 a PR   > 0 a(0) b(0) c(0) c!EX b!EX a!EX
        "#,
    );
}

/// A PR holder that got a callback for EX gets none for CW, although it blocks both.
#[test]
fn blocking_callbacks_compare_modes_by_number() {
    play(
        r#"
        lock 1 a R PR > lkid a(0)
        lock 2 b R EX > lkid a!EX
        lock 3 c R CW > lkid
        "#,
    );
}

#[test]
fn a_conversion_that_waits_for_itself_gets_a_callback_for_its_own_mode() {
    play(
        r#"
        lock 1 x R PR        > lkid x(0)
        lock 2 b R PR        > lkid b(0)
        lock 3 m R NL        > lkid m(0)
        lock 4 n R NL        > lkid n(0)
        conv 3 m CW          > 0 b!CW x!CW
        conv 4 n CW          > 0 b!CW x!CW
        conv 1 x EX NODLCKWT > 0 b!EX
        cancel 3 m           > 0 m(-DLM_ECANCEL) x!EX
        "#,
    );
}

#[test]
fn an_alternative_is_withheld_from_a_conversion_that_waits_for_itself() {
    play(
        r#"
        lock 1 x R PR            > lkid x(0)
        lock 2 a R CR            > lkid a(0)
        lock 3 b R PR            > lkid b(0)
        lock 4 n R NL            > lkid n(0)
        conv 4 n CW              > 0 b!CW x!CW
        conv 2 a CW QUECVT ALTPR > 0 b!CW x!CW
        conv 1 x EX NODLCKWT     > 0 b!EX
        cancel 4 n               > 0 n(-DLM_ECANCEL) x!EX
        "#,
    );
}

#[test]
fn adoption_takes_any_flags() {
    play(
        r#"
        lock 1 a R EX PERSISTENT                                       > lkid a(0)
        close 1                                                        > 0
        lock 2 a R EX ORPHAN QUECVT CANCEL CONVDEADLK EXPEDITE NOQUEUE > lkid
        cancel 2 a                                                     > -EINVAL
        "#,
    );
}

/// The events go to the client that requested the lock.
#[test]
fn any_client_may_use_any_lock() {
    play(
        r#"
        lock 1 a R EX > lkid a(0)
        conv 2 a PR   > 0 a(0)
        unlock 2 a    > 0 a(-DLM_EUNLOCK)
        "#,
    );
}
