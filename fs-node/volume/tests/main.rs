//! Integration tests of the tools for unmounted gfs2 volumes, on new volumes and on images that Linux wrote.

mod attributes;
mod damage;
mod files;
mod inspect;
mod mkfs;
mod quotacheck;
mod replay;
