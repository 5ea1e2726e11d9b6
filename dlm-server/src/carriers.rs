//! Packs and unpacks the settings for which the released structs have no field.
//!
//! A new field would break the programs that construct these structs, so such settings are carried inside existing
//! fields. The `[[fence]]` tables are encoded in a fence command, and a rule's extra permissions are stored in its
//! name.
//!
//! A server unpacks them once, into its `Config`. Do not pack any further setting in this way: pass a new setting
//! directly from `Effective` to `Config`.

use std::path::PathBuf;
use std::time::Duration;

use tonic::codegen::http::Extensions;

use crate::access::{Access, AccessError, Caller, Grants, Pattern, Permit, Policy, Rule};
use crate::fence::{FenceCommand, Fencer, Machine};

/// The program name that marks a packed fence command. Its argument is JSON that holds the tables and the real command.
const TABLES: &str = "[[fence]]";

type CommandLine = (PathBuf, Vec<String>);

/// Makes the setting that [`Fencer::of`] unpacks.
pub(crate) fn pack_fence(
    machines: &[Machine],
    command: Option<CommandLine>,
    time_limit: Duration,
) -> Option<FenceCommand> {
    let (program, args) = match machines {
        [] => command?,
        _ => {
            let json = serde_json::to_string(&(machines, command));
            (
                TABLES.into(),
                vec![json.expect("the paths were UTF-8 text")],
            )
        }
    };
    Some(FenceCommand {
        program,
        args,
        time_limit,
    })
}

impl Fencer {
    /// Creates the fencer for a server's [`Settings::fence`](crate::settings::Settings::fence).
    #[must_use]
    pub fn of(setting: &FenceCommand) -> Self {
        let time_limit = setting.time_limit;
        let json = setting
            .args
            .first()
            .filter(|_| setting.program.as_os_str() == TABLES);
        match json.and_then(|json| serde_json::from_str::<(_, Option<CommandLine>)>(json).ok()) {
            Some((machines, line)) => {
                let command = line.map(|(program, args)| FenceCommand {
                    program,
                    args,
                    time_limit,
                });
                Self::new(machines, command, time_limit)
            }
            None => Self::new(Vec::new(), Some(setting.clone()), time_limit),
        }
    }
}

impl Rule {
    /// Returns the rule's extra permissions.
    #[must_use]
    pub const fn grants(&self) -> &Grants {
        &self.name.carried
    }

    /// Sets the rule's extra permissions. Replacing [`name`](Self::name) afterwards discards them.
    #[must_use]
    pub fn with_grants(mut self, grants: Grants) -> Self {
        self.name.carried = grants;
        self
    }
}

impl Access {
    pub(crate) fn unpack(&self) -> Policy {
        let Self::ByCertificate { rules, servers } = self else {
            return Policy::Everything;
        };
        let permit = |rule: &Rule| Permit {
            name: Pattern::new(&rule.name.text()),
            lockspaces: rule.lockspaces.clone(),
            admin: rule.admin,
            grants: rule.grants().clone(),
        };
        Policy::ByCertificate {
            rules: rules.iter().map(permit).collect(),
            servers: servers.clone(),
        }
    }

    /// Identifies the caller of a request or stream from the request's `extensions`. They contain a certificate only if
    /// the request came over the server's TLS.
    pub fn authorized(&self, extensions: &Extensions) -> Result<Caller, AccessError> {
        self.unpack().authorized(extensions)
    }

    /// Returns the permissions of the holder of this DER certificate.
    ///
    /// # Errors
    /// [`AccessError::NoCertificate`] if rules apply and the certificate is missing or cannot be parsed.
    pub fn holder(&self, certificate: Option<&[u8]>) -> Result<Caller, AccessError> {
        self.unpack().holder(certificate)
    }

    /// Returns the permissions of a certificate with these names.
    #[must_use]
    pub fn caller(&self, names: &[String]) -> Caller {
        self.unpack().caller(names)
    }
}
