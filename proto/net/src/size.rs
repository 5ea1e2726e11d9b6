//! Parses sizes on command lines.

/// Parses a number of bytes: digits, and `k`, `m`, `g` or `t` for powers of 1024.
///
/// # Errors
/// One line that describes a valid size.
pub fn bytes(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "" => 0,
        "k" | "kib" => 10,
        "m" | "mib" => 20,
        "g" | "gib" => 30,
        "t" | "tib" => 40,
        _ => {
            return Err(
                "a size is a number with k, m, g or t for powers of 1024, such as 32k".into(),
            );
        }
    };
    let number: u64 = digits
        .parse()
        .map_err(|_| "a size is a number, such as 32k".to_owned())?;
    number
        .checked_mul(1 << shift)
        .ok_or_else(|| "this size does not fit 64 bits".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_suffixes() {
        assert_eq!(bytes("512"), Ok(512));
        assert_eq!(bytes("32k"), Ok(32 << 10));
        assert_eq!(bytes("1MiB"), Ok(1 << 20));
        assert_eq!(bytes("2T"), Ok(2 << 40));
        assert!(bytes("k").is_err() && bytes("-1").is_err() && bytes("").is_err());
        assert!(bytes("99999999999g").is_err());
    }
}
