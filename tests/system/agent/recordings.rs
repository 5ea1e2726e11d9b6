//! Replays scenarios that were recorded on the kernel's DLM through the socket of `dlm agent`, the daemon that stands
//! in for the kernel's device under our libdlm. Return values and callbacks must match the recording.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use dlm_core::{Mode, RequestFlags, StatusFlags};
use dlm_socket::{Addresses, Call, ECANCEL, EUNLOCK, FORCE, Handle, Kind, VALUE_BYTES};
use rustix::io::Errno;
use tests::oracle::language::Options;
use tests::oracle::{Event, Kernel, Operation, Ret, What, read, recordings, replay};

use super::stage::{Agent, LONG_LEASE_MS, Stage, try_lock};

/// A scenario's clients, in a lockspace of their own.
struct Clients<'a> {
    agent: &'a Agent,
    /// Holds a lock on "taken" in another lockspace. Trying that lock again forces a round trip to the server.
    barrier: &'a Handle,
    lockspace: String,
    handles: BTreeMap<u64, Handle>,
    /// Each lock's name in the recording (its tag), and its lock id. The index, plus one, is the callbacks' argument.
    tags: Vec<(String, u32)>,
    no_blocking_callbacks: bool,
}

fn errno_name(status: i32) -> Ret {
    match status {
        0 => "0",
        ECANCEL => "-DLM_ECANCEL",
        EUNLOCK => "-DLM_EUNLOCK",
        _ => match Errno::from_raw_os_error(status) {
            Errno::INVAL => "-EINVAL",
            Errno::NOENT => "-ENOENT",
            Errno::AGAIN => "-EAGAIN",
            Errno::BUSY => "-EBUSY",
            Errno::DEADLK => "-EDEADLK",
            other => panic!("{other}"),
        },
    }
}

impl Clients<'_> {
    fn tag(&mut self, tag: &str) -> usize {
        self.tags
            .iter()
            .position(|(known, _)| known == tag)
            .unwrap_or_else(|| {
                self.tags.push((tag.to_owned(), 0));
                self.tags.len() - 1
            })
    }

    /// Sends `call` for a client. A `call.lock` of 1 stands for the lock id of `tag`.
    fn call(&mut self, client: u64, tag: &str, options: &Options, call: Call) -> Result<u32, Ret> {
        let tag = self.tag(tag);
        let is_silent =
            call.kind() == Kind::Lock && std::mem::take(&mut self.no_blocking_callbacks);
        let call = Call {
            flags: call.flags | options.flags.bits(),
            lock: call.lock * self.tags[tag].1,
            value: Some(options.value.bytes().take(VALUE_BYTES).collect()),
            addresses: Addresses {
                status_block: 1,
                completion: (!options.no_completion).into(),
                completion_argument: tag as u64 + 1,
                blocking: (!is_silent).into(),
                blocking_argument: tag as u64 + 1,
            },
            ..call
        };
        let open = || self.agent.open(Kind::Open, &self.lockspace).unwrap();
        let replied = self
            .handles
            .entry(client)
            .or_insert_with(open)
            .call(call, &mut |_| {}, None);
        replied
            .map(|reply| reply.lock)
            .map_err(|errno| errno_name(errno.raw_os_error()))
    }

    fn start(&mut self, operation: &Operation) -> Result<Ret, Ret> {
        let number = |mode: &Option<Mode>| mode.map_or(6, |mode| mode as u32);
        match operation {
            Operation::Lock {
                client,
                tag,
                resource,
                mode,
                options,
            } => {
                let mut name = resource.clone().into_bytes();
                name.resize(options.name_length.unwrap_or(name.len()), b'_');
                let call = Call {
                    name,
                    mode: number(mode),
                    ..Call::of(Kind::Lock)
                };
                let (lock, tag) = (self.call(*client, tag, options, call), self.tag(tag));
                self.tags[tag].1 = lock.unwrap_or(0);
                return lock.map(|_| "lkid");
            }
            Operation::Convert {
                client,
                tag,
                mode,
                options,
            } => {
                let flags = RequestFlags::CONVERT.bits();
                let call = Call {
                    lock: 1,
                    mode: number(mode),
                    flags,
                    ..Call::of(Kind::Lock)
                };
                self.call(*client, tag, options, call)?;
            }
            Operation::Unlock {
                client,
                tag,
                options,
            } => {
                self.call(
                    *client,
                    tag,
                    options,
                    Call {
                        lock: 1,
                        ..Call::of(Kind::Unlock)
                    },
                )?;
            }
            Operation::Close { client } => self
                .handles
                .remove(client)
                .into_iter()
                .for_each(Handle::close),
            Operation::Wait { ms } => std::thread::sleep(Duration::from_millis(*ms)),
            Operation::RawLockId { tag, number } => {
                let tag = self.tag(tag);
                self.tags[tag].1 = *number as u32;
            }
            Operation::NoBlockingCallbacks => self.no_blocking_callbacks = true,
        }
        Ok("0")
    }
}

impl Kernel for Clients<'_> {
    fn step(&mut self, operation: &Operation) -> (Ret, Vec<Event>) {
        let ret = self.start(operation).unwrap_or_else(|errno| errno);
        // The one server answers in order, so all events of the step are in their pipes after this.
        assert_eq!(try_lock(self.barrier, "taken"), Err(Errno::AGAIN));
        let mut events = Vec::new();
        for (&client, handle) in &self.handles {
            while let Some(event) = dlm_socket::next_event(handle.events()).unwrap() {
                let flags = StatusFlags::from_bits_retain(event.flags as u8);
                let text = |value: Vec<u8>| {
                    String::from_utf8_lossy(&value)
                        .trim_end_matches('\0')
                        .to_owned()
                };
                let what = match event.blocked_mode {
                    Some(mode) => What::Blocking {
                        mode: Mode::ALL[mode as usize].name().to_owned(),
                    },
                    None => What::Completion {
                        status: errno_name(event.status).to_owned(),
                        flags: flags
                            .iter_names()
                            .map(|(name, _)| name.to_owned())
                            .collect(),
                        value: event.value.map(text),
                    },
                };
                let tag = self.tags[event.argument as usize - 1].0.clone();
                events.push(Event { client, tag, what });
            }
        }
        (ret, events)
    }
}

impl Drop for Clients<'_> {
    fn drop(&mut self) {
        assert!(self.agent.release(&self.lockspace, FORCE).is_ok() || std::thread::panicking());
    }
}

#[tokio::test]
async fn the_socket_answers_as_the_kernels_device_did() {
    let mut stage = Stage::new(1, LONG_LEASE_MS).await;
    // The client library's own replay of the recordings uses the plain link.
    stage.link = "grpc";
    let agent = stage.agent("one", &[]).await;
    let barrier = agent.open(Kind::Create, "barrier").unwrap();
    try_lock(&barrier, "taken").unwrap();
    let count = Cell::new(0);
    let fresh = || {
        let lockspace = format!("scenario {}", count.replace(count.get() + 1));
        agent.open(Kind::Create, &lockspace).unwrap().close();
        Clients {
            agent: &agent,
            barrier: &barrier,
            lockspace,
            handles: BTreeMap::new(),
            tags: Vec::new(),
            no_blocking_callbacks: false,
        }
    };
    let mut wrong = Vec::new();
    for path in recordings() {
        let outcome = replay(&read(&path).unwrap(), fresh);
        wrong.extend(
            outcome
                .disagreements
                .iter()
                .take(3)
                .map(ToString::to_string),
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(count.get(), 1903, "the number of recorded scenarios");
}
