//! Records what a mount is doing. All parts of the mount write here, and `../reports/` and the metrics read it.

pub(super) mod counters;
pub(crate) mod request_log;
