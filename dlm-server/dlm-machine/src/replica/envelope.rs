//! The envelope around each Raft message between lock servers. It has the cluster's id, and the identities of the
//! sender and the recipient. An *identity* is a random number that a server gets when its storage is created.
//!
//! A server whose disk was wiped has lost its votes and the entries it acknowledged. If it is set up again under its
//! old number, it has a new identity and is cut off. The other servers refuse its messages, because its identity is not
//! the member's. It refuses theirs, because they are addressed to its old identity. It can take part again only as a
//! new member.

use dlm_core::ServerId;
use glockwork_proto::PEER_MESSAGE_BYTES_MAX;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::MessageRefusal;
use super::action::Sending;
use super::log_view::from_raft;
use crate::members::{Members, ServerIdentity};
use crate::storage::{ClusterId, Identity};

/// The maximum size of a message, in bytes. Snapshots are the largest, because they contain the whole state.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

const _: () = assert!(
    MESSAGE_BYTES_MAX + 256 <= PEER_MESSAGE_BYTES_MAX,
    "the largest message must fit into a frame between servers"
);

/// The newest envelope format: one byte for the format; then the cluster, the sender's identity and the recipient's
/// identity (0 if the sender does not know it), each as 16 little-endian bytes; then Raft's message.
const FORM: u8 = 1;

const HEAD_BYTES: usize = 1 + 3 * 16;

/// The message types that servers exchange. Proposals and reads are made only at the leader, so they are never
/// forwarded.
const KINDS: [MessageType; 11] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// Wraps a message. Returns `None` if messages of its type are never sent.
pub(super) fn wrap(identity: Identity, members: &Members, message: &Message) -> Option<Sending> {
    if !KINDS.contains(&message.get_msg_type()) {
        return None;
    }
    let to = ServerId(message.to);
    let recipient = members
        .member(to)
        .map_or(ServerIdentity(0), |member| member.identity);
    let mut bytes = Vec::with_capacity(HEAD_BYTES + message.compute_size() as usize);
    bytes.push(FORM);
    bytes.extend(identity.cluster.0.to_le_bytes());
    bytes.extend(identity.server_identity.0.to_le_bytes());
    bytes.extend(recipient.0.to_le_bytes());
    message
        .write_to_vec(&mut bytes)
        .expect("a message fits into memory");
    Some(Sending { to, bytes })
}

/// Unwraps a message, and checks that it is addressed to this server and that its sender is `from`.
pub(super) fn open(
    identity: Identity,
    members: &Members,
    from: ServerId,
    bytes: &[u8],
) -> Result<Message, MessageRefusal> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(MessageRefusal::Length);
    }
    let (&form, rest) = bytes.split_first().ok_or(MessageRefusal::Garbled)?;
    let mut rest = rest;
    let mut number = || -> Result<u128, MessageRefusal> {
        let (number, after) = rest.split_first_chunk().ok_or(MessageRefusal::Garbled)?;
        rest = after;
        Ok(u128::from_le_bytes(*number))
    };
    let (cluster, sender, recipient) = (number()?, number()?, number()?);
    if form != FORM {
        return Err(MessageRefusal::Garbled);
    }
    if ClusterId(cluster) != identity.cluster {
        return Err(MessageRefusal::Cluster);
    }
    if recipient != 0 && ServerIdentity(recipient) != identity.server_identity {
        return Err(MessageRefusal::Recipient);
    }
    let known = members.member(from);
    if known.is_some_and(|member| member.identity != ServerIdentity(sender)) {
        return Err(MessageRefusal::Sender);
    }
    let mut message = Message::default();
    let parsed = message.merge_from_bytes(rest);
    parsed.map_err(|_| MessageRefusal::Garbled)?;
    if message.from != from.0 {
        return Err(MessageRefusal::Sender);
    }
    if message.to != identity.server.0 {
        return Err(MessageRefusal::Recipient);
    }
    if !KINDS.contains(&message.get_msg_type()) {
        return Err(MessageRefusal::Kind);
    }
    let snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
    if snapshot && from_raft(message.get_snapshot()).is_none() {
        return Err(MessageRefusal::Garbled);
    }
    Ok(message)
}
