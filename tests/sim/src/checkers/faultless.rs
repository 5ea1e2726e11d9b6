//! Checks that in a simulated run the sessions' *claims* (the locks that they report to a new master) are compatible,
//! and that sessions and servers agree on sequence numbers. A cluster survives such conflicts by evicting sessions, but
//! correct processes never cause them.

use super::{Fact, History, Violation};

const PROPERTY: &str = "faultless";

/// Reports the first contradiction.
pub fn check(history: &History) -> Result<(), Violation> {
    for entry in history.entries() {
        let text = match &entry.fact {
            Fact::Contradicted { server, why } => format!("{server:?} evicts {why}"),
            Fact::Miscounted { client } => format!("{client:?} and a server count differently"),
            _ => continue,
        };
        return Err(Violation::new(PROPERTY, entry.at, None, text));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dlm_core::ServerId;

    use super::super::ClientId;
    use super::super::tests::Story;
    use super::*;

    #[test]
    fn a_contradiction_is_found() {
        let mut story = Story::new();
        assert_eq!(check(&story.history), Ok(()));
        let mut counts = story.clone();
        let client = ClientId(1);
        counts.fact(Fact::Miscounted { client });
        assert!(check(&counts.history).is_err());
        let (server, why) = (ServerId(1), "two that exclude each other".to_owned());
        story.fact(Fact::Contradicted { server, why });
        assert!(check(&story.history).is_err());
    }
}
