//! What the programs `fs-node` and `glockwork-demo` both set up when they start: the log's filter, the temporary
//! directory and a runtime.

use glockwork_common::terminal::Stderr;
use tracing_subscriber::EnvFilter;

/// The exit code that shells use for Ctrl-C.
pub const EXIT_INTERRUPTED: u8 = 130;

/// The filter if `RUST_LOG` is not set: errors, and the node's own warnings. A filter matches the start of a module's
/// path, so `fs_node` also selects the crates `fs_node_filesystem` and `fs_node_laboratory`.
const LOG_DEFAULT: &str = "error,fs_node=warn";

/// Treats an empty `TMPDIR` as unset.
pub fn ignore_empty_tmpdir() {
    if std::env::temp_dir().as_os_str().is_empty() {
        // The override can fail only if it is called twice.
        let _ = tempfile::env::override_temp_dir("/tmp".as_ref());
    }
}

/// Builds the log's filter from `RUST_LOG`.
pub fn log_filter() -> EnvFilter {
    let wanted = std::env::var(EnvFilter::DEFAULT_ENV).ok();
    let wanted = wanted.filter(|text| !text.is_empty());
    let filter = glockwork_net::log_filter::log_filter(wanted.as_deref().unwrap_or(LOG_DEFAULT));
    // Other programs read this variable, too, and it may have been set for one of them.
    let filter = filter.unwrap_or_else(|why| {
        Stderr::line(format_args!("fs-node: warning: ignoring RUST_LOG: {why}"));
        LOG_DEFAULT.into()
    });
    EnvFilter::new(with_crates(&filter))
}

/// Lets a filter name the modules of all of the node's crates as the library's public paths do: `fs_node::store=debug`.
fn with_crates(filter: &str) -> String {
    let mut all = filter.to_owned();
    for directive in filter.split(',') {
        if let Some(rest) = directive.strip_prefix("fs_node::") {
            for parent in [
                "fs_node_filesystem",
                "fs_node_laboratory",
                "fs_node::commands",
            ] {
                all += &format!(",{parent}::{rest}");
            }
        }
    }
    all
}

/// Builds a runtime with one thread. That is enough, because the measured work runs in other threads or processes.
pub fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn a_log_filter_need_not_name_the_crate_of_a_module() {
        let default: Targets = with_crates(LOG_DEFAULT).parse().unwrap();
        assert!(default.would_enable("fs_node_filesystem::vfs", &Level::WARN));
        let filter = with_crates("warn,fs_node::store=debug,fs_node::service=info");
        let targets: Targets = filter.parse().unwrap();
        assert!(targets.would_enable("fs_node_filesystem::store::aio", &Level::DEBUG));
        assert!(targets.would_enable("fs_node::commands::service::serve", &Level::INFO));
        assert!(targets.would_enable("fs_node_laboratory::service::runs", &Level::INFO));
        assert!(!targets.would_enable("fs_node_filesystem::vfs", &Level::INFO));
    }
}
