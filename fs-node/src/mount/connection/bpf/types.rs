//! Finds the offsets and ids that our programs need in the running kernel's BTF, its description of its own types and
//! functions.
//!
//! Parsing the BTF takes about 25 MiB for a moment. A process does that only once, before its caches have grown.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::{fs, io};

use btf::types::{Btf, BtfComposite, BtfType};
use fs_node_filesystem::for_mount::return_free_memory;

const PATH: &str = "/sys/kernel/btf/vmlinux";

const STRUCTURES: [&str; 5] = ["address_space", "file", "folio", "inode", "super_block"];
const FUNCTIONS: [&str; 4] = [
    "folio_mark_dirty",
    "folio_mark_dirty_lock",
    "security_file_lock",
    "security_sb_delete",
];
const TRACEPOINT: &str = "btf_trace_mm_filemap_delete_from_page_cache";
const ENUMERATION: &str = "pageflags";

/// The id of each function and tracepoint, the value of each constant, and the offset of each `structure.field`.
#[derive(Default)]
pub(super) struct Types(HashMap<String, u32>);

impl Types {
    pub(super) fn of_kernel() -> io::Result<&'static Self> {
        static TYPES: LazyLock<Result<Types, String>> = LazyLock::new(|| {
            let types = Types::read().map_err(|error| format!("{PATH}: {error}"));
            return_free_memory();
            types
        });
        TYPES.as_ref().map_err(|it| io::Error::other(it.as_str()))
    }

    fn read() -> Result<Self, Box<dyn std::error::Error>> {
        let bytes = fs::read(PATH)?;
        let (btf, mut types) = (Btf::load_raw(&bytes)?, Self::default());
        for (id, found) in (0..).zip(btf.types()) {
            match found {
                BtfType::Func(it) if FUNCTIONS.contains(&it.name) => types.add(it.name.into(), id),
                BtfType::Typedef(it) if it.name == TRACEPOINT => types.add(it.name.into(), id),
                BtfType::Struct(it) if STRUCTURES.contains(&it.name) => {
                    types.add_fields(&btf, it.name, it, 0);
                }
                BtfType::Enum(it) if it.name == ENUMERATION => {
                    for constant in &it.values {
                        types.add(constant.name.into(), constant.value.cast_unsigned());
                    }
                }
                _ => {}
            }
        }
        Ok(types)
    }

    /// Keeps the first definition of a name, because a driver's private type can have the name of a core type.
    fn add(&mut self, name: String, number: u32) {
        self.0.entry(name).or_insert(number);
    }

    /// Adds the fields of `part`, which is the structure `name` or an anonymous member of it, and begins at `start_bit`.
    fn add_fields(&mut self, btf: &Btf<'_>, name: &str, part: &BtfComposite<'_>, start_bit: u32) {
        for field in &part.members {
            let bit = start_bit + field.bit_offset;
            match btf.type_by_id(btf.skip_mods(field.type_id)) {
                BtfType::Struct(inner) | BtfType::Union(inner) if field.name.is_empty() => {
                    self.add_fields(btf, name, inner, bit);
                }
                _ => self.add(format!("{name}.{}", field.name), bit / 8),
            }
        }
    }

    /// Returns the id of a function or tracepoint, or the value of a constant.
    pub(super) fn get(&self, name: &str) -> io::Result<u32> {
        let found = self.0.get(name).copied();
        found.ok_or_else(|| io::Error::other(format!("the kernel has no {name}")))
    }

    pub(super) fn offset(&self, field: &str) -> io::Result<i16> {
        self.get(field)?.try_into().map_err(io::Error::other)
    }
}
