//! User and group quotas on a volume.

/// The maximum number of quotas in one reply.
pub const QUOTAS_MAX: usize = 10_000;

/// A user's or group's limits and usage, as far as one node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    pub owner: QuotaOwner,
    pub limits: QuotaLimits,
    /// The bytes in use. Negative if space was freed that had never been counted.
    pub bytes: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaOwner {
    /// A user, by number.
    User(u32),
    /// A group, by number.
    Group(u32),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaLimits {
    /// The hard limit. `None` means unlimited.
    pub bytes_max: Option<u64>,
    /// The usage at which programs that support warnings should warn the owner. `None` means never.
    pub bytes_warn: Option<u64>,
}

/// A page of quotas, and the start of the next page if there is one.
pub type QuotaPage = (Vec<Quota>, Option<u64>);
