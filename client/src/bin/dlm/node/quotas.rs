//! The arguments of `dlm node set-quota` and the output of `dlm node quotas`: user and group quotas on a volume.

use std::collections::BTreeMap;

use clap::Args;
use dlm_admin::nodes::{Quota, QuotaOwner};
use glockwork_common::table::{Table, or_dash};
use serde::Serialize;

use crate::output;

/// Whose quota it is.
#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct Owner {
    /// Set the quota of the user with this id.
    #[arg(long, value_name = "UID")]
    user: Option<u32>,
    /// Set the quota of the group with this id.
    #[arg(long, value_name = "GID")]
    group: Option<u32>,
}

impl Owner {
    pub(super) fn quota(self) -> QuotaOwner {
        let user = self.user.map(QuotaOwner::User);
        let group = self.group.map(QuotaOwner::Group);
        user.or(group).expect("clap requires one of them")
    }
}

/// A quota in the output of `--json`.
#[derive(Debug, Serialize)]
struct ListedQuota {
    of: &'static str,
    id: u32,
    bytes: i64,
    bytes_warn: Option<u64>,
    bytes_max: Option<u64>,
}

impl ListedQuota {
    const fn new(quota: &Quota) -> Self {
        let (of, id) = match quota.owner {
            QuotaOwner::User(id) => ("user", id),
            QuotaOwner::Group(id) => ("group", id),
        };
        Self {
            of,
            id,
            bytes: quota.bytes,
            bytes_warn: quota.limits.bytes_warn,
            bytes_max: quota.limits.bytes_max,
        }
    }
}

/// Formats the quotas as a table or as JSON.
pub(super) fn render(quotas: &[Quota], json: bool) -> String {
    let quotas: Vec<ListedQuota> = quotas.iter().map(ListedQuota::new).collect();
    if json {
        return output::json(&BTreeMap::from([("quotas", quotas)]));
    }
    let mut table = Table::new(&["<QUOTA OF", ">USED KiB", ">WARNING KiB", ">LIMIT KiB"]);
    for quota in quotas {
        let limit = |bytes: Option<u64>| or_dash(bytes.map(|bytes| bytes.div_ceil(1024)));
        table.row([
            format!("{} {}", quota.of, quota.id),
            (quota.bytes / 1024).to_string(),
            limit(quota.bytes_warn),
            limit(quota.bytes_max),
        ]);
    }
    table.to_string()
}
