//! Escapes invisible characters in text that people read. Some of them reverse the direction of the rest of a line.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;

/// Writes each invisible character beyond ASCII as `\uNNNN`.
///
/// That is JSON's escape syntax, so a program can pass all its output through here: a JSON document keeps its value.
#[must_use]
pub fn visible(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return text.into();
    }
    let mut shown = String::with_capacity(text.len());
    let mut follows_text = false;
    for each in text.chars() {
        follows_text = each.is_ascii() || is_shown(each, follows_text);
        if follows_text {
            shown.push(each);
        } else {
            for unit in each.encode_utf16(&mut [0; 2]) {
                shown.push_str(&format!("\\u{unit:04x}"));
            }
        }
    }
    shown.into()
}

/// Returns whether a character of a name is shown unescaped. A combining mark is shown only after other text.
pub(crate) fn is_shown(character: char, follows_text: bool) -> bool {
    match character {
        ' '..='~' => character != '\\',
        // Invisible letters and marks: the grapheme joiner, fillers, and variation selectors.
        '\u{34f}'
        | '\u{115f}'
        | '\u{1160}'
        | '\u{17b4}'
        | '\u{17b5}'
        | '\u{180b}'..='\u{180f}'
        | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}'
        | '\u{ffa0}'
        | '\u{e0100}'..='\u{e01ef}' => false,
        // The standard library has Unicode's tables. It escapes controls, format characters (including direction
        // controls), other spaces, private and unassigned characters, and a combining mark at the start of a text.
        _ => {
            let text: String = follows_text
                .then_some('a')
                .into_iter()
                .chain([character])
                .collect();
            text.escape_debug().eq(text.chars())
        }
    }
}
