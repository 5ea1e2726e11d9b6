//! Generates random sequences of lock operations, for tests that compare lock managers. A scenario is a list of text
//! lines in the syntax of `language.rs`, which the recordings of the kernel's fs/dlm also use.
//!
//! There are four kinds. *Mixed* scenarios use every operation and flag on two resources. *Conversions* convert a few
//! locks on one resource. *Stacked* ones combine many flags, valid or not. In *orphans*, locks outlive their clients,
//! and other clients try to adopt them.

use std::fmt::Write as _;

/// The simulator's random numbers, with the choices that scenarios need.
#[derive(Clone, Debug)]
pub struct Random(glockwork_sim::Random);

impl Random {
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(glockwork_sim::Random::new(seed))
    }

    const fn below(&mut self, end: u64) -> u64 {
        self.0.below(end)
    }

    const fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    fn pick<'a>(&mut self, of: &[&'a str]) -> &'a str {
        of[self.below(of.len() as u64) as usize]
    }

    /// Picks each flag with its chance in percent times `factor`, but at most 50 %.
    fn flags(&mut self, chances: &[(&str, u64)], factor: u64) -> String {
        let mut flags = String::new();
        for (flag, chance) in chances {
            if self.percent((chance * factor).min(50)) {
                flags.push(' ');
                flags.push_str(flag);
            }
        }
        flags
    }
}

const MODES: [&str; 6] = ["NL", "CR", "CW", "PR", "PW", "EX"];

/// The flags and options of a new request, each with its chance in percent. The next two tables have the same form.
const LOCK_FLAGS: &[(&str, u64)] = &[
    ("VALBLK", 30),
    ("NOQUEUE", 15),
    ("NOQUEUEBAST", 8),
    ("HEADQUE", 8),
    ("NOORDER", 7),
    ("ALTPR", 6),
    ("ALTCW", 6),
    ("PERSISTENT", 6),
    ("EXPEDITE", 2),
    ("NODLCKWT", 3),
    ("IVVALBLK", 2),
    ("ORPHAN", 3),
    ("FORCEUNLOCK", 1),
    ("CONVDEADLK", 1),
    ("QUECVT", 1),
    ("CANCEL", 1),
    ("CONVERT", 1),
    ("TIMEOUT", 2),
    ("NODLCKBLK", 2),
    ("0x80000", 1),
    ("noast", 1),
    ("modeval=6", 1),
    ("namelen=64", 1),
    ("namelen=65", 1),
];

const CONVERT_FLAGS: &[(&str, u64)] = &[
    ("VALBLK", 35),
    ("QUECVT", 12),
    ("CONVDEADLK", 18),
    ("NODLCKWT", 10),
    ("HEADQUE", 10),
    ("NOQUEUE", 8),
    ("NOQUEUEBAST", 6),
    ("ALTPR", 7),
    ("ALTCW", 7),
    ("NOORDER", 4),
    ("IVVALBLK", 4),
    ("PERSISTENT", 4),
    ("FORCEUNLOCK", 1),
    ("EXPEDITE", 1),
    ("CANCEL", 1),
    ("CONVERT", 2),
    ("ORPHAN", 2),
    ("0x40000000", 1),
    ("noast", 1),
    ("modeval=255", 1),
];

const UNLOCK_FLAGS: &[(&str, u64)] = &[
    ("VALBLK", 40),
    ("IVVALBLK", 10),
    ("FORCEUNLOCK", 12),
    ("CANCEL", 6),
    ("NOQUEUE", 1),
];

const CLIENTS: u64 = 5;

/// The parameters of one kind of scenario.
struct Kind {
    resources: &'static [&'static str],
    /// The modes of new locks.
    modes: &'static [&'static str],
    /// The target modes of conversions.
    converts: &'static [&'static str],
    /// The multiplier for the chances of flags.
    factor: u64,
    /// The chances in percent of lock, conv, unlock, cancel, rawlkid and close. The remainder is for wait.
    odds: [u64; 6],
    /// A flag added to half of the requests, and one added to half of the conversions.
    bias: (&'static str, &'static str),
}

