//! PERSISTENT RESERVE IN and OUT, as the standard SPC-4 has them. Numbers are big-endian.

use std::fs::File;
use std::io;

use fs_core::reservations::{Call, Key, Reservation, State};

use super::kernel;

const RESERVE_IN: u8 = 0x5e;
const RESERVE_OUT: u8 = 0x5f;
const READ_KEYS: u8 = 0;
const READ_RESERVATION: u8 = 1;
const ALL_REGISTRANTS: u8 = 7;

const GOOD: u8 = 0;
const CHECK_CONDITION: u8 = 2;
const BUSY: u8 = 8;
const CONFLICT: u8 = 0x18;

const ILLEGAL_REQUEST: u8 = 5;
const UNIT_ATTENTION: u8 = 6;

/// Room for 2,047 keys.
const REPORT_BYTES: u16 = 16 << 10;

/// A disk reports each piece of news, such as a removed key, by refusing one command.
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
    for _ in 0..ATTEMPTS {
        let result = kernel::scsi(disk, command, data, command[0] == RESERVE_IN)?;
        let (status, host, sense) = (result.status, result.host_status, result.sense);
        let (key, code) = match sense[0] & 0x7f {
            0x72 | 0x73 => (sense[1] & 0xf, [sense[2], sense[3]]),
            _ => (sense[2] & 0xf, [sense[12], sense[13]]),
        };
        let why = match (status, key, code) {
            (GOOD, ..) if host == 0 => return Ok(true),
            (CONFLICT, ..) => return Ok(false),
            (BUSY, ..) | (CHECK_CONDITION, UNIT_ATTENTION, _) => continue,
            (CHECK_CONDITION, _, [0x55, 4]) => "the device has no room for another key".into(),
            (CHECK_CONDITION, ILLEGAL_REQUEST, _) => {
                let why = "it lacks persistent reservations that outlast a power cut (APTPL) and can abort writes";
                return Err(io::Error::new(io::ErrorKind::Unsupported, why));
            }
            _ => format!(
                "a reservation command failed with status {status:#x}, host status {host:#x}, sense key {key:#x} \
                 and code {code:02x?}; check the paths to the device"
            ),
        };
        return Err(io::Error::other(why));
    }
    Err(io::Error::other("the device stays busy; try again"))
}
