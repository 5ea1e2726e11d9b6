//! Benchmarks of encoding and decoding a frame of 64 lock requests. Each returns a closure that runs one iteration.

use dlm_core::link::{OperationKind, ToServer};
use dlm_core::{Epoch, LockId, LockspaceId, Mode, OpId, Owner, RequestFlags, SlotId};
use glock_core::GlockName;
use glockwork_proto::frames::Frame;
use glockwork_proto::link::ToServerFrame;

const LOCKSPACE: LockspaceId = LockspaceId(1);

fn frame() -> ToServerFrame {
    let request = |number: u64| {
        let name = GlockName::inode(number).resource();
        ToServer::Operation {
            number,
            op: OpId(number),
            slot: SlotId::of(LOCKSPACE, &name),
            epoch: Epoch(1),
            kind: OperationKind::Request {
                lockspace: LOCKSPACE,
                lock: LockId(number),
                name,
                mode: Mode::Ex,
                flags: RequestFlags::empty(),
                owner: Owner(0),
            },
        }
    };
    ToServerFrame {
        messages: (1..=64).map(request).collect(),
        ..ToServerFrame::default()
    }
}

pub(crate) fn written() -> Box<dyn FnMut()> {
    let frame = frame();
    let mut bytes = Vec::new();
    Box::new(move || {
        bytes.clear();
        frame.clone().write(&mut bytes);
    })
}

pub(crate) fn read() -> Box<dyn FnMut()> {
    let mut bytes = Vec::new();
    frame().write(&mut bytes);
    Box::new(move || {
        let frame = ToServerFrame::read(&bytes).expect("the frame decodes");
        assert_eq!(frame.messages.len(), 64);
    })
}