const KINDS: [Kind; 4] = [
    // Mixed.
    Kind {
        resources: &["R", "R", "R", "S"],
        modes: &MODES,
        converts: &MODES,
        factor: 1,
        odds: [38, 30, 14, 11, 1, 5],
        bias: ("", ""),
    },
    // Conversions.
    Kind {
        resources: &["R"],
        modes: &["NL", "CR", "CR", "PR", "PR", "CW"],
        converts: &["EX", "EX", "PW", "PR", "CW", "CR"],
        factor: 1,
        odds: [20, 68, 4, 6, 0, 1],
        bias: ("", " CONVDEADLK"),
    },
    // Stacked flags.
    Kind {
        resources: &["R"],
        modes: &MODES,
        converts: &MODES,
        factor: 3,
        odds: [38, 35, 10, 11, 1, 4],
        bias: ("", ""),
    },
    // Orphans.
    Kind {
        resources: &["R", "R", "S"],
        modes: &["NL", "PR", "EX"],
        converts: &MODES,
        factor: 1,
        odds: [46, 20, 8, 6, 1, 18],
        bias: (" PERSISTENT", ""),
    },
];

/// Generates the lines of a scenario.
#[must_use]
pub fn scenario(random: &mut Random) -> Vec<String> {
    let kind = &KINDS[random.below(KINDS.len() as u64) as usize];
    let mut scenario = Lines {
        kind,
        lines: Vec::new(),
        tags: Vec::new(),
    };
    for number in 0..8 + random.below(25) {
        scenario.line(random, number);
    }
    scenario.lines
}

/// A scenario under construction.
struct Lines {
    kind: &'static Kind,
    lines: Vec<String>,
    /// The client of each requested lock, and the client's name for it. Unlock and close usually remove the entry.
    tags: Vec<(u64, String)>,
}

impl Lines {
    fn line(&mut self, random: &mut Random, number: u64) {
        let mut chance = random.below(100);
        let mut operation = 0;
        for odds in self.kind.odds {
            if chance < odds {
                break;
            }
            chance -= odds;
            operation += 1;
        }
        let at = random.below(self.tags.len().max(1) as u64) as usize;
        let line = match (operation, self.tags.get(at).cloned()) {
            (1, Some((client, tag))) => {
                self.silence(random);
                let mode = random.pick(self.kind.converts);
                let flags = self.flags(random, CONVERT_FLAGS, self.kind.bias.1);
                format!("conv {client} {tag} {mode}{flags}{}", value(random, number))
            }
            (2, Some((client, tag))) => {
                // Sometimes keep the tag, so that later steps use a stale lock.
                if random.percent(80) {
                    self.tags.remove(at);
                }
                let flags = random.flags(UNLOCK_FLAGS, self.kind.factor);
                format!("unlock {client} {tag}{flags}{}", value(random, number))
            }
            (3, Some((client, tag))) => format!("cancel {client} {tag}"),
            // The id may be another client's, stale, or never assigned.
            (4, Some((client, tag))) => {
                let number = random.pick(&["0", "1", "2", "3", "0x7fff1234"]);
                format!("rawlkid {client} {tag} {number}")
            }
            (5, Some(_)) => {
                let closed = 1 + random.below(CLIENTS);
                self.tags
                    .retain(|&(client, _)| client != closed || random.percent(20));
                format!("close {closed}")
            }
            (6, Some(_)) => format!("wait {}", random.below(2) * 12_000),
            _ => self.lock(random, number),
        };
        self.lines.push(line);
    }

    fn lock(&mut self, random: &mut Random, number: u64) -> String {
        self.silence(random);
        let (client, tag) = (1 + random.below(CLIENTS), format!("t{number}"));
        let (resource, mode) = (
            random.pick(self.kind.resources),
            random.pick(self.kind.modes),
        );
        let flags = self.flags(random, LOCK_FLAGS, self.kind.bias.0);
        let value = value(random, number);
        self.tags.push((client, tag.clone()));
        // Try adoptions mainly in scenarios that create orphans.
        let adopts = self.kind.bias.0 == " PERSISTENT" && random.percent(35);
        let flags = if adopts { " ORPHAN" } else { &flags };
        format!("lock {client} {tag} {resource} {mode}{flags}{value}")
    }

    fn flags(&self, random: &mut Random, chances: &[(&str, u64)], bias: &str) -> String {
        let mut flags = random.flags(chances, self.kind.factor);
        if random.percent(50) && !flags.contains(bias) {
            flags.push_str(bias);
        }
        flags
    }

    /// Sometimes makes the next operation ask for no blocking callbacks.
    fn silence(&mut self, random: &mut Random) {
        if random.percent(4) {
            self.lines.push("nobast".to_owned());
        }
    }
}

fn value(random: &mut Random, number: u64) -> String {
    let mut text = String::new();
    if random.percent(40) {
        // Writing to a string cannot fail.
        let _ = write!(text, " lvb=v{number}");
    }
    text
}
