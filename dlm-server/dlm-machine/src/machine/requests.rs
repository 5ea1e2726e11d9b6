//! Accepts the streams that sessions open to a lock server, and routes each message to the lock table of its slot (a
//! shard of the resources).
//!
//! **A stream is accepted only if its session is live according to the log that this server has applied.** A session
//! that the server does not know may have joined a moment ago, so its client retries.

use dlm_core::link::{
    Done, Event, FromServer, Hello, OperationKind, StreamRefusal, ToServer, Welcome,
};
use dlm_core::operation::{Action, Operation};
use dlm_core::{RequestFlags, SessionId, SlotId, Status};
use glockwork_proto::VersionRange;

use super::ServerMachine;
use super::master_state::Work;
use super::message::{Output, StreamId};
use super::streams::SequenceCheck;
use super::trylocks::take_patience;

impl ServerMachine {
    pub(super) fn open_stream(&mut self, stream: StreamId, hello: &Hello, out: &mut Vec<Output>) {
        let (version, incarnation) = match self.admit(hello) {
            Ok(admitted) => admitted,
            Err(why) => return out.push(Output::StreamEnd { stream, why }),
        };
        let map = self.map(SlotId::all());
        let welcome = |last_number| {
            FromServer::Welcome(Welcome {
                version,
                incarnation,
                last_number,
                map,
            })
        };
        self.streams.open(stream, hello, incarnation, welcome, out);
        self.streams.hear(self.now, hello.session);
        self.note_sign_of_life(hello.session, out);
    }

    fn admit(&self, hello: &Hello) -> Result<(u32, dlm_core::Incarnation), StreamRefusal> {
        let theirs = VersionRange {
            min: hello.versions.min,
            max: hello.versions.max,
        };
        let version = VersionRange::OURS
            .newest_common(theirs)
            .map_err(|_| StreamRefusal::Version)?;
        let incarnation = self.incarnation.ok_or(StreamRefusal::SessionUnknown)?;
        let known = self.state.sessions().get(&hello.session);
        // A caller without the nonce must not learn whether the session exists.
        let known = known.filter(|known| known.nonce == hello.nonce);
        match known {
            None => Err(StreamRefusal::SessionUnknown),
            Some(known) if known.is_live() => Ok((version, incarnation)),
            Some(_) => Err(StreamRefusal::SessionDead),
        }
    }

    /// Checks a message's sequence number and routes it. Ignores all but the session's newest stream.
    pub(super) fn on_stream_message(
        &mut self,
        stream: StreamId,
        message: ToServer,
        out: &mut Vec<Output>,
    ) {
        let Some(session) = self.streams.session_of(stream) else {
            return;
        };
        let number = match &message {
            ToServer::Hello(_) => {
                return self.streams.end(stream, StreamRefusal::Numbers, out);
            }
            ToServer::Acknowledge { sequence } => {
                self.streams.acknowledge(session, *sequence, out);
                if self.masters.trylocks.any() {
                    self.streams.hear(self.now, session);
                    self.note_sign_of_life(session, out);
                }
                return;
            }
            ToServer::Operation { number, .. }
            | ToServer::Everywhere { number, .. }
            | ToServer::Claims { number, .. }
            | ToServer::Unreadable { number, .. } => *number,
        };
        let fits = match &message {
            ToServer::Operation {
                slot,
                kind:
                    OperationKind::Request {
                        lockspace, name, ..
                    },
                ..
            } => SlotId::of(*lockspace, name) == *slot,
            _ => true,
        };
        match self.streams.accept(self.now, session, number, fits) {
            SequenceCheck::Next if fits => self.dispatch(session, message, out),
            SequenceCheck::Next => self.streams.end(stream, StreamRefusal::OtherSlot, out),
            SequenceCheck::Duplicate => {}
            SequenceCheck::Refused(why) => self.streams.end(stream, why, out),
        }
    }

    fn dispatch(&mut self, session: SessionId, message: ToServer, out: &mut Vec<Output>) {
        if self.masters.trylocks.any() {
            self.note_sign_of_life(session, out);
        }
        match message {
            ToServer::Operation {
                op,
                slot,
                epoch,
                mut kind,
                ..
            } => {
                let is_patient = take_patience(&mut kind);
                let action = Action::Single(kind);
                if self.masters.trylocks.any() {
                    self.pass_trylocks_before(session, &action, out);
                }
                let operation = Operation {
                    session,
                    op,
                    action,
                };
                match is_patient {
                    true => self.try_patiently((slot, epoch), operation, out),
                    false => self.route((slot, epoch), Work::Operation(operation), out),
                }
            }
            ToServer::Everywhere { op, kind, .. } => {
                self.pass_trylocks_before(session, &Action::Bulk(kind), out);
                self.start_bulk(session, op, kind, out);
            }
            ToServer::Claims {
                slot,
                epoch,
                mut claims,
                done,
                ..
            } => {
                for claim in &mut claims {
                    claim.flags.remove(RequestFlags::PATIENT);
                }
                let work = Work::Claims {
                    session,
                    claims,
                    done,
                };
                self.route((slot, epoch), work, out);
            }
            ToServer::Unreadable { op, lock, why, .. } => {
                let event = Event::Done(Done::plain(op, lock, Status::Refused(why), None));
                self.notify(session, None, event, out);
            }
            ToServer::Hello(_) | ToServer::Acknowledge { .. } => {}
        }
    }
}
