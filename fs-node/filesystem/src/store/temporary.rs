//! Recognises and retries temporary device errors, such as during a storage array's failover. They hit all nodes at
//! once, so if a node withdrew from the volume at the first error, the whole cluster would go down.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

use super::duties::{Duties, Duty};
use crate::latencies::Latencies;

/// The delay before a retry.
const PAUSE: Duration = Duration::from_millis(250);

/// How long a read, write or flush is retried. Linux allows a SCSI command the same time: six attempts of 30 s.
const REPEATING_MAX: Duration = Duration::from_secs(180);

/// The errno values of the block layer's `blk_errors` that indicate a path failure or a lack of resources.
/// `blk_path_error` also counts EIO, but that is also the code for all other errors.
const PATH_ERRORS: [i32; 6] = [
    libc::ENOLINK,
    libc::ETIMEDOUT,
    libc::ENODEV,
    libc::EAGAIN,
    libc::EBUSY,
    libc::ENOMEM,
];

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Temporary(String);

pub(super) fn temporary(why: impl Into<String>) -> io::Error {
    io::Error::other(Temporary(why.into()))
}

/// Returns whether the same call may succeed later without intervention. A node's start can fail with such an error.
#[doc(hidden)]
#[must_use]
pub fn is_temporary(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Temporary>())
}

pub(super) fn is_path_error(error: &io::Error) -> bool {
    let errno = error.raw_os_error();
    errno.is_some_and(|errno| PATH_ERRORS.contains(&errno))
}

/// Returns whether the pool of a thin disk, or the filesystem of a sparse image, has no room for a write.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
}

/// Repeats `attempt` for as long as its error is temporary.
pub(super) async fn retry_while_temporary<T>(
    mut attempt: impl AsyncFnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut is_first = true;
    loop {
        match attempt().await {
            Err(error) if is_temporary(&error) => {
                if std::mem::take(&mut is_first) {
                    warn(&error);
                }
                tokio::time::sleep(PAUSE).await;
            }
            done => return done,
        }
    }
}

fn warn(error: &io::Error) {
    tracing::warn!(%error, "the device is not ready; the node tries again");
}

/// The requests that wait for a node's device.
#[derive(Debug, Default)]
pub(super) struct Requests {
    waiting: Duties,
    /// How many requests are being retried. Only the first is logged.
    repeated: AtomicUsize,
    pub(super) latencies: Latencies,
}

/// One request to the device, which ends when this is dropped.
pub(super) struct Request {
    kind: &'static str,
    duty: Duty,
    latencies: Latencies,
}

impl Drop for Request {
    fn drop(&mut self) {
        self.latencies.add(self.kind, self.duty.age());
    }
}

impl Requests {
    pub(super) fn begin(&self, kind: &'static str) -> Request {
        Request {
            kind,
            duty: self.wait(),
            latencies: self.latencies.clone(),
        }
    }

    pub(super) fn wait(&self) -> Duty {
        self.waiting.begin("waiting for its disk")
    }

    pub(super) fn oldest(&self) -> Option<(&'static str, Duration)> {
        self.waiting.oldest()
    }

    /// Retries `attempt` after path errors and temporary errors, as multipath would, and while the storage is full.
    pub(super) fn repeat<T>(&self, attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.repeat_for(REPEATING_MAX, attempt)
    }

    fn repeat_for<T>(
        &self,
        limit: Duration,
        mut attempt: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let is_retryable =
            |error: &io::Error| is_path_error(error) || is_temporary(error) || is_full(error);
        let first = match attempt() {
            Err(error) if is_retryable(&error) => error,
            done => return done,
        };
        let (_waiting, since) = (self.wait(), Instant::now());
        if self.repeated.fetch_add(1, Ordering::Relaxed) == 0 {
            warn(&first);
        }
        let result = loop {
            thread::sleep(PAUSE);
            match attempt() {
                Err(error) if is_retryable(&error) && since.elapsed() < limit => {}
                // Drop the errno, so that no outer call retries and the program gets EIO.
                Err(error) if is_retryable(&error) => {
                    break Err(io::Error::other(format!(
                        "{error}, for {} s",
                        limit.as_secs()
                    )));
                }
                done => break done,
            }
        };
        self.repeated.fetch_sub(1, Ordering::Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errno(errno: i32) -> io::Result<()> {
        Err(io::Error::from_raw_os_error(errno))
    }

    #[test]
    fn request_is_retried_after_path_errors_and_counts_as_waiting() {
        let requests = Requests::default();
        let mut results = vec![Ok(()), Err(temporary("busy")), errno(libc::ENOLINK)];
        let repeated = requests.repeat(|| {
            assert_eq!(requests.oldest().is_some(), results.len() < 3);
            results.pop().unwrap()
        });
        assert!(repeated.is_ok() && requests.oldest().is_none());
    }

    #[test]
    fn an_error_of_the_disk_itself_is_final() {
        let of_disk = [libc::EREMOTEIO, libc::ENODATA, libc::EILSEQ];
        for number in of_disk.into_iter().chain([libc::EIO, libc::EBADE]) {
            let mut once = Some(errno(number));
            let error = Requests::default().repeat(|| once.take().unwrap());
            assert_eq!(error.unwrap_err().raw_os_error(), Some(number));
        }
    }

    #[test]
    fn a_request_that_keeps_failing_ends_with_a_final_error() {
        let failed = Requests::default().repeat_for(Duration::ZERO, || errno(libc::ETIMEDOUT));
        let error = failed.unwrap_err();
        assert!(!is_path_error(&error) && !is_temporary(&error));
    }

    #[tokio::test]
    async fn a_command_is_repeated_only_after_a_temporary_error() {
        let fatal = Err(io::Error::other("fenced"));
        let mut results = vec![Ok(()), fatal, Err(temporary("busy"))];
        let ended = retry_while_temporary(async || results.pop().unwrap()).await;
        assert_eq!(ended.unwrap_err().to_string(), "fenced");
    }
}
