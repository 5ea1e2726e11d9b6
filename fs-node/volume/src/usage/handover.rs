//! Passes the descriptor with which a node has claimed a device (`O_EXCL`) to another node on the same host.
//!
//! The nodes that have the descriptor, its *holders*, share one datagram socket, whose abstract name is derived from
//! the device's number. Any process can write to this socket, so a *requester* must prove that it has permission to
//! open the device. To do so, it locks one byte of the device file, whose offset is a hash of its own socket's name. It
//! does not send a descriptor as proof, because any process may have bound the holders' name. A holder keeps no state
//! for a requester, and never waits.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use ring::digest::{SHA256, digest};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use rustix::rand::{GetRandomFlags, getrandom};

use super::kernel::{self, Lock};

/// Opens the holders' socket for the device with this number.
pub(super) fn listen(device: u64) -> io::Result<OwnedFd> {
    bind(holders_name(device).as_bytes())
}

/// Takes one request from the holders' socket, and grants it if the requester has its lock on `claim`'s device file.
pub(super) fn answer(socket: &OwnedFd, claim: &File) -> io::Result<()> {
    let (_, _, requester) = rustix::net::recvfrom(socket, &mut [0; 1], RecvFlags::empty())?;
    let Some(Ok(requester)) = requester.map(SocketAddrUnix::try_from) else {
        return Ok(());
    };
    let name = requester.abstract_name();
    if name.is_some_and(|name| kernel::is_locked_exactly(claim, proof(name))) {
        let both = [claim.as_fd(), socket.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&both));
        let data = [IoSlice::new(&[0])];
        rustix::net::sendmsg_addr(socket, &requester, &data, &mut control, SendFlags::NOSIGNAL)?;
    }
    Ok(())
}

/// A node that wants a copy of the claim.
#[derive(Debug)]
pub(super) struct Requester {
    socket: OwnedFd,
    volume: File,
    proof: u64,
}

impl Requester {
    pub(super) fn new(volume: &File) -> io::Result<Self> {
        let mut random = [0; 16];
        getrandom(&mut random, GetRandomFlags::empty())?;
        let name = format!("glockwork-asker-{:x}", u128::from_ne_bytes(random));
        // Bind the socket first, so that the lock exists only while this process owns the socket's name.
        let requester = Self {
            socket: bind(name.as_bytes())?,
            volume: volume.try_clone()?,
            proof: proof(name.as_bytes()),
        };
        kernel::lock(volume, Lock::Shared, requester.proof)?;
        Ok(requester)
    }

    /// Sends a request. Fails if no holder is reachable.
    pub(super) fn request(&self, device: u64) -> io::Result<()> {
        let holders = SocketAddrUnix::new_abstract_name(holders_name(device).as_bytes())?;
        rustix::net::sendto(&self.socket, &[0], SendFlags::NOSIGNAL, &holders)?;
        Ok(())
    }

    /// Returns the claim and the holders' socket, if they have arrived.
    pub(super) fn receive(&self) -> Option<(File, OwnedFd)> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut byte = [0];
        let data = &mut [IoSliceMut::new(&mut byte)];
        rustix::net::recvmsg(&self.socket, data, &mut control, RecvFlags::CMSG_CLOEXEC).ok()?;
        let RecvAncillaryMessage::ScmRights(mut both) = control.drain().next()? else {
            return None;
        };
        Some((both.next()?.into(), both.next()?))
    }
}

impl AsFd for Requester {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Requester {
    fn drop(&mut self) {
        // If the unlock fails, the byte was never locked.
        let _ = kernel::unlock_byte(&self.volume, self.proof);
    }
}

fn holders_name(device: u64) -> String {
    format!("glockwork-claim-{device}")
}

/// Returns the byte that a requester of this name must lock. The hash is cryptographic, so a process cannot choose a
/// name that selects a byte that another requester has locked.
fn proof(name: &[u8]) -> u64 {
    let hash = digest(&SHA256, name);
    u64::from_le_bytes(*hash.as_ref().first_chunk().expect("32 bytes")) >> 2
}

fn bind(name: &[u8]) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::DGRAM, flags, None)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new_abstract_name(name)?)?;
    Ok(socket)
}
