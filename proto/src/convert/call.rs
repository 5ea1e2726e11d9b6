//! Decodes the calls of the lock servers' cluster service (sessions, lockspaces, membership) and their answers from
//! protobuf. A *nonce* is a session's secret, with which its client proves that a call is its own.

use dlm_core::call::{Call, CallAnswer};
use dlm_core::cluster::{Endpoint, NamedReplay};
use dlm_core::{LockspaceId, SessionId};

use super::cluster::{
    join, join_reply, keepalive_reply, map_reply, open_lockspace_reply, plain_reply,
};
use super::fields::{lockspace_name, nonce, options, required, text};
use super::founding::{identity, server};
use crate::error::WireError;
use crate::wire;

/// Checks that a version range is not empty.
pub(super) const fn versions(min: u32, max: u32) -> Result<(), WireError> {
    if min > max {
        return Err(WireError::VersionRange { min, max });
    }
    Ok(())
}

/// Decodes a request to start a session.
///
/// # Errors
/// [`WireError::NonceLength`], [`WireError::Text`] or [`WireError::VersionRange`].
pub fn call_join(wire: wire::JoinRequest) -> Result<Call, WireError> {
    versions(wire.version_min, wire.version_max)?;
    let join = join(wire)?;
    Ok(Call::Join {
        nonce: join.nonce,
        name: join.name,
        versions: join.versions,
        attests: join.attests,
    })
}

/// Decodes a keepalive.
///
/// # Errors
/// [`WireError::NonceLength`].
pub fn call_keep_alive(wire: wire::KeepAliveRequest) -> Result<Call, WireError> {
    Ok(Call::KeepAlive {
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
    })
}

/// Decodes a request to end a session.
///
/// # Errors
/// [`WireError::NonceLength`].
pub fn call_goodbye(wire: wire::GoodbyeRequest) -> Result<Call, WireError> {
    Ok(Call::Goodbye {
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
    })
}

/// Decodes a request to open a lockspace.
///
/// # Errors
/// [`WireError::NonceLength`], [`WireError::Text`] or [`WireError::LockspaceOptions`].
pub fn call_open_lockspace(wire: wire::OpenLockspaceRequest) -> Result<Call, WireError> {
    Ok(Call::OpenLockspace {
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
        name: lockspace_name(wire.name)?,
        options: wire.options.map(options).transpose()?,
    })
}

/// Decodes a request to leave a lockspace.
///
/// # Errors
/// [`WireError::NonceLength`].
pub fn call_leave_lockspace(wire: wire::LeaveLockspaceRequest) -> Result<Call, WireError> {
    Ok(Call::LeaveLockspace {
        session: SessionId(wire.session),
        nonce: nonce(&wire.nonce)?,
        lockspace: LockspaceId(wire.lockspace),
    })
}

/// Decodes a session's report that it has replayed a journal.
///
/// # Errors
/// [`WireError::NonceLength`].
pub fn call_replayed(wire: wire::ReplayedRequest) -> Result<Call, WireError> {
    Ok(Call::Replayed {
        replay: NamedReplay {
            dead: SessionId(wire.dead),
            lockspace: LockspaceId(wire.lockspace),
            by: SessionId(wire.by),
        },
        nonce: nonce(&wire.nonce)?,
    })
}

/// Decodes an operator's request to declare a session dead.
#[must_use]
pub const fn call_evict(wire: wire::EvictRequest) -> Call {
    let session = SessionId(wire.session);
    Call::Evict { session }
}

/// Decodes an operator's confirmation that a dead session is fenced.
#[must_use]
pub const fn call_confirm_fence(wire: wire::ConfirmFenceRequest) -> Call {
    let session = SessionId(wire.session);
    Call::FenceConfirmed { session }
}

/// Decodes a request to add a server.
///
/// # Errors
/// [`WireError::Missing`], [`WireError::Text`], [`WireError::IdentityLength`].
pub fn call_add_server(wire: wire::AddServerRequest) -> Result<Call, WireError> {
    Ok(Call::AddServer {
        server: server(wire.server)?,
        peer_endpoint: endpoint("a server's address", wire.peer_endpoint)?,
        identity: identity("a server's identity", &wire.identity)?,
    })
}

/// Decodes a network address.
///
/// # Errors
/// [`WireError::Text`].
pub fn endpoint(what: &'static str, wire: String) -> Result<Endpoint, WireError> {
    text(what, wire)
}

/// Decodes a request to remove a server.
///
/// # Errors
/// [`WireError::Missing`].
pub fn call_remove_server(wire: wire::RemoveServerRequest) -> Result<Call, WireError> {
    let server = server(wire.server)?;
    Ok(Call::RemoveServer { server })
}

/// Decodes a request for the slot map, which assigns resources to lock servers.
#[must_use]
pub const fn call_map(_: wire::MapRequest) -> Call {
    Call::Map
}

/// Decodes a call that another server relayed.
pub fn call(wire: wire::CallAsked) -> Result<Call, WireError> {
    use wire::call_asked::Kind;

    Ok(match required("a call", wire.kind)? {
        Kind::Join(one) => call_join(one)?,
        Kind::KeepAlive(one) => call_keep_alive(one)?,
        Kind::Goodbye(one) => call_goodbye(one)?,
        Kind::OpenLockspace(one) => call_open_lockspace(one)?,
        Kind::LeaveLockspace(one) => call_leave_lockspace(one)?,
        Kind::Replayed(one) => call_replayed(one)?,
        Kind::Evict(one) => call_evict(one),
        Kind::ConfirmFence(one) => call_confirm_fence(one),
        Kind::Map(one) => call_map(one),
        Kind::AddServer(one) => call_add_server(one)?,
        Kind::RemoveServer(one) => call_remove_server(one)?,
    })
}

/// Decodes the answer to a relayed call.
pub fn call_answer(wire: wire::CallAnswered) -> Result<CallAnswer, WireError> {
    use wire::call_answered::Kind;

    Ok(match required("an answer", wire.kind)? {
        Kind::Join(reply) => join_reply(reply)?.into(),
        Kind::KeepAlive(reply) => keepalive_reply(reply)?.into(),
        Kind::OpenLockspace(reply) => open_lockspace_reply(reply)?.into(),
        Kind::Map(reply) => map_reply(reply)?.into(),
        Kind::Plain(reply) => plain_reply(reply)?.into(),
        Kind::Failed(_) => CallAnswer::Failed,
    })
}

#[cfg(test)]
mod tests;
