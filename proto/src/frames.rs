//! The frames of sessions' streams, between bytes and what they mean in one step.
//!
//! What a lock takes is a few numbers and a name. To make the generated message of each operation first, with its
//! oneofs and its buffers, takes four times the instructions. So operations, acknowledgements, and the events that answer them are
//! written and read here; a frame with anything else in it goes the way of all other messages, through [`render`],
//! prost and [`convert`]. Whoever reads cannot tell which way a frame was written, and what this way does not
//! understand it leaves to the other: that one says what is wrong with it.
//!
//! | file | what |
//! |---|---|
//! | `to_server.rs`, `from_server.rs` | the two kinds of frames |
//! | `writer.rs`, `reader.rs` | the fields of a protobuf message |
//! | `codec.rs` | how tonic is told of it |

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

/// The client and the server of `glockwork.v1.Link` with these frames. Those in [`wire`] have the generated ones.
#[allow(missing_docs, unused_qualifications, clippy::all)]
#[cfg(feature = "grpc")]
mod service {
    include!("../generated/glockwork.v1.Link.rs");
}

#[cfg(feature = "grpc")]
pub use service::{link_client, link_server};

/// What one end of a session's stream sends at once.
pub trait Frame: Sized + Send + 'static {
    /// Writes its bytes.
    ///
    /// # Panics
    /// Where it has more messages than fit: whoever makes frames of a queue splits them
    /// ([`ToServerFrame::of_queue`]).
    fn write(self, to: &mut impl BufMut);

    /// The frame that the bytes are.
    ///
    /// # Errors
    /// [`FrameError`].
    fn read(bytes: &[u8]) -> Result<Self, FrameError>;
}

/// Why bytes are no frame.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum FrameError {
    /// They are no such message.
    #[error(transparent)]
    Garbled(#[from] DecodeError),
    /// They are one, and it means nothing.
    #[error(transparent)]
    Meaningless(#[from] WireError),
}

impl Frame for ToServerFrame {
    fn write(self, to: &mut impl BufMut) {
        if to_server::write(&self, to) {
            spare::give(self.messages);
        } else {
            let message = render::to_server_frame(self);
            message.encode(to).expect("there is room");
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
            message.encode(to).expect("there is room");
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
