//! Encodes and decodes SCSI's PERSISTENT RESERVE IN and OUT (SPC-4), which fence nodes. Numbers are big-endian.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;

use fs_core::reservations::{Call, Key, Reservation, State};

use super::kernel::{self, ScsiResult};
use crate::store::temporary::temporary;

const RESERVE_IN: u8 = 0x5e;
const RESERVE_OUT: u8 = 0x5f;
const READ_KEYS: u8 = 0;
const READ_RESERVATION: u8 = 1;
/// The reservation type that nodes use: "Write Exclusive - All Registrants".
const ALL_REGISTRANTS: u8 = 7;

const GOOD: u8 = 0;
const CHECK_CONDITION: u8 = 2;
const BUSY: u8 = 8;
const CONFLICT: u8 = 0x18;
const TASK_SET_FULL: u8 = 0x28;
const ACA_ACTIVE: u8 = 0x30;
const TASK_ABORTED: u8 = 0x40;

const NO_SENSE: u8 = 0;
const RECOVERED_ERROR: u8 = 1;
const NOT_READY: u8 = 2;
const ILLEGAL_REQUEST: u8 = 5;
const UNIT_ATTENTION: u8 = 6;
const ABORTED_COMMAND: u8 = 0xb;

/// Additional sense codes. A port that has yet to take over the disk can respond with `UNIT_NOT_SUPPORTED`.
const UNIT_NOT_SUPPORTED: u8 = 0x25;
const NO_MEDIUM: u8 = 0x3a;

/// The host statuses that `scsi/scsi_status.h` calls permanent. All others indicate a problem in the adapter or the
/// transport.
const HOST_FAILURES: RangeInclusive<u16> = 0x10..=0x13;

/// The size of the buffer for a report. It has room for 2,047 keys.
const REPORT_BYTES: u16 = 16 << 10;

/// Attempts per command. A disk reports each unit attention, such as for a removed key, by rejecting one command.
const ATTEMPTS: usize = 16;

/// Sends commands to a disk. Tests implement it with a scripted disk.
pub(super) trait Transport {
    /// Works like [`kernel::scsi`].
    fn execute(&self, command: &[u8; 10], data: &mut [u8], reads: bool) -> io::Result<ScsiResult>;
}

impl Transport for File {
    fn execute(&self, command: &[u8; 10], data: &mut [u8], reads: bool) -> io::Result<ScsiResult> {
        kernel::scsi(self, command, data, reads)
    }
}

pub(super) fn read(disk: &impl Transport) -> io::Result<State> {
    let keys = report(disk, READ_KEYS)?;
    let keys = keys.as_chunks().0.iter();
    Ok(State {
        keys: keys.map(|&key| Key(u64::from_be_bytes(key))).collect(),
        reservation: match report(disk, READ_RESERVATION)?.get(13) {
            None => Reservation::None,
            Some(&ALL_REGISTRANTS) => Reservation::AllRegistrants,
            Some(_) => Reservation::Other,
        },
    })
}

/// Sends `call`. Returns `false` if the disk refuses it with a reservation conflict.
pub(super) fn send(disk: &impl Transport, call: Call) -> io::Result<bool> {
    let (action, kind, own, other) = match call {
        Call::Register { own, new } => (0, 0, own, new),
        Call::Reserve { own } => (1, ALL_REGISTRANTS, own, Key::NONE),
        Call::Clear { own } => (3, 0, own, Key::NONE),
        Call::PreemptAndAbort { own, victim } => (5, ALL_REGISTRANTS, own, victim),
    };
    let mut data = [0; 24];
    data[..16].copy_from_slice([own.0, other.0].map(u64::to_be_bytes).as_flattened());
    // APTPL preserves the reservation through a power loss. A disk that lost its reservation would let fenced hosts
    // write.
    data[20] = matches!(call, Call::Register { .. }).into();
    let command = [
        RESERVE_OUT,
        action,
        kind,
        0,
        0,
        0,
        0,
        0,
        data.len() as u8,
        0,
    ];
    has_succeeded(&run(disk, &command, &mut data)?)
}

