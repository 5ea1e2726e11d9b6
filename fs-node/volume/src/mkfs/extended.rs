//! The extended options of mkfs, given with `-o`.

use std::str::FromStr;

use fs_core::gfs2::format::Options;

use super::Size;

/// An extended option. The keys are those of `mkfs.gfs2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extended {
    /// `format=`: 1801, or 1802.
    Format(u32),
    /// `sunit=`: the stripe unit, which is the number of consecutive bytes on one member device.
    StripeUnit(u64),
    /// `swidth=`: the bytes in a full stripe.
    StripeWidth(u64),
    /// `align=`: whether resource groups are aligned to stripes.
    Align(bool),
    /// `root_inherit_jdata`: whether the data of all files go through the journal.
    JournaledData(bool),
}

impl FromStr for Extended {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (key, value) = text.split_once('=').unwrap_or((text, "1"));
        let bytes = || match value.parse()? {
            Size::Blocks(bytes) | Size::Bytes(bytes) => Ok::<u64, String>(bytes),
        };
        let choice = || match value {
            "0" => Ok(false),
            "1" => Ok(true),
            _ => Err(format!("{key} must be 0 or 1")),
        };
        Ok(match key {
            "format" => Self::Format(
                value
                    .parse()
                    .map_err(|_| "format must be a number".to_owned())?,
            ),
            "sunit" => Self::StripeUnit(bytes()?),
            "swidth" => Self::StripeWidth(bytes()?),
            "align" => Self::Align(choice()?),
            "root_inherit_jdata" => Self::JournaledData(choice()?),
            _ => {
                return Err(
                    "the options are format, sunit, swidth, align and root_inherit_jdata".into(),
                );
            }
        })
    }
}

/// The requested alignment of resource groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alignment {
    /// Align to the stripe that the device reports.
    Device,
    /// Do not align.
    None,
    /// Align to this stripe, given in bytes.
    Bytes { unit: u64, width: u64 },
}

/// Applies the extended options to `options`, except for the alignment, which it returns.
pub(super) fn apply(all: &[Extended], options: &mut Options) -> Alignment {
    let (mut unit, mut width, mut aligned) = (None, None, true);
    for &one in all {
        match one {
            Extended::Format(format) => options.format = format,
            Extended::StripeUnit(bytes) => unit = Some(bytes),
            Extended::StripeWidth(bytes) => width = Some(bytes),
            Extended::Align(align) => aligned = align,
            Extended::JournaledData(journaled) => options.journaled_data = journaled,
        }
    }
    match (unit, width) {
        _ if !aligned => Alignment::None,
        (None, None) => Alignment::Device,
        // If only one of the two is given, the other becomes 0, and the layout rejects the stripe.
        _ => Alignment::Bytes {
            unit: unit.unwrap_or(0),
            width: width.unwrap_or(0),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extended_options_parse_as_in_mkfs_gfs2() {
        for (text, option) in [
            ("format=1801", Extended::Format(1801)),
            ("sunit=65536", Extended::StripeUnit(65536)),
            ("swidth=1m", Extended::StripeWidth(1 << 20)),
            ("align=0", Extended::Align(false)),
            ("root_inherit_jdata", Extended::JournaledData(true)),
        ] {
            assert_eq!(text.parse(), Ok(option));
        }
        for bad in [
            "",
            "format=",
            "align=2",
            "root_inherit_jdata=",
            "sunit=x",
            "other=1",
        ] {
            assert!(bad.parse::<Extended>().is_err(), "{bad}");
        }
    }
}
