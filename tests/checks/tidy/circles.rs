//! Checks that no source files import each other in a circle.
//!
//! An import counts for the file that defines the item: re-exports are followed. Unit tests do not count.

use std::collections::{BTreeMap, BTreeSet};

use syn::visit::{self, Visit};
use syn::{ItemMod, ItemUse, UseTree, Visibility};

use crate::tidy::{read, sources};

/// A path as written, or an absolute one whose first segment is the crate's source directory.
type Segments = Vec<String>;

#[derive(Default)]
struct Module {
    file: String,
    /// The names that `use` brings in, with their paths.
    names: BTreeMap<String, Segments>,
    /// The paths that the file depends on. A re-export is one only if the file also uses the name.
    paths: BTreeSet<Segments>,
}

impl Module {
    fn add_use(&mut self, mut path: Segments, tree: &UseTree, is_export: bool) {
        let (last, name) = match tree {
            UseTree::Path(next) => {
                path.push(next.ident.to_string());
                return self.add_use(path, &next.tree, is_export);
            }
            UseTree::Group(group) => {
                return group
                    .items
                    .iter()
                    .for_each(|item| self.add_use(path.clone(), item, is_export));
            }
            UseTree::Name(leaf) => (leaf.ident.to_string(), leaf.ident.to_string()),
            UseTree::Rename(leaf) => (leaf.ident.to_string(), leaf.rename.to_string()),
            UseTree::Glob(_) => ("self".into(), "*".into()),
        };
        path.push(last);
        if !is_export {
            self.paths.insert(path.clone());
        }
        self.names.insert(name, path);
    }
}

impl Visit<'_> for Module {
    fn visit_item_use(&mut self, item: &ItemUse) {
        self.add_use(
            Vec::new(),
            &item.tree,
            !matches!(item.vis, Visibility::Inherited),
        );
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let segments: Segments = path
            .segments
            .iter()
            .map(|one| one.ident.to_string())
            .collect();
        // A single word in lower case is mostly a variable, even if a module has the same name.
        if segments.len() > 1 || segments[0].starts_with(char::is_uppercase) {
            self.paths.insert(segments);
        }
        visit::visit_path(self, path);
    }

    // Inline modules hold unit tests, generated code or re-exports.
    fn visit_item_mod(&mut self, _: &ItemMod) {}

    // `pub(super)` imports nothing.
    fn visit_visibility(&mut self, _: &Visibility) {}
}

fn module_path(file: &str) -> Option<Segments> {
    let (package, rest) = file.strip_suffix(".rs")?.split_once("/src/")?;
    let (program, rest) = rest
        .strip_prefix("bin/")
        .and_then(|rest| rest.split_once('/'))
        .unwrap_or(("", rest));
    let mut path = vec![format!("{package}/src/{program}")];
    path.extend(rest.split('/').map(String::from));
    path.pop_if(|last| last == "mod" || last == "lib" || (last == "main" && !program.is_empty()));
    (!path.iter().any(|name| name == "tests")).then_some(path)
}

/// Finds the file that defines `path`, as written in the module `from`. Other crates' items count as `from`'s own.
fn resolve<'a>(
    modules: &'a BTreeMap<Segments, Module>,
    from: &[String],
    path: &[String],
) -> Option<&'a str> {
    let mut at = from.to_vec();
    for name in path {
        let child = [&at, std::slice::from_ref(name)].concat();
        match name.as_str() {
            "crate" => at.truncate(1),
            "super" => at.truncate(at.len() - 1),
            "self" => {}
            _ if modules.contains_key(&child) => at = child,
            _ => match modules.get(&at)?.names.get(name) {
                Some(import) if import[0] != *name => {
                    return resolve(modules, &at, import).filter(|file| *file != modules[&at].file);
                }
                _ => break,
            },
        }
    }
    Some(&modules.get(&at)?.file)
}

/// Returns the files that each file imports. Takes each file's path and text.
fn imports(
    files: impl IntoIterator<Item = (String, String)>,
) -> BTreeMap<String, BTreeSet<String>> {
    let mut modules = BTreeMap::new();
    for (file, text) in files {
        if let Some(path) = module_path(&file) {
            let module: &mut Module = modules.entry(path).or_default();
            module.visit_file(&syn::parse_file(&text).expect(&file));
            module.file = file;
        }
    }
    let mut imports = BTreeMap::new();
    for (from, module) in &modules {
        let paths = module.paths.iter();
        let files = paths.filter_map(|path| resolve(&modules, from, path));
        imports.insert(module.file.clone(), files.map(String::from).collect());
    }
    imports
}

/// Returns the groups of files in which each file reaches all others. Takes each file's path and text.
fn circles(files: impl IntoIterator<Item = (String, String)>) -> BTreeSet<Vec<String>> {
    let imports = imports(files);
    let mut reached: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for start in imports.keys().map(String::as_str) {
        let (seen, mut next) = (reached.entry(start).or_default(), vec![start]);
        while let Some(file) = next.pop() {
            if seen.insert(file) {
                next.extend(imports[file].iter().map(String::as_str));
            }
        }
    }
    let groups = reached.iter().map(|(file, others)| {
        let mutual = others.iter().filter(|other| reached[*other].contains(file));
        mutual.map(ToString::to_string).collect::<Vec<_>>()
    });
    groups.filter(|group| group.len() > 1).collect()
}

#[test]
fn no_files_import_each_other() {
    let files = sources()
        .into_iter()
        .map(|file| (file.clone(), read(&file)));
    let groups = circles(files);
    assert!(
        groups.is_empty(),
        "move what these files share into a file of its own: {groups:#?}"
    );
}

/// The table in the mount's `mod.rs` gives the order of its parts.
#[test]
fn the_parts_of_the_mount_import_each_other_in_one_direction() {
    const MOUNT: &str = "fs-node/src/mount/";
    let header = read(&format!("{MOUNT}mod.rs"));
    let rows = header.lines().filter_map(|it| it.strip_prefix("//! | `"));
    let parts = rows.filter_map(|row| row.split('`').next());
    let order = Vec::from_iter(["mod"].into_iter().chain(parts));
    let rank = |file: &str| {
        let part = file.strip_prefix(MOUNT)?.split(['/', '.']).next()?;
        let rank = order.iter().position(|listed| *listed == part);
        Some(rank.unwrap_or_else(|| panic!("add {part} to the table in {MOUNT}mod.rs")))
    };
    let files = sources()
        .into_iter()
        .map(|file| (file.clone(), read(&file)));
    let (mut downward, mut upward) = (0, Vec::new());
    for (file, imported) in imports(files) {
        let Some(own) = rank(&file) else { continue };
        for other in imported {
            match rank(&other) {
                Some(rank) if rank < own => upward.push(format!("{file} imports {other}")),
                Some(rank) if rank > own => downward += 1,
                _ => {}
            }
        }
    }
    assert!(upward.is_empty(), "{upward:#?}");
    assert!(downward > order.len(), "the imports were not found");
}

#[test]
fn a_circle_is_found_through_a_re_export() {
    let files = [
        ("x/src/lib.rs", "pub use a::A; pub use c::C;"),
        ("x/src/a.rs", "use crate::b::{B, Other};"),
        ("x/src/b/mod.rs", "struct B(crate::A, crate::C);"),
        ("x/src/c.rs", "mod tests { use crate::A; }"),
    ];
    let found = circles(files.map(|(file, text)| (file.into(), text.into())));
    assert_eq!(Vec::from_iter(found), [["x/src/a.rs", "x/src/b/mod.rs"]]);
}
