//! The service descriptions that server reflection returns: the compiled `.proto` files, each set as an encoded
//! `google.protobuf.FileDescriptorSet`.

/// The services of a lock server.
pub const SERVER_DESCRIPTORS: &[u8] = include_bytes!("../generated/server.bin");

/// The services of `dlm fence agent`, which kills the containers of dead nodes.
pub const FENCE_DESCRIPTORS: &[u8] = include_bytes!("../generated/fence.bin");

/// The services of a filesystem node.
pub const NODE_DESCRIPTORS: &[u8] = include_bytes!("../generated/node.bin");

/// The services of `dlm agent`, which keeps one lock session for all programs on a host.
pub const AGENT_DESCRIPTORS: &[u8] = include_bytes!("../generated/agent.bin");
