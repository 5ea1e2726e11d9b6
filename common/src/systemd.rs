//! Reports a service's state to systemd.

use sd_notify::NotifyState;

/// Sends a state such as `READY=1`, if `NOTIFY_SOCKET` is set.
pub fn notify(state: &str) {
    if let Err(error) = sd_notify::notify(&[NotifyState::Custom(state)]) {
        tracing::warn!("cannot notify systemd: {error}; check NOTIFY_SOCKET");
    }
}
