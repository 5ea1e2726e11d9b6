//! The servers' addresses. Messages to a server's former address are lost.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use dlm_core::cluster::Endpoint;

use super::super::ProcessId;
use super::super::process::Birth;

/// The addresses of the servers that have moved. It stands for the network, and for an operator who corrects
/// a server's settings before starting it.
#[derive(Clone, Debug, Default)]
pub struct Moved(Rc<RefCell<BTreeMap<ProcessId, Endpoint>>>);

impl Moved {
    /// Returns the address at which a server that starts listens.
    pub(super) fn listen(&self, birth: Birth) -> Endpoint {
        if birth.moves > 0 {
            let at = Endpoint::lossy(&format!("moved{}:{}", birth.moves, birth.id.0));
            self.0.borrow_mut().insert(birth.id, at);
        }
        self.address(birth.id)
    }

    pub(super) fn address(&self, place: ProcessId) -> Endpoint {
        let moved = self.0.borrow().get(&place).cloned();
        moved.unwrap_or_else(|| endpoint(place))
    }

    pub(super) fn any(&self) -> bool {
        !self.0.borrow().is_empty()
    }

    /// Returns whether a client finds a server there. The names in a client's settings follow the servers.
    pub(super) fn client_reaches(&self, at: &Endpoint) -> bool {
        let place = place_at(at);
        *at == endpoint(place) || *at == self.address(place)
    }
}

/// Returns a server's original address.
#[must_use]
pub fn endpoint(place: ProcessId) -> Endpoint {
    Endpoint::new(format!("server:{}", place.0)).expect("an endpoint")
}

/// Returns the process that an address belongs to.
#[must_use]
pub fn place_at(endpoint: &Endpoint) -> ProcessId {
    let number = endpoint.as_str().rsplit(':').next();
    let number = number.and_then(|number| number.parse().ok());
    ProcessId(number.expect("one of ours"))
}
