//! Chooses a grant's fencing token.
//!
//! A grant's token is larger than that of every earlier conflicting grant. Compatible grants may share a token, and
//! locks held together in PR or in CW always do: if two nodes write under CW, storage must not take either for a late
//! writer. So after a resource's first grant, only two cases need a new token: a conflicting mode was granted under the
//! current token, or a conversion changes which modes other locks can get.

use super::Resource;
use super::queue::ModeSet;
use crate::ids::Token;
use crate::mode::Mode;

impl Resource {
    /// Returns the token for granting `wanted` to an unqueued lock that held `own`. `counter` is the table's last
    /// token.
    pub(super) fn next_token(
        &mut self,
        own: Option<Mode>,
        wanted: Mode,
        counter: &mut u64,
    ) -> Token {
        let others = self.held.modes();
        let affects_others = own.is_some_and(|own| {
            Mode::ALL
                .into_iter()
                .any(|mode| others.admit(mode) && mode.compatible(own) != mode.compatible(wanted))
        });
        if self.token == Token::default() || affects_others || !self.token_modes.admit(wanted) {
            *counter += 1;
            self.token = Token(*counter);
            self.token_modes = ModeSet::default();
        }
        self.token_modes.insert(wanted);
        self.token
    }
}