/// Returns a report without its header.
fn report(disk: &impl Transport, action: u8) -> io::Result<Vec<u8>> {
    let [high, low] = REPORT_BYTES.to_be_bytes();
    let command = [RESERVE_IN, action, 0, 0, 0, 0, 0, high, low, 0];
    let mut data = vec![0; REPORT_BYTES.into()];
    let result = run(disk, &command, &mut data)?;
    if !has_succeeded(&result)? {
        let why = "another host has reserved the whole device with SCSI-2's RESERVE";
        return Err(io::Error::other(why));
    }
    let bytes = u32::from_be_bytes([data[4], data[5], data[6], data[7]]);
    let body = data[8..].get(..bytes as usize).map(Vec::from);
    let body = body.ok_or_else(|| io::Error::other("the device has more than 2,047 keys"))?;
    // A key that is missing from a truncated report would count as removed, and its node as fenced.
    if 8 + body.len() + result.residue > data.len() {
        return Err(temporary(
            "the device's reservation report is incomplete; check the paths to the device",
        ));
    }
    Ok(body)
}

/// Sends a command, and repeats it while the disk is busy or has a unit attention.
fn run(disk: &impl Transport, command: &[u8; 10], data: &mut [u8]) -> io::Result<ScsiResult> {
    let mut send = || disk.execute(command, data, command[0] == RESERVE_IN);
    let mut result = send()?;
    for _ in 1..ATTEMPTS {
        match (result.status, sense_of(&result).0) {
            (BUSY, _) | (CHECK_CONDITION, UNIT_ATTENTION) => result = send()?,
            _ => break,
        }
    }
    Ok(result)
}

/// Returns the sense key and the additional code with its qualifier.
const fn sense_of(ScsiResult { sense, .. }: &ScsiResult) -> (u8, [u8; 2]) {
    match sense[0] & 0x7f {
        0x72 | 0x73 => (sense[1] & 0xf, [sense[2], sense[3]]),
        _ => (sense[2] & 0xf, [sense[12], sense[13]]),
    }
}

