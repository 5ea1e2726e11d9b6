//! Random numbers for unique identifiers.

/// Returns 128 random bits from the kernel.
#[must_use]
pub fn number() -> u128 {
    let mut bytes = [0; 16];
    let filled = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
    assert_eq!(filled, Ok(16), "getrandom always fills a buffer this small");
    u128::from_le_bytes(bytes)
}
