//! Measures the live heap of ZooKeeper's Java process, for the benchmark's memory scenario. Resident memory would
//! mislead, because most of it is garbage.

use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

/// Makes the JVM collect garbage and print a histogram of its objects on SIGQUIT.
pub(super) const HISTOGRAM_FLAG: &str = "-XX:+PrintClassHistogram";

/// How long the histogram may take.
const COUNTED_MAX: Duration = Duration::from_secs(30);

/// Requests a histogram, and reads the bytes of all live objects from the log.
pub(in crate::peers) async fn live_heap(process: u32, log: &Path) -> io::Result<u64> {
    let before = fs::read(log)?.len();
    let id = i32::try_from(process).ok().and_then(Pid::from_raw);
    kill_process(id.ok_or(io::ErrorKind::NotFound)?, Signal::QUIT)?;
    let until = Instant::now() + COUNTED_MAX;
    while Instant::now() < until {
        let said = fs::read(log)?;
        if let Some(bytes) = total(&String::from_utf8_lossy(&said[before..])) {
            return Ok(bytes);
        }
        sleep(Duration::from_millis(20)).await;
    }
    Err(io::Error::other("ZooKeeper does not report its heap size"))
}

/// Parses the bytes from the histogram's last line: `Total`, objects, bytes.
fn total(said: &str) -> Option<u64> {
    let (whole, _) = said.rsplit_once('\n')?;
    let line = whole.lines().find(|line| line.starts_with("Total"))?;
    line.split_whitespace().nth(2)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_is_read_once_its_line_is_whole() {
        let table = " num     #instances         #bytes  class name (module)\n   1:         23822        2261232  [B\n";
        assert_eq!(total(table), None);
        assert_eq!(
            total(&format!("{table}Total        181352       105")),
            None
        );
        let whole = format!("{table}Total        181352       10584152\n\n");
        assert_eq!(total(&whole), Some(10_584_152));
    }
}
