//! The offline tools, on new volumes and on those that a kernel wrote.

mod attributes;
mod damage;
mod files;
mod inspect;
mod mkfs;
mod quotacheck;
mod replay;
