//! Chooses each node's direct I/O policy for a run of `dlm workload`.

use std::str::FromStr;

use dlm_admin::nodes::Policy;

use crate::error::WorkloadError;

/// One item of `--policy`.
#[derive(Clone, Debug)]
pub(crate) struct Choice {
    pub(crate) node: Option<String>,
    pub(crate) policy: Policy,
}

impl FromStr for Choice {
    type Err = <Policy as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (node, policy) = text.rsplit_once('=').unzip();
        Ok(Self {
            node: node.map(Into::into),
            policy: policy.unwrap_or(text).parse()?,
        })
    }
}

/// Returns the policy that `choices` select for each of `nodes`. A single choice without a node name applies to all
/// nodes. If there are several unnamed choices, each applies to one node.
pub(crate) fn assign(
    choices: &[Choice],
    nodes: &[String],
) -> Result<Vec<Option<Policy>>, WorkloadError> {
    let misused = |text: String| {
        WorkloadError::Usage(format!(
            "--policy: {text}; the nodes are {}",
            nodes.join(", ")
        ))
    };
    let mut all = Vec::from_iter(
        choices
            .iter()
            .filter(|it| it.node.is_none())
            .map(|it| Some(it.policy)),
    );
    match all.len() {
        0 | 1 => all = vec![all.pop().flatten(); nodes.len()],
        count if count == nodes.len() => {}
        _ => {
            return Err(misused(
                "give one policy, one for each node, or NODE=POLICY".into(),
            ));
        }
    }
    for (node, policy) in choices
        .iter()
        .filter_map(|it| Some((it.node.as_ref()?, it.policy)))
    {
        let at = nodes.iter().position(|name| name == node);
        all[at.ok_or_else(|| misused(format!("there is no node {node}")))?] = Some(policy);
    }
    Ok(all)
}
