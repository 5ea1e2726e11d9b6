//! Passes raw commands through to a SCSI or NVMe disk, for fencing by persistent reservations.
//!
//! The calls of `linux/pr.h` are not enough: they cannot read keys, their results differ between kernels, and device
//! mapper turns "preempt and abort" into a plain preemption.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::{io, mem};

use crate::store::temporary::{is_path_error, temporary};

/// From `scsi/sg.h`.
const SG_IO: u32 = 0x2285;
const SG_DXFER_TO_DEV: i32 = -2;
const SG_DXFER_FROM_DEV: i32 = -3;

/// From `linux/nvme_ioctl.h`.
const NVME_IOCTL_IO_CMD: u32 = 0xc048_4e43;

/// The timeout of a command, which is the kernel's default for disks.
pub(super) const TIMEOUT_MS: u32 = 30_000;

/// `sg_io_hdr`.
#[repr(C)]
struct ScsiRequest {
    interface: i32,
    direction: i32,
    command_bytes: u8,
    sense_bytes_max: u8,
    pieces: u16,
    data_bytes: u32,
    data: *mut u8,
    command: *const u8,
    sense: *mut u8,
    timeout_ms: u32,
    flags: u32,
    id: i32,
    user: *mut u8,
    status: u8,
    masked_status: u8,
    message_status: u8,
    sense_bytes: u8,
    host_status: u16,
    driver_status: u16,
    residue: i32,
    duration_ms: u32,
    info: u32,
}

/// How a SCSI command ended.
#[derive(Default)]
pub(super) struct ScsiResult {
    pub(super) status: u8,
    /// Nonzero if the adapter or the transport has lost the command or its response.
    pub(super) host_status: u16,
    pub(super) sense: [u8; 32],
    /// How many bytes at the end of the buffer were not transferred.
    pub(super) residue: usize,
}

/// Runs a command that sends `data` or, if it `reads`, fills it.
pub(super) fn scsi(
    disk: &File,
    command: &[u8; 10],
    data: &mut [u8],
    reads: bool,
) -> io::Result<ScsiResult> {
    let mut sense = [0; 32];
    let mut request = ScsiRequest {
        interface: b'S'.into(),
        direction: match reads {
            true => SG_DXFER_FROM_DEV,
            false => SG_DXFER_TO_DEV,
        },
        command_bytes: command.len() as u8,
        sense_bytes_max: sense.len() as u8,
        data_bytes: data.len() as u32,
        data: data.as_mut_ptr(),
        command: command.as_ptr(),
        sense: sense.as_mut_ptr(),
        timeout_ms: TIMEOUT_MS,
        // SAFETY: all zeros are valid numbers and raw pointers.
        ..unsafe { mem::zeroed() }
    };
    // SAFETY: the three buffers have the given lengths, and outlive the call.
    if unsafe { libc::ioctl(disk.as_raw_fd(), SG_IO as _, &raw mut request) } < 0 {
        return Err(undelivered(io::Error::last_os_error()));
    }
    Ok(ScsiResult {
        status: request.status,
        host_status: request.host_status,
        sense,
        residue: request.residue.try_into().unwrap_or(0),
    })
}

/// `nvme_passthru_cmd`.
#[repr(C)]
#[derive(Default)]
struct NvmeRequest {
    opcode: u8,
    flags: [u8; 3],
    namespace: u32,
    words_2_to_3: [u32; 2],
    metadata: u64,
    data: u64,
    metadata_bytes: u32,
    data_bytes: u32,
    words_10_to_15: [u32; 6],
    timeout_ms: u32,
    result: u32,
}

/// Runs a command with the given dwords 10 and 11, and returns its status. The opcode tells which way `data` goes.
pub(super) fn nvme(
    disk: &File,
    namespace: u32,
    opcode: u8,
    [first, second]: [u32; 2],
    data: &mut [u8],
) -> io::Result<u32> {
    let mut request = NvmeRequest {
        opcode,
        namespace,
        data: data.as_mut_ptr() as u64,
        data_bytes: data.len() as u32,
        words_10_to_15: [first, second, 0, 0, 0, 0],
        timeout_ms: TIMEOUT_MS,
        ..NvmeRequest::default()
    };
    // SAFETY: the buffer has the given length, and outlives the call.
    let status = unsafe { libc::ioctl(disk.as_raw_fd(), NVME_IOCTL_IO_CMD as _, &raw mut request) };
    u32::try_from(status).map_err(|_| undelivered(io::Error::last_os_error()))
}

/// Marks an error from a command or `open` as temporary if it can mean that the device is offline, being reset or
/// without a path. That includes EIO, because the disk reports its own failures as a status instead.
pub(super) fn undelivered(error: io::Error) -> io::Error {
    let errno = error.raw_os_error();
    match is_path_error(&error) || matches!(errno, Some(libc::EIO | libc::EINTR | libc::ENXIO)) {
        true => temporary(format!("the device cannot be reached: {error}")),
        false => error,
    }
}
