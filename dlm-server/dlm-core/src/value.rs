//! Value blocks: a few bytes that a resource stores for its lockers, and the rules for reading and writing them.

use alloc::sync::Arc;
use core::fmt;

use crate::mode::Mode;
use crate::status::Refusal;

/// The default length of a value block (fs/dlm's `DLM_USER_LVB_LEN`).
pub const VALUE_BYTES_DEFAULT: usize = 32;

/// Value blocks are sent with grants, so they must stay small. Eight times the default is more than any user of fs/dlm
/// asks for.
pub const VALUE_BYTES_MAX: usize = 256;

/// A value block's length is a multiple of this, as in fs/dlm.
pub(crate) const VALUE_BYTES_STEP: usize = 8;

/// How many bytes a lockspace's value blocks have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueLength(u16);

impl ValueLength {
    /// Validates a length.
    ///
    /// # Errors
    /// [`Refusal::ValueLength`] unless `bytes` is a multiple of 8 from 8 to 256.
    pub const fn new(bytes: usize) -> Result<Self, Refusal> {
        if bytes == 0 || bytes > VALUE_BYTES_MAX || !bytes.is_multiple_of(VALUE_BYTES_STEP) {
            return Err(Refusal::ValueLength);
        }
        Ok(Self(bytes as u16))
    }

    #[must_use]
    pub const fn bytes(self) -> usize {
        self.0 as usize
    }
}

impl Default for ValueLength {
    fn default() -> Self {
        Self(VALUE_BYTES_DEFAULT as u16)
    }
}

/// The contents of a value block. Clones share the bytes.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ValueBlock(Arc<[u8]>);

impl ValueBlock {
    /// Copies `bytes`. A value shorter than the lockspace's length is padded with zeros when it is stored.
    ///
    /// # Errors
    /// [`Refusal::ValueLength`] if there are more than [`VALUE_BYTES_MAX`] bytes.
    pub fn new(bytes: &[u8]) -> Result<Self, Refusal> {
        if bytes.len() > VALUE_BYTES_MAX {
            return Err(Refusal::ValueLength);
        }
        Ok(Self(bytes.into()))
    }

    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn zeros(length: ValueLength) -> Self {
        Self([0; VALUE_BYTES_MAX][..length.bytes()].into())
    }

    /// Pads the value with zeros to `length`. Returns `None` if it is longer than that.
    #[must_use]
    pub fn fitted(self, length: ValueLength) -> Option<Self> {
        let mut bytes = [0; VALUE_BYTES_MAX];
        let fill = bytes.get_mut(..length.bytes())?;
        match self.0.len().cmp(&fill.len()) {
            core::cmp::Ordering::Greater => None,
            core::cmp::Ordering::Equal => Some(self),
            core::cmp::Ordering::Less => {
                fill[..self.0.len()].copy_from_slice(&self.0);
                Some(Self((&*fill).into()))
            }
        }
    }
}

impl fmt::Debug for ValueBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

/// The effect of a grant on the resource's value, if the operation has `VALBLK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// The caller gets the resource's value.
    Read,
    /// The resource gets the caller's value, which is valid from now on.
    Write,
    Nothing,
}

/// The transfer of a conversion; the row is the mode held, the column the mode granted. It is fs/dlm's
/// `dlm_lvb_operations`: PW to EX *reads*, and PR to CW carries nothing.
const TRANSFERS: [[Transfer; 6]; 6] = {
    const R: Transfer = Transfer::Read;
    const W: Transfer = Transfer::Write;
    const O: Transfer = Transfer::Nothing;
    //   NL CR CW PR PW EX
    [
        [R, R, R, R, R, R], // NL
        [O, R, R, R, R, R], // CR
        [O, O, R, R, R, R], // CW
        [O, O, O, R, R, R], // PR
        [W, W, W, W, W, R], // PW
        [W, W, W, W, W, W], // EX
    ]
};

impl Transfer {
    /// Returns the transfer for a grant of `to` to a lock that held `from`. A new lock reads.
    #[must_use]
    pub const fn of(from: Option<Mode>, to: Mode) -> Self {
        match from {
            Some(from) => TRANSFERS[from as usize][to as usize],
            None => Self::Read,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_multiples_of_8_up_to_256() {
        for bytes in 0..=300 {
            let good = (8..=256).contains(&bytes) && bytes % 8 == 0;
            assert_eq!(ValueLength::new(bytes).is_ok(), good, "{bytes}");
        }
        assert_eq!(ValueBlock::new(&[0; 257]), Err(Refusal::ValueLength));
    }

    #[test]
    fn a_short_value_is_padded_and_a_long_one_refused() {
        let length = ValueLength::new(8).expect("a length");
        let value = ValueBlock::new(b"ab").expect("a value").fitted(length);
        assert_eq!(value.expect("a short value").as_bytes(), b"ab\0\0\0\0\0\0");
        let long = ValueBlock::new(&[1; 9]).expect("a value");
        assert_eq!(long.fitted(length), None);
    }

    #[test]
    fn only_pw_and_ex_write_the_value_and_up_conversions_read_it() {
        for from in Mode::ALL {
            for to in Mode::ALL {
                let expected = if from >= Mode::Pw && (from, to) != (Mode::Pw, Mode::Ex) {
                    Transfer::Write
                } else if to >= from {
                    Transfer::Read
                } else {
                    Transfer::Nothing
                };
                assert_eq!(Transfer::of(Some(from), to), expected, "{from} to {to}");
                assert_eq!(Transfer::of(None, to), Transfer::Read);
            }
        }
    }
}
