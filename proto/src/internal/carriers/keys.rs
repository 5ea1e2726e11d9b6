//! All gRPC metadata keys that Glockwork uses. PROTOCOL.md describes each key.

pub const PAUSES_KEY: &str = "glockwork-pauses";
pub const REBOOTED_KEY: &str = "glockwork-rebooted";
pub const RELAY_KEY: &str = "glockwork-relay";
pub const CERTIFICATE_KEY: &str = "glockwork-certificate-bin";
pub const USER_KEY: &str = "glockwork-user";
pub(crate) const DENIAL_KEY: &str = "glockwork-denial";
pub const RESOURCE_KEY: &str = "glockwork-resource-bin";
pub const ONE_RESOURCE_KEY: &str = "glockwork-one-resource-bin";
pub const WAITED_FOR_KEY: &str = "glockwork-waited-for";
pub const SUMMARY_KEY: &str = "glockwork-summary";
pub const LEFT_OUT_KEY: &str = "glockwork-left-out";
pub const PATHS_KEY: &str = "glockwork-paths-bin";
pub const AGENTS_KEY: &str = "glockwork-fence-agents";
pub const FENCING_SERVERS_KEY: &str = "glockwork-fencing-servers";
