//! The reservation commands of the NVMe base specification. Numbers are little-endian.

use std::fs::File;
use std::io;

use fs_core::reservations::{Call, Key, Reservation, State};

use super::kernel;
use crate::filesystem::store::temporary::temporary;

const REGISTER: u8 = 0x0d;
const REPORT: u8 = 0x0e;
const ACQUIRE: u8 = 0x11;
const RELEASE: u8 = 0x15;
const ALL_REGISTRANTS: u8 = 5;
/// Asks that keys outlast a power cut.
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

/// Room for 2,047 keys.
const REPORT_BYTES: usize = 128 << 10;

/// The size of an entry and the place of its key, which depend on the size of a host's ID. The header is as long.
type Form = (usize, usize);
const LONG_IDS: Form = (64, 8);
const SHORT_IDS: Form = (24, 16);

pub(super) fn read(disk: &File, namespace: u32) -> io::Result<State> {
    let (data, form) = report(disk, namespace)?;
    decode(&data, form)
}

/// Returns whether the disk has followed [`PERSIST`]. Linux's target accepts that request and ignores it.
pub(super) fn keeps_keys(disk: &File, namespace: u32) -> io::Result<bool> {
    Ok(persists(&report(disk, namespace)?.0))
}

fn report(disk: &File, namespace: u32) -> io::Result<(Vec<u8>, Form)> {
    let mut data = vec![0; REPORT_BYTES];
    let last_word = (REPORT_BYTES / 4 - 1) as u32;
    let mut report = |form| kernel::nvme(disk, namespace, REPORT, [last_word, form], &mut data);
    let (status, form) = match report(1)? {
        status if status & CODE == OTHER_HOST_ID_FORMAT => (report(0)?, SHORT_IDS),
        status => (status, LONG_IDS),
    };
    check(status)?;
    Ok((data, form))
}

/// Reads the field PTPLS.
const fn persists(data: &[u8]) -> bool {
    data[9] == 1
}

fn decode(data: &[u8], (entry_bytes, key_at): Form) -> io::Result<State> {
    let count = u16::from_le_bytes([data[5], data[6]]).into();
    let entries = data.chunks_exact(entry_bytes).skip(1).take(count);
    let keys = entries.filter_map(|entry| entry[key_at..].first_chunk());
    let keys: Vec<Key> = keys.map(|&key| Key(u64::from_le_bytes(key))).collect();
    if keys.len() < count {
        return Err(io::Error::other("the device has more than 2,047 keys"));
    }
    let reservation = match data[4] {
        0 => Reservation::None,
        ALL_REGISTRANTS => Reservation::AllRegistrants,
        _ => Reservation::Other,
    };
    Ok(State { keys, reservation })
}

pub(super) fn send(disk: &File, namespace: u32, call: Call) -> io::Result<bool> {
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
    match kernel::nvme(disk, namespace, opcode, [action, 0], &mut data)? {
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
    use super::*;
    use crate::filesystem::store::temporary::is_temporary;

    #[test]
    fn a_status_is_temporary_if_it_allows_a_retry_or_blames_a_path() {
        let passes = |status| is_temporary(&check(status).unwrap_err());
        // Internal error, aborted, interrupted with a delay, namespace not ready, and ANA's and the host's path errors.
        let temporary = [0x6, 0x7, 0x821, 0x82, 0x302, 0x303, 0x370, DNR | 0x301];
        assert!(temporary.into_iter().all(passes));
        let lasting = [INVALID_OPCODE, DNR | INVALID_FIELD, DNR | 0x6, DNR | 0x82];
        assert!(!lasting.into_iter().any(passes));
    }

    #[test]
    fn a_report_shows_the_keys_and_whether_they_outlast_a_power_cut() {
        // GEN, RTYPE, REGCTL, two reserved bytes, and PTPLS.
        let header = [7, 0, 0, 0, 5, 2, 0, 0, 0, 0];
        for (form, places) in [(LONG_IDS, [72, 136]), (SHORT_IDS, [40, 64])] {
            let mut data = vec![0; 4096];
            assert_eq!(decode(&data, form).unwrap(), State::default());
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
