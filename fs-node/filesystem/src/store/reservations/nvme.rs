//! Encodes and decodes NVMe's reservation commands, with which nodes fence each other. Numbers are little-endian.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::ops::Range;

use fs_core::reservations::{Call, Key, Reservation, State};

use super::kernel;
use crate::store::temporary::temporary;

const REGISTER: u8 = 0x0d;
const REPORT: u8 = 0x0e;
const ACQUIRE: u8 = 0x11;
const RELEASE: u8 = 0x15;
/// The reservation type that nodes use: "Write Exclusive - All Registrants".
const ALL_REGISTRANTS: u8 = 5;
/// Requests that keys persist through a power loss.
const PERSIST: u32 = 3 << 30;

/// The parts of a status: its code with its type, the type alone, and "do not retry".
const CODE: u32 = 0x7ff;
const TYPE: u32 = 0x700;
const DNR: u32 = 0x4000;
/// The status type for path errors, such as an ANA transition.
const PATH_RELATED: u32 = 0x300;

const INVALID_OPCODE: u32 = 1;
const INVALID_FIELD: u32 = 2;
const OTHER_HOST_ID_FORMAT: u32 = 0x18;
const CONFLICT: u32 = 0x83;

/// The size of the buffer for a report. It has room for 2,047 keys.
const REPORT_BYTES: usize = 128 << 10;

/// The size of a report's entry, the offset of its key, and the place of its host's ID. The report's header is as long
/// as an entry.
type Form = (usize, usize, Range<usize>);
const LONG_IDS: Form = (64, 8, 16..32);
const SHORT_IDS: Form = (24, 16, 8..16);

/// Sends commands to a disk. Tests implement it with a scripted disk.
pub(super) trait Transport {
    /// Works like [`kernel::nvme`].
    fn execute(
        &self,
        namespace: u32,
        opcode: u8,
        words: [u32; 2],
        data: &mut [u8],
    ) -> io::Result<u32>;
}

impl Transport for File {
    fn execute(
        &self,
        namespace: u32,
        opcode: u8,
        words: [u32; 2],
        data: &mut [u8],
    ) -> io::Result<u32> {
        kernel::nvme(self, namespace, opcode, words, data)
    }
}

pub(super) fn read(disk: &impl Transport, namespace: u32) -> io::Result<State> {
    let (data, form) = report(disk, namespace)?;
    decode(&data, form)
}

/// Returns whether the disk has honoured [`PERSIST`]. Linux's NVMe target accepts that request and ignores it.
pub(super) fn keeps_keys(disk: &impl Transport, namespace: u32) -> io::Result<bool> {
    Ok(persists(&report(disk, namespace)?.0))
}

fn report(disk: &impl Transport, namespace: u32) -> io::Result<(Vec<u8>, Form)> {
    let mut data = vec![0; REPORT_BYTES];
    let last_word = (REPORT_BYTES / 4 - 1) as u32;
    let mut report = |form| disk.execute(namespace, REPORT, [last_word, form], &mut data);
    let (status, form) = match report(1)? {
        status if status & CODE == OTHER_HOST_ID_FORMAT => (report(0)?, SHORT_IDS),
        status => (status, LONG_IDS),
    };
    check(status)?;
    Ok((data, form))
}

/// Reads a report's field PTPLS (persist through power loss state).
const fn persists(data: &[u8]) -> bool {
    data[9] == 1
}

fn decode(data: &[u8], (entry_bytes, key_at, host_at): Form) -> io::Result<State> {
    let count = u16::from_le_bytes([data[5], data[6]]).into();
    let entries = data.chunks_exact(entry_bytes).skip(1).take(count);
    if entries.len() < count {
        return Err(io::Error::other("the device has more than 2,047 keys"));
    }
    // A report may list a host's single registration once for each of its controllers. `Mending` would mistake the
    // duplicates for older registrations, and fail to notice a fence. Controllers with the ID 0 do not share a host.
    let mut hosts = HashSet::new();
    let keys = entries
        .filter(|entry| {
            let host = &entry[host_at.clone()];
            host.iter().all(|&byte| byte == 0) || hosts.insert(host)
        })
        .filter_map(|entry| entry[key_at..].first_chunk())
        .map(|&key| Key(u64::from_le_bytes(key)))
        .collect();
    let reservation = match data[4] {
        0 => Reservation::None,
        ALL_REGISTRANTS => Reservation::AllRegistrants,
        _ => Reservation::Other,
    };
    Ok(State { keys, reservation })
}

