//! Checks the options of a `[[fence]]` table in the lock server's settings against the *metadata* of its fence agent:
//! the XML that the agent prints for the action `metadata`. A *switch* is a boolean option.
//!
//! Most of `ClusterLabs`' agents parse their options with one Python module, *the library*. Since version 4.7 it stores
//! `name=0` like `name=1`, and nearly all agents only ask whether a switch is stored. So `name=0` turns a switch on,
//! and **a switch that is to be off must be left out.**

use std::collections::{BTreeMap, BTreeSet};

use roxmltree::{Document, Node};

/// The library's switches that make a fence trust an unverified peer, or succeed without finding the host.
const HARMFUL: [&str; 2] = ["ssl_insecure", "missing_as_off"];

/// Less harmful switches that the library's agents also cannot turn off if they are on by default.
const STUCK: [&str; 3] = ["ssl", "ssh", "instance_filtering"];

/// With any of these options, an agent exits with 0 and leaves the host on.
const NO_FENCE: [&str; 4] = ["action", "option", "help", "version"];

/// An option whose name contains one of these words only tunes the agent, and does not select the host to fence.
const NO_CHOICE: [&str; 7] = [
    "timeout", "_wait", "delay", "retry", "verbose", "debug", "_sleep",
];

type Options = [(String, String)];

/// An agent's description of itself. Empty if the agent prints no valid metadata.
#[derive(Default)]
pub(super) struct Metadata {
    parameters: Vec<Parameter>,
    actions: BTreeSet<String>,
}

struct Parameter {
    name: String,
    /// The long flag, which an agent also takes as a name.
    flag: Option<String>,
    obsoletes: Option<String>,
    is_switch: bool,
    default: Option<String>,
}

/// A table's options, in the form to pass to its agent.
#[derive(Default)]
pub(super) struct Checked {
    pub(super) options: Vec<(String, String)>,
    /// Suspected mistakes. They make the test command `dlm-server try-fence` fail, but not a real fence: the metadata
    /// may be incomplete, and that must not block a fence that works.
    pub(super) doubts: Vec<String>,
}

impl Metadata {
    pub(super) fn parse(text: &str) -> Self {
        // A wrapper script may print lines of its own around the XML.
        let (start, end) = (
            text.find("<resource-agent"),
            text.rfind("</resource-agent>"),
        );
        let xml = start.zip(end).and_then(|(start, end)| text.get(start..end));
        let xml = format!("{}</resource-agent>", xml.unwrap_or_default());
        let Ok(document) = Document::parse(&xml) else {
            return Self::default();
        };
        let all = |tag| {
            document
                .descendants()
                .filter(move |node| node.has_tag_name(tag))
        };
        let actions = all("action").filter_map(|node| node.attribute("name"));
        Self {
            parameters: all("parameter").filter_map(Parameter::parse).collect(),
            actions: actions.map(str::to_owned).collect(),
        }
    }

    /// Returns whether the agent has a list of actions that lacks this one.
    pub(super) fn lacks(&self, action: &str) -> bool {
        !self.actions.is_empty() && !self.actions.contains(action)
    }

    /// Checks a table's options, and leaves out the switches that are off, unless they are on by default.
    ///
    /// # Errors
    /// If a fence with these options might report success without fencing. No message contains an option's value.
    pub(super) fn check(&self, options: &Options) -> Result<Checked, String> {
        let (mut checked, mut seen) = (Checked::default(), BTreeMap::new());
        for (name, value) in options {
            let (parameter, id) = self.find(name);
            let is_switch = parameter.map_or_else(|| HARMFUL.contains(&&*id), |one| one.is_switch);
            let switch = truth(value).filter(|_| is_switch);
            let meaning = switch.ok_or(value);
            if let Some((other, _)) = seen
                .insert(id.clone(), (name, meaning))
                .filter(|old| old.1 != meaning)
            {
                return Err(format!(
                    "treats `{other}` and `{name}` as the same option; remove one"
                ));
            }
            if NO_FENCE.contains(&&*id) {
                return Err(format!("would not fence with `{name}`; remove it"));
            }
            if parameter.is_none() && !self.parameters.is_empty() {
                checked
                    .doubts
                    .push(format!("has no option `{name}`; correct it"));
            } else if is_switch && switch.is_none() {
                checked
                    .doubts
                    .push(format!("takes only true or false for `{name}`; correct it"));
            }
            let value = match switch {
                Some(false) if !parameter.is_some_and(Parameter::is_on_by_default) => continue,
                Some(false) => {
                    // Only agents that use the library have this action.
                    if self.actions.contains("manpage") {
                        let why =
                            format!("cannot turn `{name}` off; remove it, or use another agent");
                        if HARMFUL.contains(&&*id) {
                            return Err(why);
                        }
                        checked.doubts.extend(STUCK.contains(&&*id).then_some(why));
                    }
                    "0"
                }
                _ => value,
            };
            checked.options.push((name.clone(), value.into()));
        }
        Ok(checked)
    }