/// Returns whether a command has succeeded, or `false` for a reservation conflict.
fn has_succeeded(result: &ScsiResult) -> io::Result<bool> {
    let (status, host, (key, code)) = (result.status, result.host_status, sense_of(result));
    // A deferred error concerns an earlier command, and this one has not run.
    let is_deferred = matches!(result.sense[0] & 0x7f, 0x71 | 0x73);
    let is_retryable = match (status, key, code) {
        (CONFLICT, ..) => return Ok(false),
        _ if host != 0 && !HOST_FAILURES.contains(&host) => true,
        (CHECK_CONDITION, ..) if is_deferred => true,
        (GOOD, ..) | (CHECK_CONDITION, RECOVERED_ERROR, _) if host == 0 => return Ok(true),
        (BUSY | TASK_SET_FULL | ACA_ACTIVE | TASK_ABORTED, ..) => true,
        (CHECK_CONDITION, _, [0x55, 4]) => {
            return Err(io::Error::other("the device has no room for another key"));
        }
        (CHECK_CONDITION, NOT_READY, [code, _]) => code != NO_MEDIUM,
        (CHECK_CONDITION, NO_SENSE | UNIT_ATTENTION | ABORTED_COMMAND, _)
        | (CHECK_CONDITION, ILLEGAL_REQUEST, [UNIT_NOT_SUPPORTED, _]) => true,
        (CHECK_CONDITION, ILLEGAL_REQUEST, _) => {
            let why = "it lacks persistent reservations that outlast a power cut (APTPL) and can abort writes";
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        _ => false,
    };
    let why = format!(
        "a reservation command failed with status {status:#x}, host status {host:#x}, sense key {key:#x} and code \
         {code:02x?}; check the paths to the device"
    );
    Err(match is_retryable {
        true => temporary(why),
        false => io::Error::other(why),
    })
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::VecDeque;

    use super::*;
    use crate::store::temporary::is_temporary;

    // The bytes below are literals from SPC-4, so that they do not share a mistake with this file's constants.
    const OWN: Key = Key(0x8102_0304_0506_0708);
    const OWN_BYTES: [u8; 8] = [0x81, 2, 3, 4, 5, 6, 7, 8];
    const OTHER: Key = Key(0x9112_1314_1516_1718);
    const OTHER_BYTES: [u8; 8] = [0x91, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17, 0x18];

    /// A command block, the content of its buffer, and whether the disk is to fill that buffer.
    type Command = ([u8; 10], Vec<u8>, bool);

    /// A disk that returns prepared responses, and records the commands.
    struct ScriptedDisk {
        answers: RefCell<VecDeque<(ScsiResult, Vec<u8>)>>,
        commands: RefCell<Vec<Command>>,
    }

    impl ScriptedDisk {
        fn new(answers: impl IntoIterator<Item = (ScsiResult, Vec<u8>)>) -> Self {
            Self {
                answers: RefCell::new(answers.into_iter().collect()),
                commands: RefCell::default(),
            }
        }
    }

    impl Transport for ScriptedDisk {
        fn execute(
            &self,
            command: &[u8; 10],
            data: &mut [u8],
            reads: bool,
        ) -> io::Result<ScsiResult> {
            self.commands
                .borrow_mut()
                .push((*command, data.to_vec(), reads));
            let next = self.answers.borrow_mut().pop_front();
            let (result, answer) = next.expect("the script has another answer");
            // A disk truncates its response to the allocation length.
            let bytes = answer.len().min(data.len());
            data[..bytes].copy_from_slice(&answer[..bytes]);
            let residue = data.len() - bytes;
            Ok(ScsiResult { residue, ..result })
        }
    }

    fn result(status: u8, host_status: u16, start: &[u8]) -> ScsiResult {
        let mut sense = [0; 32];
        sense[..start.len()].copy_from_slice(start);
        ScsiResult {
            status,
            host_status,
            sense,
            residue: 0,
        }
    }

    fn without_data(status: u8, sense: &[u8]) -> (ScsiResult, Vec<u8>) {
        (result(status, 0, sense), Vec::new())
    }

    /// Prepares a disk that responds to READ KEYS and then to READ RESERVATION.
    fn reporting(keys: Vec<u8>, reservation: Vec<u8>) -> ScriptedDisk {
        ScriptedDisk::new([keys, reservation].map(|data| (result(0, 0, &[]), data)))
    }

    /// Puts PRGENERATION and ADDITIONAL LENGTH before `body`.
    fn with_header(length: [u8; 4], body: &[u8]) -> Vec<u8> {
        [&[0, 0, 0, 9][..], &length[..], body].concat()
    }

    /// Builds a response to READ RESERVATION: the holder's key, five unused bytes, SCOPE and TYPE, and two more bytes.
    fn reserved(scope_and_type: u8) -> Vec<u8> {
        let descriptor = [OWN_BYTES, [0, 0, 0, 0, 0, scope_and_type, 0, 0]];
        with_header([0, 0, 0, 0x10], &descriptor.concat())
    }

    /// Builds a response without keys or without a reservation.
    fn empty() -> Vec<u8> {
        with_header([0; 4], &[])
    }

    fn ended(status: u8, host_status: u16, sense: &[u8]) -> io::Result<bool> {
        has_succeeded(&result(status, host_status, sense))
    }

    fn fails_temporarily(result: io::Result<bool>) -> bool {
        is_temporary(&result.unwrap_err())
    }

    /// Checks the only command that `call` sends.
    #[track_caller]
    fn assert_sends(call: Call, block: [u8; 10], parameters: [[u8; 8]; 3]) {
        let disk = ScriptedDisk::new([without_data(0, &[])]);
        assert!(send(&disk, call).unwrap());
        let expected: Command = (block, parameters.concat(), false);
        assert_eq!(disk.commands.into_inner(), [expected]);
    }

    #[test]
    fn register_sends_the_old_key_then_the_new_one_and_sets_aptpl() {
        let block = [0x5f, 0x00, 0x00, 0, 0, 0, 0, 0, 0x18, 0];
        // APTPL is bit 0 of the parameter list's byte 20.
        let aptpl = [0, 0, 0, 0, 0x01, 0, 0, 0];
        let register = |own, new| Call::Register { own, new };
        assert_sends(register(Key::NONE, OWN), block, [[0; 8], OWN_BYTES, aptpl]);
        assert_sends(register(OTHER, OWN), block, [OTHER_BYTES, OWN_BYTES, aptpl]);
        assert_sends(register(OWN, Key::NONE), block, [OWN_BYTES, [0; 8], aptpl]);
    }

    #[test]
    fn reserve_asks_for_write_exclusive_all_registrants() {
        let block = [0x5f, 0x01, 0x07, 0, 0, 0, 0, 0, 0x18, 0];
        assert_sends(
            Call::Reserve { own: OWN },
            block,
            [OWN_BYTES, [0; 8], [0; 8]],
        );
    }

    #[test]
    fn a_fence_is_preempt_and_abort_with_the_victim_as_the_second_key() {
        let block = [0x5f, 0x05, 0x07, 0, 0, 0, 0, 0, 0x18, 0];
        let call = Call::PreemptAndAbort {
            own: OWN,
            victim: OTHER,
        };
        assert_sends(call, block, [OWN_BYTES, OTHER_BYTES, [0; 8]]);
    }

    #[test]
    fn clear_sends_only_the_own_key() {
        let block = [0x5f, 0x03, 0x00, 0, 0, 0, 0, 0, 0x18, 0];
        assert_sends(Call::Clear { own: OWN }, block, [OWN_BYTES, [0; 8], [0; 8]]);
    }

    #[test]
    fn a_read_asks_for_the_keys_and_then_for_the_reservation() {
        let disk = reporting(empty(), empty());
        assert_eq!(read(&disk).unwrap(), State::default());
        let expected: [Command; 2] = [0x00, 0x01].map(|action| {
            let block = [0x5e, action, 0, 0, 0, 0, 0, 0x40, 0x00, 0];
            (block, vec![0; 0x4000], true)
        });
        assert_eq!(disk.commands.into_inner(), expected);
    }

    #[test]
    fn keys_are_read_with_their_repetitions_and_only_up_to_the_additional_length() {
        let keys = [OWN_BYTES, OTHER_BYTES, OWN_BYTES, [0xff; 8]].concat();
        let disk = reporting(with_header([0, 0, 0, 0x18], &keys), empty());
        assert_eq!(read(&disk).unwrap().keys, [OWN, OTHER, OWN]);
    }

    #[test]
    fn only_type_7_on_the_whole_unit_is_the_reservation_of_nodes() {
        let found = |answer| read(&reporting(empty(), answer)).unwrap().reservation;
        assert_eq!(found(reserved(0x07)), Reservation::AllRegistrants);
        // The five other types, and type 7 with an obsolete scope.
        for other in [0x01, 0x03, 0x05, 0x06, 0x08, 0x27] {
            assert_eq!(found(reserved(other)), Reservation::Other, "{other:#x}");
        }
        assert_eq!(found(empty()), Reservation::None);
    }

    #[test]
    fn a_truncated_report_is_a_temporary_error() {
        let keys = with_header([0, 0, 0, 0x10], &[OWN_BYTES, OTHER_BYTES].concat());
        for bytes in 0..24 {
            for disk in [
                reporting(keys[..bytes].to_vec(), empty()),
                reporting(empty(), reserved(0x07)[..bytes].to_vec()),
            ] {
                assert!(is_temporary(&read(&disk).unwrap_err()), "{bytes} bytes");
            }
        }
    }

    #[test]
    fn a_list_of_keys_that_exceeds_the_buffer_is_an_error() {
        let keys = OWN_BYTES.repeat(2048);
        let listed = |length| read(&reporting(with_header(length, &keys), empty()));
        assert_eq!(listed([0, 0, 0x3f, 0xf8]).unwrap().keys, vec![OWN; 2047]);
        for length in [[0, 0, 0x40, 0], [0, 1, 0, 0], [1, 0, 0, 0], [0xff; 4]] {
            let error = listed(length).unwrap_err();
            assert!(error.to_string().contains("2,047 keys"), "{length:02x?}");
        }
    }

    #[test]
    fn a_conflict_refuses_a_change_and_fails_a_read() {
        let conflicting = || ScriptedDisk::new([without_data(0x18, &[])]);
        assert!(!send(&conflicting(), Call::Reserve { own: OWN }).unwrap());
        let error = read(&conflicting()).unwrap_err();
        assert!(error.to_string().contains("SCSI-2"), "{error}");
    }

    #[test]
    fn a_command_is_sent_up_to_16_times_after_busy_or_a_unit_attention() {
        let call = Call::Reserve { own: OWN };
        // "Registrations preempted", in the fixed format with its VALID bit, and in the descriptor format.
        let fixed = [0xf0, 0, 0x06, 0, 0, 0, 0, 10, 0, 0, 0, 0, 0x2a, 0x05];
        let disk = ScriptedDisk::new([
            without_data(0x02, &fixed),
            without_data(0x02, &[0x72, 0x06, 0x2a, 0x05]),
            without_data(0x08, &[]),
            without_data(0x00, &[]),
        ]);
        assert!(send(&disk, call).unwrap());
        let commands = disk.commands.into_inner();
        assert_eq!(commands, vec![commands[0].clone(); 4]);

        let busy = ScriptedDisk::new((0..17).map(|_| without_data(0x08, &[])));
        assert!(fails_temporarily(send(&busy, call)));
        assert_eq!(busy.commands.into_inner().len(), 16);
    }

    #[test]
    fn an_illegal_request_means_no_support_unless_the_disk_has_no_room_for_a_key() {
        let refusal = |code, qualifier| ended(0x02, 0, &[0x72, 0x05, code, qualifier]).unwrap_err();
        // An invalid operation code, field in the command block, and field in the parameter list.
        for code in [0x20, 0x24, 0x26] {
            assert_eq!(refusal(code, 0).kind(), io::ErrorKind::Unsupported);
        }
        assert!(refusal(0x55, 0x04).to_string().contains("no room"));
    }

    #[test]
    fn only_good_and_a_current_recovered_error_are_a_success() {
        for status in 0..=u8::MAX {
            let is_done = matches!(ended(status, 0, &[]), Ok(true));
            assert_eq!(is_done, status == 0, "status {status:#x}");
        }
        for key in 0..=0xf {
            // Current and deferred errors in both formats. The upper bits of the fixed format's byte 2 are flags.
            for (sense, is_current) in [
                ([0x70, 0, 0xe0 | key], true),
                ([0x71, 0, key], false),
                ([0x72, key, 0], true),
                ([0x73, key, 0], false),
            ] {
                let is_done = matches!(ended(0x02, 0, &sense), Ok(true));
                assert_eq!(is_done, is_current && key == 1, "{sense:02x?}");
            }
        }
    }

    #[test]
    fn the_sense_of_a_failover_is_temporary_in_both_formats() {
        for (key, code, qualifier, is_temporary) in [
            // Becoming ready, and ALUA's transitioning, standby and unavailable.
            (NOT_READY, 4, 1, true),
            (NOT_READY, 4, 0xa, true),
            (NOT_READY, 4, 0xb, true),
            (NOT_READY, 4, 0xc, true),
            (UNIT_ATTENTION, 0x2a, 6, true),
            (ABORTED_COMMAND, 0x47, 0, true),
            (ILLEGAL_REQUEST, UNIT_NOT_SUPPORTED, 0, true),
            (NOT_READY, NO_MEDIUM, 0, false),
            (ILLEGAL_REQUEST, 0x24, 0, false),
            (ILLEGAL_REQUEST, 0x55, 4, false),
            // A medium error, a hardware error, and a write protection.
            (3, 0x11, 0, false),
            (4, 0x44, 0, false),
            (7, 0x27, 0, false),
        ] {
            let fixed = [0x70, 0, key, 0, 0, 0, 0, 10, 0, 0, 0, 0, code, qualifier];
            for sense in [&fixed[..], &[0x72, key, code, qualifier]] {
                let found = fails_temporarily(ended(CHECK_CONDITION, 0, sense));
                assert_eq!(found, is_temporary, "{sense:02x?}");
            }
        }
        assert!(fails_temporarily(ended(
            CHECK_CONDITION,
            0,
            &[0x73, RECOVERED_ERROR]
        )));
        assert!(ended(CHECK_CONDITION, 0, &[0x72, RECOVERED_ERROR]).unwrap());
    }

    #[test]
    fn a_busy_disk_and_a_broken_transport_are_temporary() {
        // BUSY, TASK SET FULL, ACA ACTIVE and TASK ABORTED.
        for status in [0x08, 0x28, 0x30, 0x40] {
            assert!(fails_temporarily(ended(status, 0, &[])));
        }
        // No connection, a timeout, a reset, and a transport that is disrupted, fails fast or is marginal.
        for host in [1, 3, 8, 0xe, 0xf, 0x14] {
            assert!(fails_temporarily(ended(GOOD, host, &[])));
        }
        assert!(!fails_temporarily(ended(GOOD, 0x10, &[])));
        assert!(!ended(CONFLICT, 0x11, &[]).unwrap());
        assert!(ended(GOOD, 0, &[]).unwrap());
    }
}