/// Sends `call`. Returns `false` if the disk refuses it with a reservation conflict.
pub(super) fn send(disk: &impl Transport, namespace: u32, call: Call) -> io::Result<bool> {
    let kind = u32::from(ALL_REGISTRANTS) << 8;
    let (opcode, action, keys) = match call {
        Call::Register { own, new } => {
            let action = match (own, new) {
                (Key::NONE, _) => 0,
                (_, Key::NONE) => 1,
                _ => 2,
            };
            (REGISTER, PERSIST | action, vec![own, new])
        }
        Call::Reserve { own } => (ACQUIRE, kind, vec![own, Key::NONE]),
        Call::PreemptAndAbort { own, victim } => (ACQUIRE, kind | 2, vec![own, victim]),
        Call::Clear { own } => (RELEASE, 1, vec![own]),
    };
    let mut data: Vec<u8> = keys.iter().flat_map(|key| key.0.to_le_bytes()).collect();
    match disk.execute(namespace, opcode, [action, 0], &mut data)? {
        status if status & CODE == CONFLICT => Ok(false),
        status => check(status).map(|()| true),
    }
}

fn check(status: u32) -> io::Result<()> {
    let why = || {
        format!(
            "a reservation command failed with status {status:#x}; check the paths to the device"
        )
    };
    match status & CODE {
        0 => Ok(()),
        INVALID_OPCODE | INVALID_FIELD => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "it lacks reservations that outlast a power cut and can abort writes",
        )),
        _ if status & DNR == 0 || status & TYPE == PATH_RELATED => Err(temporary(why())),
        _ => Err(io::Error::other(why())),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::VecDeque;

    use super::*;
    use crate::store::temporary::is_temporary;

    // The bytes below are literals from the specification, so that they do not share a mistake with this file's
    // constants.
    const OWN: Key = Key(0x8102_0304_0506_0708);
    const OWN_BYTES: [u8; 8] = [8, 7, 6, 5, 4, 3, 2, 0x81];
    const OTHER: Key = Key(0x9112_1314_1516_1718);
    const OTHER_BYTES: [u8; 8] = [0x18, 0x17, 0x16, 0x15, 0x14, 0x13, 0x12, 0x91];
    const NAMESPACE: u32 = 3;

    /// An opcode, the command's words 10 and 11, and the content of its buffer.
    type Command = (u8, [u32; 2], Vec<u8>);

    /// A disk that gives prepared statuses and data, and records the commands.
    struct ScriptedDisk {
        answers: RefCell<VecDeque<(u32, Vec<u8>)>>,
        commands: RefCell<Vec<Command>>,
    }

    impl ScriptedDisk {
        fn new(answers: impl IntoIterator<Item = (u32, Vec<u8>)>) -> Self {
            Self {
                answers: RefCell::new(answers.into_iter().collect()),
                commands: RefCell::default(),
            }
        }
    }

    impl Transport for ScriptedDisk {
        fn execute(
            &self,
            namespace: u32,
            opcode: u8,
            words: [u32; 2],
            data: &mut [u8],
        ) -> io::Result<u32> {
            assert_eq!(namespace, NAMESPACE);
            self.commands
                .borrow_mut()
                .push((opcode, words, data.to_vec()));
            let next = self.answers.borrow_mut().pop_front();
            let (status, answer) = next.expect("the script has another answer");
            // A disk truncates its response to the requested length.
            let bytes = answer.len().min(data.len());
            data[..bytes].copy_from_slice(&answer[..bytes]);
            Ok(status)
        }
    }

    /// Builds an extended report from RTYPE, REGCTL and the keys. Its other fields are not zero.
    fn extended_report(kind: u8, [low, high]: [u8; 2], keys: &[[u8; 8]]) -> Vec<u8> {
        let mut data = vec![9, 0, 0, 0, kind, low, high, 0, 0, 1];
        data.resize(64, 0);
        for (host, key) in (1_u128..).zip(keys) {
            // CNTLID and RCSTS, RKEY, HOSTID, and reserved bytes.
            data.extend([1_u8, 0, 1, 0, 0, 0, 0, 0]);
            data.extend(key);
            data.extend(host.to_be_bytes());
            data.extend([0_u8; 32]);
        }
        data
    }

    fn read_report(report: Vec<u8>) -> io::Result<State> {
        read(&ScriptedDisk::new([(0, report)]), NAMESPACE)
    }

    /// Checks the only command that `call` sends.
    #[track_caller]
    fn assert_sends(call: Call, opcode: u8, word_10: u32, keys: &[[u8; 8]]) {
        let disk = ScriptedDisk::new([(0, Vec::new())]);
        assert!(send(&disk, NAMESPACE, call).unwrap());
        let expected: Command = (opcode, [word_10, 0], keys.concat());
        assert_eq!(disk.commands.into_inner(), [expected]);
    }

    #[test]
    fn register_adds_removes_or_replaces_a_key_and_asks_for_persistence() {
        // CPTPL is bits 31 and 30, and RREGA bits 2 to 0. IEKEY, bit 3, would skip the check of the old key.
        for (own, new, word_10, keys) in [
            (Key::NONE, OWN, 0xc000_0000, [[0; 8], OWN_BYTES]),
            (OWN, Key::NONE, 0xc000_0001, [OWN_BYTES, [0; 8]]),
            (OTHER, OWN, 0xc000_0002, [OTHER_BYTES, OWN_BYTES]),
            (OWN, OWN, 0xc000_0002, [OWN_BYTES, OWN_BYTES]),
        ] {
            assert_sends(Call::Register { own, new }, 0x0d, word_10, &keys);
        }
    }

    #[test]
    fn reserve_acquires_write_exclusive_all_registrants() {
        // RTYPE is bits 15 to 8, and RACQA bits 2 to 0.
        assert_sends(
            Call::Reserve { own: OWN },
            0x11,
            0x0500,
            &[OWN_BYTES, [0; 8]],
        );
    }

    #[test]
    fn a_fence_is_preempt_and_abort_with_the_victim_as_the_second_key() {
        let call = Call::PreemptAndAbort {
            own: OWN,
            victim: OTHER,
        };
        assert_sends(call, 0x11, 0x0502, &[OWN_BYTES, OTHER_BYTES]);
    }

    #[test]
    fn clear_is_a_release_with_only_the_own_key() {
        assert_sends(Call::Clear { own: OWN }, 0x15, 0x0001, &[OWN_BYTES]);
    }

    #[test]
    fn a_read_asks_for_the_extended_report_and_takes_only_the_counted_keys() {
        let report = extended_report(5, [3, 0], &[OWN_BYTES, OTHER_BYTES, OWN_BYTES, [0xff; 8]]);
        let disk = ScriptedDisk::new([(0, report)]);
        let state = State {
            keys: vec![OWN, OTHER, OWN],
            reservation: Reservation::AllRegistrants,
        };
        assert_eq!(read(&disk, NAMESPACE).unwrap(), state);
        // NUMD counts words of four bytes, less one. EDS is bit 0 of word 11.
        let expected: Command = (0x0e, [0x7fff, 1], vec![0; 0x2_0000]);
        assert_eq!(disk.commands.into_inner(), [expected]);
    }

    #[test]
    fn a_host_with_a_short_id_gets_the_short_report() {
        // A header of 24 bytes, and for each controller CNTLID and RCSTS, HOSTID, and RKEY.
        let header = [[9, 0, 0, 0, 5, 2, 0, 0], [0, 1, 0, 0, 0, 0, 0, 0], [0; 8]];
        let first = [[1, 0, 1, 0, 0, 0, 0, 0], [0xaa; 8], OWN_BYTES];
        let second = [[2, 0, 1, 0, 0, 0, 0, 0], [0xbb; 8], OTHER_BYTES];
        let report: Vec<[u8; 8]> = [header, first, second].concat();
        // "Host Identifier Inconsistent Format", with "do not retry".
        let disk = ScriptedDisk::new([(0x4018, Vec::new()), (0, report.concat())]);
        assert_eq!(read(&disk, NAMESPACE).unwrap().keys, [OWN, OTHER]);
        let commands = disk.commands.into_inner();
        assert_eq!(commands.len(), 2);
        assert_eq!((commands[1].0, commands[1].1), (0x0e, [0x7fff, 0]));
    }

    #[test]
    fn a_host_with_several_controllers_has_one_key() {
        let mut report = extended_report(5, [3, 0], &[OWN_BYTES, OTHER_BYTES, OWN_BYTES]);
        // HOSTID is bytes 16 to 31 of an entry.
        report.copy_within(80..96, 208);
        assert_eq!(read_report(report).unwrap().keys, [OWN, OTHER]);

        let header = [[9, 0, 0, 0, 5, 2, 0, 0], [0; 8], [0; 8]];
        let entry = |controller| [[controller, 0, 1, 0, 0, 0, 0, 0], [0xaa; 8], OWN_BYTES];
        let short = [header, entry(1), entry(2)].concat().concat();
        assert_eq!(decode(&short, SHORT_IDS).unwrap().keys, [OWN]);
    }

    #[test]
    fn only_type_5_is_the_reservation_of_nodes() {
        let found = |kind| {
            read_report(extended_report(kind, [0, 0], &[]))
                .unwrap()
                .reservation
        };
        assert_eq!(found(0), Reservation::None);
        assert_eq!(found(5), Reservation::AllRegistrants);
        for other in [1, 2, 3, 4, 6, 7] {
            assert_eq!(found(other), Reservation::Other, "{other}");
        }
    }

    #[test]
    fn a_list_of_keys_that_exceeds_the_buffer_is_an_error() {
        let keys = vec![OWN_BYTES; 2048];
        let listed = |count| read_report(extended_report(5, count, &keys));
        assert_eq!(listed([0xff, 0x07]).unwrap().keys, vec![OWN; 2047]);
        for count in [[0x00, 0x08], [0xff, 0xff]] {
            let error = listed(count).unwrap_err();
            assert!(error.to_string().contains("2,047 keys"), "{count:02x?}");
        }
    }

    #[test]
    fn ptpls_tells_whether_keys_outlast_a_power_cut() {
        for (ptpls, is_kept) in [(0, false), (1, true)] {
            let disk = ScriptedDisk::new([(0, vec![9, 0, 0, 0, 5, 0, 0, 0, 0, ptpls])]);
            assert_eq!(keeps_keys(&disk, NAMESPACE).unwrap(), is_kept);
        }
    }

    #[test]
    fn only_the_generic_status_0x83_is_a_conflict() {
        let answering = |status| ScriptedDisk::new([(status, Vec::new())]);
        let sent = |status| send(&answering(status), NAMESPACE, Call::Reserve { own: OWN });
        // Also with "more" and "do not retry".
        for conflict in [0x0083, 0x2083, 0x4083] {
            assert!(!sent(conflict).unwrap(), "{conflict:#x}");
        }
        // The codes of a conflict and of a success, under other status types.
        for other in [0x4183, 0x4283, 0x4100, 0x0300] {
            assert!(sent(other).is_err(), "{other:#x}");
        }
        assert!(read(&answering(0x4083), NAMESPACE).is_err());
    }

    #[test]
    fn an_invalid_opcode_or_field_means_no_support() {
        for status in [0x0001, 0x4001, 0x0002, 0x4002] {
            let error = read(&ScriptedDisk::new([(status, Vec::new())]), NAMESPACE).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{status:#x}");
        }
    }

    #[test]
    fn a_status_is_temporary_if_it_allows_a_retry_or_blames_a_path() {
        let fails_temporarily = |status| is_temporary(&check(status).unwrap_err());
        // Internal error, aborted, interrupted with a delay, namespace not ready, and ANA's and the host's path errors.
        let temporary = [0x6, 0x7, 0x821, 0x82, 0x302, 0x303, 0x370, DNR | 0x301];
        assert!(temporary.into_iter().all(fails_temporarily));
        let lasting = [INVALID_OPCODE, DNR | INVALID_FIELD, DNR | 0x6, DNR | 0x82];
        assert!(!lasting.into_iter().any(fails_temporarily));
    }

    #[test]
    fn a_report_shows_the_keys_and_whether_they_outlast_a_power_cut() {
        // GEN, RTYPE, REGCTL, two reserved bytes, and PTPLS.
        let header = [7, 0, 0, 0, 5, 2, 0, 0, 0, 0];
        for (form, places) in [(LONG_IDS, [72, 136]), (SHORT_IDS, [40, 64])] {
            let mut data = vec![0; 4096];
            assert_eq!(decode(&data, form.clone()).unwrap(), State::default());
            data[..header.len()].copy_from_slice(&header);
            (data[places[0]], data[places[1] + 7]) = (0xa, 0x80);
            let state = State {
                keys: vec![Key(0xa), Key(1 << 63)],
                reservation: Reservation::AllRegistrants,
            };
            assert_eq!(decode(&data, form).unwrap(), state);
            assert!(!persists(&data));
            data[9] = 1;
            assert!(persists(&data));
        }
    }
}
