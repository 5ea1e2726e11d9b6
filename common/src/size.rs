//! Sizes as people write and read them. Every unit is a power of 1024, so `32k` is 32,768 bytes.

/// Parses a number of bytes, with an optional unit.
///
/// # Errors
/// One line that describes a valid size.
pub fn bytes(text: &str) -> Result<u64, String> {
    let parsed = parse_size::Config::new().with_binary().parse_size(text);
    parsed.map_err(|error| match error {
        parse_size::Error::PosOverflow => "this size does not fit 64 bits".into(),
        _ => "a size is a number with k, m, g or t for powers of 1024, such as 32k".into(),
    })
}

/// Formats a size with one decimal, such as `1.5 GiB`.
#[must_use]
pub fn brief(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().iec().to_string()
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