    /// Returns the options that can select the host to fence, in a form that does not depend on their spelling. The
    /// caller compares the results to find two tables that fence the same host.
    pub(super) fn choice(&self, options: &Options) -> BTreeMap<String, String> {
        let chooses = |(name, value): &(String, String)| {
            let (parameter, id) = self.find(name);
            let is_idle = parameter
                .is_some_and(|one| one.is_switch || one.default.as_ref() == Some(value))
                || NO_CHOICE.iter().any(|part| id.contains(part));
            let value = match &*id {
                "ip" => value.to_ascii_lowercase(),
                _ => value.clone(),
            };
            (!is_idle).then_some((id, value))
        };
        options.iter().filter_map(chooses).collect()
    }

    /// Finds an option by any of its names, and returns it with its current name.
    fn find(&self, name: &str) -> (Option<&Parameter>, String) {
        let name = plain(name);
        let by = |is_it: fn(&Parameter) -> Option<&String>| {
            self.parameters.iter().find(|one| is_it(one) == Some(&name))
        };
        let found = by(|one| one.obsoletes.as_ref())
            .or_else(|| by(|one| Some(&one.name)))
            .or_else(|| by(|one| one.flag.as_ref()));
        (
            found,
            found.map_or_else(|| name.clone(), |one| one.name.clone()),
        )
    }
}

impl Parameter {
    fn parse(node: Node<'_, '_>) -> Option<Self> {
        let of = |tag, name| {
            node.children()
                .find(|child| child.has_tag_name(tag))?
                .attribute(name)
        };
        let flag = of("getopt", "mixed")
            .and_then(|text| text.split_once("--")?.1.split(['=', ' ']).next());
        Some(Self {
            name: plain(node.attribute("name")?),
            flag: flag.map(plain),
            obsoletes: node.attribute("obsoletes").map(plain),
            is_switch: of("content", "type") == Some("boolean"),
            default: of("content", "default").map(str::to_owned),
        })
    }

    fn is_on_by_default(&self) -> bool {
        self.default.as_deref().and_then(truth) == Some(true)
    }
}

/// Normalizes a name by removing the differences in spelling that agents ignore.
fn plain(name: &str) -> String {
    name.to_ascii_lowercase().replace('-', "_")
}

/// Reads the value of a switch.
fn truth(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "yes" | "on" | "true" => Some(true),
        text => ["0", "no", "off", "false", ""]
            .contains(&text.trim())
            .then_some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const XML: &str = r#"starting
        <?xml version="1.0" ?><resource-agent><parameters>
        <parameter name="port"><content type="string"/></parameter>
        <parameter name="plug" obsoletes="port"><content type="string"/></parameter>
        <parameter name="ipport"><content type="integer" default="623"/></parameter>
        <parameter name="sudo"><getopt mixed="-s, --use-sudo"/><content type="boolean"/></parameter>
        <parameter name="lanplus"><content type="boolean" default="1"/></parameter>
        <parameter name="ssl"><content type="boolean" default="True"/></parameter>
        <parameter name="missing_as_off"><content type="boolean" default="1"/></parameter>
        </parameters><actions><action name="off"/><action name="manpage"/></actions></resource-agent>"#;

    fn options(text: &str) -> Vec<(String, String)> {
        let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    #[test]
    fn a_switch_that_is_off_is_left_out_unless_it_is_on_by_default() {
        let own = XML.replace("manpage", "status");
        for (xml, given, sent) in [
            (XML, "plug=0,sudo=0", "plug=0"),
            (XML, "use-sudo=False,use_sudo=NO,sudo= off,Sudo=", ""),
            (XML, "sudo=yes,lanplus=Off", "sudo=yes,lanplus=0"),
            (&own, "ssl=no,missing_as_off=no", "ssl=0,missing_as_off=0"),
            (
                "usage: agent",
                "fast=0,ssl-insecure=0,missing_as_off=no",
                "fast=0",
            ),
        ] {
            let checked = Metadata::parse(xml).check(&options(given)).unwrap();
            assert_eq!(
                (checked.options, checked.doubts),
                (options(sent), vec![]),
                "{given}"
            );
        }
    }

    #[test]
    fn only_a_harmful_mistake_stops_a_fence() {
        for (given, why, stops) in [
            ("missing-as-off=0", "cannot turn", true),
            ("plug=1,port=2", "the same option", true),
            ("ACTION=monitor", "would not fence", true),
            ("ssl=0", "cannot turn", false),
            ("nodename=two", "has no option", false),
            ("sudo=never", "only true or false", false),
        ] {
            let checked = Metadata::parse(XML).check(&options(given));
            assert_eq!(checked.is_err(), stops, "{given}");
            let said = checked.map_or_else(|why| why, |checked| checked.doubts.concat());
            assert!(said.contains(why), "{given}: {said}");
        }
    }

    #[test]
    fn spelling_and_tuning_options_do_not_distinguish_machines() {
        let choice = |text| Metadata::parse(XML).choice(&options(text));
        let one = choice("ip=Board,plug=1");
        assert_eq!(
            one,
            choice("port=1,ip=board,ipport=623,sudo=1,power_timeout=9")
        );
        assert_ne!(one, choice("ip=board,plug=2"));
        assert_ne!(one, choice("ip=board,plug=1,ipport=624"));
    }
}
