//! The compact form in which the lock table stores a resource's name, to save memory with millions of resources.

use alloc::boxed::Box;

use crate::ids::ResourceName;

/// Names up to this length are stored inline. A glock's name has 24 bytes.
const SHORT_BYTES_MAX: usize = 30;

/// A name that takes 32 bytes, whereas a [`ResourceName`] takes 65.
#[derive(Clone, Debug)]
pub(crate) enum Name {
    /// The length, and the padded bytes.
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Box<ResourceName>),
}

const _: () = assert!(size_of::<Name>() == 32);

impl Name {
    pub(crate) fn new(name: &ResourceName) -> Self {
        let bytes = name.as_bytes();
        let mut short = [0; SHORT_BYTES_MAX];
        match short.get_mut(..bytes.len()) {
            Some(place) => {
                place.copy_from_slice(bytes);
                Self::Short(bytes.len() as u8, short)
            }
            None => Self::Long(Box::new(name.clone())),
        }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Short(len, bytes) => &bytes[..usize::from(*len)],
            Self::Long(name) => name.as_bytes(),
        }
    }

    pub(crate) fn to_name(&self) -> ResourceName {
        ResourceName::new(self.as_bytes()).expect("a stored name is valid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_every_length_round_trip() {
        for len in 0..=64 {
            let name = ResourceName::new(&std::vec![len; len.into()]).expect("a name");
            assert_eq!(Name::new(&name).to_name(), name);
            assert_eq!(Name::new(&name).as_bytes(), name.as_bytes());
        }
    }
}
