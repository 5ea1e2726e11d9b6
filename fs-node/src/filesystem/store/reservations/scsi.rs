//! PERSISTENT RESERVE IN and OUT, as specified in SPC-4. Numbers are big-endian.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;

use fs_core::reservations::{Call, Key, Reservation, State};

use super::kernel::{self, ScsiResult};
use crate::filesystem::store::temporary::temporary;

const RESERVE_IN: u8 = 0x5e;
const RESERVE_OUT: u8 = 0x5f;
const READ_KEYS: u8 = 0;
const READ_RESERVATION: u8 = 1;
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

/// Additional sense codes. A port that has yet to take the disk over can answer with the first.
const UNIT_NOT_SUPPORTED: u8 = 0x25;
const NO_MEDIUM: u8 = 0x3a;

/// The host statuses that `scsi/scsi_status.h` calls permanent. All others blame the adapter or the transport.
const HOST_FAILURES: RangeInclusive<u16> = 0x10..=0x13;

/// Room for 2,047 keys.
const REPORT_BYTES: u16 = 16 << 10;

/// A disk reports each unit attention, such as for a removed key, by rejecting one command.
const ATTEMPTS: usize = 16;

pub(super) fn read(disk: &File) -> io::Result<State> {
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

pub(super) fn send(disk: &File, call: Call) -> io::Result<bool> {
    let (action, kind, own, other) = match call {
        Call::Register { own, new } => (0, 0, own, new),
        Call::Reserve { own } => (1, ALL_REGISTRANTS, own, Key::NONE),
        Call::Clear { own } => (3, 0, own, Key::NONE),
        Call::PreemptAndAbort { own, victim } => (5, ALL_REGISTRANTS, own, victim),
    };
    let mut data = [0; 24];
    data[..16].copy_from_slice([own.0, other.0].map(u64::to_be_bytes).as_flattened());
    // APTPL. A disk that forgot its reservation in a power cut would let fenced machines write.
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
    run(disk, &command, &mut data)
}

/// Returns a report without its header.
fn report(disk: &File, action: u8) -> io::Result<Vec<u8>> {
    let [high, low] = REPORT_BYTES.to_be_bytes();
    let command = [RESERVE_IN, action, 0, 0, 0, 0, 0, high, low, 0];
    let mut data = vec![0; REPORT_BYTES.into()];
    if !run(disk, &command, &mut data)? {
        let why = "another machine has reserved the whole device with SCSI-2's RESERVE";
        return Err(io::Error::other(why));
    }
    let bytes = u32::from_be_bytes([data[4], data[5], data[6], data[7]]);
    let body = data[8..].get(..bytes as usize).map(Vec::from);
    body.ok_or_else(|| io::Error::other("the device has more than 2,047 keys"))
}

/// Returns `false` for a conflict.
fn run(disk: &File, command: &[u8; 10], data: &mut [u8]) -> io::Result<bool> {
    let mut send = || kernel::scsi(disk, command, data, command[0] == RESERVE_IN);
    let mut result = send()?;
    for _ in 1..ATTEMPTS {
        match (result.status, sense_of(&result).0) {
            (BUSY, _) | (CHECK_CONDITION, UNIT_ATTENTION) => result = send()?,
            _ => break,
        }
    }
    judge(&result)
}

/// Returns the sense key and the additional code with its qualifier.
const fn sense_of(ScsiResult { sense, .. }: &ScsiResult) -> (u8, [u8; 2]) {
    match sense[0] & 0x7f {
        0x72 | 0x73 => (sense[1] & 0xf, [sense[2], sense[3]]),
        _ => (sense[2] & 0xf, [sense[12], sense[13]]),
    }
}

fn judge(result: &ScsiResult) -> io::Result<bool> {
    let (status, host, (key, code)) = (result.status, result.host_status, sense_of(result));
    // A deferred error concerns an earlier command, and this one has not run.
    let is_deferred = matches!(result.sense[0] & 0x7f, 0x71 | 0x73);
    let may_pass = match (status, key, code) {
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
    Err(match may_pass {
        true => temporary(why),
        false => io::Error::other(why),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filesystem::store::temporary::is_temporary;

    fn ended(status: u8, host_status: u16, start: &[u8]) -> io::Result<bool> {
        let mut sense = [0; 32];
        sense[..start.len()].copy_from_slice(start);
        judge(&ScsiResult {
            status,
            host_status,
            sense,
        })
    }

    fn passes(result: io::Result<bool>) -> bool {
        is_temporary(&result.unwrap_err())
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
                let found = passes(ended(CHECK_CONDITION, 0, sense));
                assert_eq!(found, is_temporary, "{sense:02x?}");
            }
        }
        assert!(passes(ended(CHECK_CONDITION, 0, &[0x73, RECOVERED_ERROR])));
        assert!(ended(CHECK_CONDITION, 0, &[0x72, RECOVERED_ERROR]).unwrap());
    }

    #[test]
    fn a_busy_disk_and_a_broken_transport_are_temporary() {
        for status in [BUSY, TASK_SET_FULL, ACA_ACTIVE, TASK_ABORTED] {
            assert!(passes(ended(status, 0, &[])));
        }
        // No connection, a timeout, a reset, and a transport that is disrupted, fails fast or is marginal.
        for host in [1, 3, 8, 0xe, 0xf, 0x14] {
            assert!(passes(ended(GOOD, host, &[])));
        }
        assert!(!passes(ended(GOOD, 0x10, &[])));
        assert!(!ended(CONFLICT, 0x11, &[]).unwrap());
        assert!(ended(GOOD, 0, &[]).unwrap());
    }
}
