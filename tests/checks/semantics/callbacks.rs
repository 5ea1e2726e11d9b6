//! Tests of the lock table's blocking callbacks: which holders get them, for which mode, and how many times. Scripts
//! use fs/dlm's terms. In `lock 2 b R EX > lkid a!EX`, client 2 requests lock `b` on resource `R`, the call returns a
//! lock id, and lock `a` gets a blocking callback for EX. `a(0)` is a completion with status 0.

use super::script::play;

/// Compatible holders get no callback.
#[test]
fn blocking_holders_get_callbacks_newest_first() {
    play(
        r#"
        lock 1 a R PR > lkid a(0)
        lock 2 b R PR > lkid b(0)
        lock 3 c R CR > lkid c(0)
        lock 4 d R NL > lkid d(0)
        lock 5 e R PW > lkid b!PW a!PW
        lock 6 f R EX > lkid c!EX b!EX a!EX
        "#,
    );
}

#[test]
fn a_holder_gets_another_callback_only_for_a_stronger_mode() {
    play(
        r#"
        lock 1 a R EX > lkid a(0)
        lock 2 b R CR > lkid a!CR
        lock 3 c R PR > lkid a!PR
        lock 4 d R PW > lkid a!PW
        lock 5 e R EX > lkid a!EX
        lock 6 f R CR > lkid
        "#,
    );
}

#[test]
fn a_grant_rearms_the_blocking_callback() {
    play(
        r#"
        lock 1 a R EX > lkid a(0)
        lock 2 b R PR > lkid a!PR
        conv 1 a EX   > 0 a(0) a!PR
        lock 3 c R PR > lkid
        "#,
    );
}

#[test]
fn a_new_holder_gets_a_callback_for_existing_waiters() {
    play(
        r#"
        lock 1 a R EX > lkid a(0)
        lock 2 b R PR > lkid a!PR
        lock 3 c R EX > lkid a!EX
        unlock 1 a    > 0 a(-DLM_EUNLOCK) b(0) b!EX
        "#,
    );
}

#[test]
fn a_converting_lock_gets_no_blocking_callback() {
    play(
        r#"
        lock 1 a R PR > lkid a(0)
        lock 2 b R PR > lkid b(0)
        conv 1 a EX   > 0 b!EX
        lock 4 d R EX > lkid
        unlock 2 b    > 0 b(-DLM_EUNLOCK) a(0) a!EX
        "#,
    );
}

#[test]
fn noqueue_sends_no_callback_without_noqueuebast() {
    play(
        r#"
        lock 1 a R PR                     > lkid a(0)
        lock 2 b R EX NOQUEUE             > lkid b(-EAGAIN)
        lock 3 c R EX NOQUEUE NOQUEUEBAST > lkid c(-EAGAIN) a!EX
        lock 4 d R EX NOQUEUE NOQUEUEBAST > lkid d(-EAGAIN)
        "#,
    );
}

#[test]
fn noqueuebast_sends_callbacks_to_converting_locks_too() {
    play(
        r#"
        lock 1 a R PR                     > lkid a(0)
        lock 2 b R PR                     > lkid b(0)
        conv 1 a EX                       > 0 b!EX
        lock 3 c R EX NOQUEUE NOQUEUEBAST > lkid c(-EAGAIN) a!EX
        "#,
    );
}

#[test]
fn pr_and_cw_cause_callbacks_for_each_other_until_ex() {
    play(
        r#"
        lock 1 a R PR > lkid a(0)
        lock 2 b R CW > lkid a!CW
        lock 3 c R CW > lkid a!CW
        lock 4 d R EX > lkid a!EX
        lock 5 e R CW > lkid
        "#,
    );
}

#[test]
fn a_cancel_does_not_rearm_the_blocking_callback() {
    play(
        r#"
        lock 1 a R EX > lkid a(0)
        lock 2 b R PR > lkid a!PR
        cancel 2 b    > 0 b(-DLM_ECANCEL)
        lock 3 c R PR > lkid
        cancel 3 c    > 0 c(-DLM_ECANCEL)
        lock 4 d R EX > lkid a!EX
        "#,
    );
}
