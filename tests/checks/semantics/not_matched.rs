//! Tests of cases in which our lock table deliberately differs from the kernel's, which would grant a lock wrongly.
//! Scripts use fs/dlm's terms. In `lock 2 b R EX > lkid a!EX`, client 2 requests lock `b` on resource `R`, the call
//! returns a lock id, and lock `a` gets a blocking callback for EX. `a(0)` is a completion with status 0.
//! `rawlkid 3 x 1` lets client 3 call the lock with id 1 `x`.

use super::script::play;

/// Client 3 adopts an orphan whose conversion to PR waits. `EXPEDITE` must not grant that conversion beside the CW
/// lock.
#[test]
fn expedite_on_an_adoption_grants_nothing() {
    play(
        r#"
        lock 1 a R NL PERSISTENT      > lkid a(0)
        lock 2 b R CW                 > lkid b(0)
        close 1                       > 0
        rawlkid 3 x 1                 > 0
        conv 3 x PR                   > 0 b!PR
        lock 3 y R NL ORPHAN EXPEDITE > lkid
        lock 4 c R NL                 > lkid
        unlock 4 c                    > 0 c(-DLM_EUNLOCK)
        unlock 2 b                    > 0 b(-DLM_EUNLOCK) y(0)
        "#,
    );
}
