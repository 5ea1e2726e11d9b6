//! Checks that every new public type can grow: it is `#[non_exhaustive]`, or has a private field. Otherwise its next
//! field or variant would break programs. `released/exhaustive.txt` lists those that were released without that.

use std::collections::BTreeSet;

use glockwork_testing::repository;
use syn::{Attribute, Item, ItemMod, LitStr, UseTree, Visibility};

use crate::tidy::{read, sources};

/// A module, as the path of its directory, and a name in it.
type Place = (String, String);

#[derive(Default)]
struct Library {
    /// The public types that cannot grow.
    exhaustive: BTreeSet<Place>,
    /// The modules that `cargo doc` shows.
    shown: BTreeSet<String>,
    /// Each re-export, and what it names. `*` stands for all names.
    exports: Vec<(Place, Place)>,
}

fn is_public(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    let hides = |it: &Attribute| {
        it.meta
            .require_list()
            .is_ok_and(|list| list.path.is_ident("doc") && list.tokens.to_string() == "hidden")
    };
    matches!(visibility, Visibility::Public(_)) && !attributes.iter().any(hides)
}

fn items_of(file: &str) -> Vec<Item> {
    syn::parse_file(&read(file)).expect(file).items
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

impl Library {
    fn add_items(&mut self, file: &str, module: &str, items: &[Item]) {
        for item in items {
            let (name, visibility, attributes) = match item {
                Item::Struct(it) if it.fields.iter().all(|field| is_public(&field.vis, &[])) => {
                    (&it.ident, &it.vis, &it.attrs)
                }
                Item::Enum(it) => (&it.ident, &it.vis, &it.attrs),
                other => {
                    self.follow(file, module, other);
                    continue;
                }
            };
            if is_public(visibility, attributes)
                && !attributes
                    .iter()
                    .any(|it| it.path().is_ident("non_exhaustive"))
            {
                self.exhaustive.insert((module.into(), name.to_string()));
            }
        }
    }

    fn follow(&mut self, file: &str, module: &str, item: &Item) {
        match item {
            Item::Mod(it) if it.ident != "tests" => self.add_module(file, module, it),
            Item::Use(it) if is_public(&it.vis, &it.attrs) => {
                self.add_export(module, module, &it.tree)
            }
            Item::Macro(it) if it.mac.path.is_ident("include") => {
                let name: LitStr = it.mac.parse_body().expect(file);
                self.add_items(
                    file,
                    module,
                    &items_of(&format!("{}/{}", parent(file), name.value())),
                );
            }
            _ => {}
        }
    }

    fn add_module(&mut self, file: &str, outer: &str, item: &ItemMod) {
        let module = format!("{outer}/{}", item.ident);
        if self.shown.contains(outer) && is_public(&item.vis, &item.attrs) {
            self.shown.insert(module.clone());
        }
        if let Some((_, items)) = &item.content {
            return self.add_items(file, &module, items);
        }
        let mut files = [format!("{module}.rs"), format!("{module}/mod.rs")].into_iter();
        let file = files.find(|it| repository(it).exists()).expect(&module);
        self.add_items(&file, &module, &items_of(&file));
    }

    fn add_export(&mut self, module: &str, from: &str, tree: &UseTree) {
        let (name, source) = match tree {
            UseTree::Path(next) => {
                let from = match next.ident.to_string().as_str() {
                    "self" => from.into(),
                    "super" => parent(from).into(),
                    "crate" => self.shown.first().expect("the root").clone(),
                    name => format!("{from}/{name}"),
                };
                return self.add_export(module, &from, &next.tree);
            }
            UseTree::Group(group) => {
                return group
                    .items
                    .iter()
                    .for_each(|it| self.add_export(module, from, it));
            }
            UseTree::Name(it) => (it.ident.to_string(), it.ident.to_string()),
            UseTree::Rename(it) => (it.rename.to_string(), it.ident.to_string()),
            UseTree::Glob(_) => ("*".into(), "*".into()),
        };
        self.exports
            .push(((module.into(), name), (from.into(), source)));
    }

    /// Gives the types the places of their re-exports too, and returns whether there was a new one.
    fn spread(&mut self) -> bool {
        let known = self.exhaustive.clone();
        for ((module, name), (from, source)) in &self.exports {
            let (inner, alias) = (format!("{from}/{source}"), format!("{module}/{name}"));
            for (home, own) in &known {
                if home == from && (source == own || source == "*") {
                    self.exhaustive
                        .insert((module.clone(), name.replace('*', own)));
                } else if *home == inner && self.shown.contains(module) {
                    self.shown.insert(alias.clone());
                    self.exhaustive.insert((alias.clone(), own.clone()));
                }
            }
        }
        self.exhaustive.len() > known.len()
    }
}

#[test]
fn new_public_types_can_grow() {
    let mut found = BTreeSet::new();
    for file in sources().iter().filter(|it| it.ends_with("/src/lib.rs")) {
        // docs/libraries.md makes no promise for these.
        if file.starts_with("tests/") || file.starts_with("client/hosts/") {
            continue;
        }
        let mut library = Library::default();
        library.shown.insert(parent(file).into());
        library.add_items(file, parent(file), &items_of(file));
        while library.spread() {}
        found.extend(
            library
                .exhaustive
                .into_iter()
                .filter(|(module, _)| library.shown.contains(module)),
        );
    }
    let mut released = BTreeSet::new();
    for line in read("tests/checks/released/exhaustive.txt").lines() {
        let (module, names) = line.split_once(": ").expect(line);
        released.extend(
            names
                .split(' ')
                .map(|name| (module.to_owned(), name.to_owned())),
        );
    }
    let new = Vec::from_iter(found.difference(&released));
    assert!(new.is_empty(), "add #[non_exhaustive] to {new:?}");
    let gone = Vec::from_iter(released.difference(&found));
    assert!(
        gone.is_empty(),
        "programs can no longer construct or match {gone:?}"
    );
}
