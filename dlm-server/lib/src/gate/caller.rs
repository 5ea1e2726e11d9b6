//! Lets a gRPC service of the lock server say who is at the other end of an accepted connection, so that the network
//! faults injected for that peer apply to the connection. A *member* is a server or a session.

use std::net::SocketAddr;
use std::sync::Arc;

use glockwork_net::ConnectInfo;
use glockwork_proto::fault_injection::Member;
use thiserror::Error;
use tonic::{Request, Status};

use super::link::Link;
use super::table::Passage;

/// A handle to an accepted connection, stored in the extensions of its requests. See [`Caller::of`].
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// `None` if fault injection is disabled.
    link: Option<Arc<Link>>,
    remote: Option<SocketAddr>,
}

/// An injected fault dropped the request, which breaks the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the connection was lost; connect again")]
pub struct CallerLost;

impl From<CallerLost> for Status {
    fn from(lost: CallerLost) -> Self {
        Self::unavailable(lost.to_string())
    }
}

impl Caller {
    pub(super) const fn new(link: Option<Arc<Link>>, remote: Option<SocketAddr>) -> Self {
        Self { link, remote }
    }

    /// Returns a request's caller. If the connection did not come through a gate, no fault applies to it.
    #[must_use]
    pub fn of<T>(request: &Request<T>) -> Self {
        let info = request.extensions().get::<ConnectInfo<Self>>();
        info.map(|info| info.socket.clone()).unwrap_or_default()
    }

    /// Returns whether the remote address belongs to this host. Only such an address can be bound.
    pub(crate) fn is_on_this_host(&self) -> bool {
        self.remote.is_some_and(|mut address| {
            address.set_port(0);
            std::net::UdpSocket::bind(address).is_ok()
        })
    }

    /// Identifies the peer. From now on, faults between that member and this server apply to the connection.
    ///
    /// A service calls this as soon as it has read the peer's name from a message, and before it acts on the message.
    /// The call waits while a fault would have blocked that message.
    ///
    /// # Errors
    /// [`CallerLost`] if a fault would have dropped the message.
    pub async fn is(&self, member: Member) -> Result<(), CallerLost> {
        let Some(link) = &self.link else {
            return Ok(());
        };
        link.set_peer(member);
        link.until(|link| !link.arriving().holds()).await;
        if link.arriving() != Passage::Lost {
            return Ok(());
        }
        link.mark_lost();
        link.until(Link::is_broken).await;
        Err(CallerLost)
    }
}
