//! A mounted block device, and the other programs of its machine.
