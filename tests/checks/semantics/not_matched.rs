//! Cases in which we differ from the kernel, because it would grant a lock wrongly.

use super::script::play;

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
