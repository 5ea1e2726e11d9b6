//! The tonic codec for frames, the batches of messages between a client and a lock server. It replaces prost's codec,
//! so that gRPC streams use our faster encoder and decoder.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use prost::bytes::Buf;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use super::{Frame, FrameError};

/// Writes frames of type `W`, and reads frames of type `R`.
pub struct FrameCodec<W, R>(PhantomData<(W, R)>);

impl<W, R> Default for FrameCodec<W, R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<W, R> fmt::Debug for FrameCodec<W, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FrameCodec")
    }
}

impl<W: Frame, R: Frame> Codec for FrameCodec<W, R> {
    type Encode = W;
    type Decode = R;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<W: Frame, R: Frame> Encoder for FrameCodec<W, R> {
    type Item = W;
    type Error = Status;

    fn encode(&mut self, frame: W, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        frame.write(to);
        Ok(())
    }
}

impl<W: Frame, R: Frame> Decoder for FrameCodec<W, R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        let length = from.remaining();
        let frame = match from.chunk() {
            whole if whole.len() == length => R::read(whole),
            _ => R::read(&from.copy_to_bytes(length)),
        };
        from.advance(from.remaining());
        frame.map(Some).map_err(Status::from)
    }
}

/// Reports garbled bytes as tonic's own codec does. An invalid field keeps its [`WireError`](crate::WireError) as the
/// status's source.
impl From<FrameError> for Status {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Garbled(error) => Self::internal(error.to_string()),
            FrameError::Meaningless(error) => {
                let mut status = Self::invalid_argument(error.to_string());
                status.set_source(Arc::new(error));
                status
            }
        }
    }
}
