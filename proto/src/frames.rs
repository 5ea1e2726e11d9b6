//! Encodes and decodes *frames*, the batches of protobuf messages between a client's session and a lock server.
//!
//! A lock operation consists of only a few numbers and a name. Converting it through the message type that prost
//! generates takes four times as many instructions as encoding it directly. So this module has a fast path that encodes
//! and decodes operations, acknowledgements and their replies directly. All other frames go through [`render`], prost
//! and [`convert`].
//!
//! The receiver cannot tell which of the two encoders wrote a frame. If the fast decoder cannot handle a frame, the
//! general decoder reads that frame or reports the error.
//!
//! | file | contents |
//! |---|---|
//! | `to_server.rs`, `from_server.rs` | the fast path for each direction |
//! | `writer.rs`, `reader.rs` | encoding and decoding of protobuf fields |
//! | `codec.rs` | the adapter for tonic |

#[cfg(feature = "grpc")]
mod codec;
mod from_server;
mod reader;
#[cfg(test)]
mod tests;
mod to_server;
mod writer;

use prost::bytes::BufMut;
use prost::{DecodeError, Message};
use thiserror::Error;

#[cfg(feature = "grpc")]
pub use codec::FrameCodec;

use crate::error::WireError;
use crate::link::{FromServerFrame, ToServerFrame};
use crate::{convert, render, spare, wire};

/// The gRPC client and server of `glockwork.v1.Link`, which use these frames. Those in [`wire`] use the generated
/// messages.
#[allow(missing_docs, unused_qualifications, clippy::all)]
#[cfg(feature = "grpc")]
mod service {
    include!("../generated/glockwork.v1.Link.rs");
}

#[cfg(feature = "grpc")]
pub use service::{link_client, link_server};

/// A batch of messages on a session's stream.
pub trait Frame: Sized + Send + 'static {
    /// Encodes the frame.
    ///
    /// # Panics
    /// If it has too many messages. [`ToServerFrame::of_queue`] splits a queue into frames that fit.
    fn write(self, to: &mut impl BufMut);

    /// Decodes a frame, with the fast decoder if possible.
    ///
    /// # Errors
    /// If the bytes are not a valid frame.
    fn read(bytes: &[u8]) -> Result<Self, FrameError>;
}

/// Why a frame could not be decoded.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum FrameError {
    /// The bytes are not a protobuf message of this type.
    #[error(transparent)]
    Garbled(#[from] DecodeError),
    /// The message has a missing or invalid field.
    #[error(transparent)]
    Meaningless(#[from] WireError),
}

impl Frame for ToServerFrame {
    fn write(self, to: &mut impl BufMut) {
        if to_server::write(&self, to) {
            spare::give(self.messages);
        } else {
            let message = render::to_server_frame(self);
            message.encode(to).expect("the buffer has room");
        }
    }

    fn read(bytes: &[u8]) -> Result<Self, FrameError> {
        match to_server::read(bytes) {
            Some(frame) => Ok(frame),
            None => Ok(convert::to_server_frame(wire::ToServerFrame::decode(
                bytes,
            )?)?),
        }
    }
}

impl Frame for FromServerFrame {
    fn write(self, to: &mut impl BufMut) {
        if from_server::write(&self, to) {
            spare::give(self.messages);
        } else {
            let message = render::from_server_frame(self);
            message.encode(to).expect("the buffer has room");
        }
    }

    fn read(bytes: &[u8]) -> Result<Self, FrameError> {
        match from_server::read(bytes) {
            Some(frame) => Ok(frame),
            None => Ok(convert::from_server_frame(wire::FromServerFrame::decode(
                bytes,
            )?)?),
        }
    }
}
