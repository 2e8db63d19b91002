//! Parses the library crates into definitions, imports and impl blocks.

use std::collections::{BTreeMap, HashMap};

use syn::{Attribute, Generics, Ident, Item, ItemImpl, ItemMod, UseTree};

use super::attributes::{has, is_hidden, is_test};
use super::listing::Location;
use super::{Sources, crates, expansion, outline};

/// An index into [`Tree::defs`].
pub(super) type Id = usize;

/// The name under which a module binds its glob imports.
pub(super) const GLOB: &str = "*";

#[derive(Default)]
pub(super) struct Tree {
    pub(super) defs: Vec<Def>,
    /// Each crate's root module, with the workspace crates that it can name.
    pub(super) crates: BTreeMap<Id, HashMap<String, Id>>,
    /// Each impl block with its module.
    pub(super) impls: Vec<(Id, ItemImpl)>,
    /// Empty once the tree is complete.
    pub(super) invocations: Vec<Invocation>,
}

/// A macro invocation among a module's items that awaits expansion.
pub(super) struct Invocation {
    pub(super) module: Id,
    /// Holds the files of the module's children.
    pub(super) folder: String,
    pub(super) call: syn::Macro,
}

/// A module, type, trait, function, constant or macro.
pub(super) struct Def {
    pub(super) name: String,
    pub(super) parent: Option<Id>,
    pub(super) hidden: bool,
    /// For a module, the file that holds its items.
    pub(super) location: Location,
    /// `None` for a module.
    pub(super) item: Option<Item>,
    pub(super) bindings: BTreeMap<String, Vec<Binding>>,
}

/// A name that a module declares or imports.
#[derive(Clone)]
pub(super) struct Binding {
    pub(super) source: Source,
    pub(super) visibility: Visibility,
    pub(super) hidden: bool,
    pub(super) location: Location,
}

#[derive(Clone)]
pub(super) enum Source {
    Declared(Id, Namespace),
    /// The segments of a path. The first is empty after a leading `::`.
    Imported(Vec<String>),
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Namespace {
    Type,
    Value,
    Macro,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Visibility {
    Private,
    Restricted,
    Public,
}

impl Tree {
    pub(super) fn parse(sources: &Sources) -> Result<Tree, String> {
        let crates = crates::libraries(sources)?;
        let mut tree = Tree::default();
        for library in &crates {
            tree.define(
                library.name.clone(),
                None,
                false,
                Location {
                    file: library.root_file.clone(),
                    line: 1,
                },
                None,
            );
        }
        for (root, library) in crates.iter().enumerate() {
            let dependencies = library.dependencies.iter().filter_map(|dependency| {
                let id = crates
                    .iter()
                    .position(|other| other.package == dependency.package)?;
                Some((
                    dependency
                        .rename
                        .as_ref()
                        .unwrap_or(&crates[id].name)
                        .clone(),
                    id,
                ))
            });
            tree.crates.insert(root, dependencies.collect());
            tree.add_file(
                sources,
                root,
                library
                    .root_file
                    .rsplit_once('/')
                    .map_or("", |(folder, _)| folder),
            )?;
        }
        expansion::expand_all(&mut tree, sources)?;
        Ok(tree)
    }

    /// `id` and the modules around it, innermost first.
    pub(super) fn ancestors(&self, id: Id) -> impl Iterator<Item = Id> {
        std::iter::successors(Some(id), |&id| self.defs[id].parent)
    }

    pub(super) fn root(&self, id: Id) -> Id {
        self.ancestors(id).last().unwrap_or(id)
    }

    pub(super) fn is_inside_hidden(&self, id: Id) -> bool {
        self.ancestors(id).any(|id| self.defs[id].hidden)
    }

    /// `folder` holds the files of the module's children.
    fn add_file(&mut self, sources: &Sources, module: Id, folder: &str) -> Result<(), String> {
        let path = &self.defs[module].location.file;
        let file = outline::parse(sources[path.as_str()])
            .map_err(|cause| format!("{path}:{}: {cause}", cause.span().start().line))?;
        self.defs[module].hidden |= is_hidden(&file.attrs);
        file.items
            .into_iter()
            .try_for_each(|item| self.add_item(sources, module, folder, item))
    }

    pub(super) fn add_item(
        &mut self,
        sources: &Sources,
        module: Id,
        folder: &str,
        item: Item,
    ) -> Result<(), String> {
        let private = syn::Visibility::Inherited;
        let (attrs, vis, ident, namespace) = match item {
            Item::Mod(item) if !is_test(&item.attrs) => {
                return self.add_module(sources, module, folder, item);
            }
            Item::Impl(item) if !is_test(&item.attrs) => {
                self.impls.push((module, item));
                return Ok(());
            }
            Item::Use(item) if !is_test(&item.attrs) => {
                let prefix = item.leading_colon.iter().map(|_| String::new()).collect();
                self.add_imports(module, &item.attrs, &item.vis, prefix, &item.tree);
                return Ok(());
            }
            Item::ExternCrate(item) if !is_test(&item.attrs) => {
                let name = item.rename.as_ref().map_or(&item.ident, |(_, name)| name);
                let source = Source::Imported(vec![String::new(), item.ident.to_string()]);
                self.bind(module, name, &item.attrs, (&item.vis).into(), source);
                return Ok(());
            }
            Item::Macro(item) if item.ident.is_none() && !is_test(&item.attrs) => {
                self.invocations.push(Invocation {
                    module,
                    folder: folder.to_string(),
                    call: item.mac,
                });
                return Ok(());
            }
            Item::Struct(ref item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Enum(ref item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Trait(ref item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Type(ref item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Union(ref item) => (&item.attrs, &item.vis, &item.ident, Namespace::Type),
            Item::Fn(ref item) => (&item.attrs, &item.vis, &item.sig.ident, Namespace::Value),
            Item::Const(ref item) => (&item.attrs, &item.vis, &item.ident, Namespace::Value),
            Item::Static(ref item) => (&item.attrs, &item.vis, &item.ident, Namespace::Value),
            Item::Macro(syn::ItemMacro {
                ref attrs,
                ident: Some(ref ident),
                ..
            }) => (attrs, &private, ident, Namespace::Macro),
            _ => return Ok(()),
        };
        if !is_test(attrs) {
            let (scope, visibility) = if has(attrs, "macro_export") {
                (self.root(module), Visibility::Public)
            } else {
                (module, vis.into())
            };
            self.bind(
                scope,
                ident,
                attrs,
                visibility,
                Source::Declared(self.defs.len(), namespace),
            );
            self.define(
                ident.to_string(),
                Some(module),
                is_hidden(attrs),
                self.locate(module, ident),
                Some(item),
            );
        }
        Ok(())
    }

    fn add_module(
        &mut self,
        sources: &Sources,
        parent: Id,
        folder: &str,
        item: ItemMod,
    ) -> Result<(), String> {
        let folder = format!("{folder}/{}", item.ident);
        let mut location = self.locate(parent, &item.ident);
        if item.content.is_none() {
            let file = [format!("{folder}.rs"), format!("{folder}/mod.rs")]
                .into_iter()
                .find(|file| sources.contains_key(file.as_str()));
            let file = file.ok_or(format!(
                "{}:{}: {folder}.rs does not exist, and `#[path]` is not supported",
                location.file, location.line
            ))?;
            location = Location { file, line: 1 };
        }
        let module = self.defs.len();
        self.bind(
            parent,
            &item.ident,
            &item.attrs,
            (&item.vis).into(),
            Source::Declared(module, Namespace::Type),
        );
        self.define(
            item.ident.to_string(),
            Some(parent),
            is_hidden(&item.attrs),
            location,
            None,
        );
        match item.content {
            Some((_, items)) => items
                .into_iter()
                .try_for_each(|item| self.add_item(sources, module, &folder, item)),
            None => self.add_file(sources, module, &folder),
        }
    }

    fn add_imports(
        &mut self,
        module: Id,
        attrs: &[Attribute],
        vis: &syn::Visibility,
        mut path: Vec<String>,
        tree: &UseTree,
    ) {
        let (ident, rename) = match tree {
            UseTree::Path(next) => {
                path.push(next.ident.to_string());
                return self.add_imports(module, attrs, vis, path, &next.tree);
            }
            UseTree::Group(group) => {
                return group
                    .items
                    .iter()
                    .for_each(|tree| self.add_imports(module, attrs, vis, path.clone(), tree));
            }
            UseTree::Glob(glob) => {
                let location = self.defs[module].location.at(glob.star_token.span);
                let binding = Binding {
                    source: Source::Imported(path),
                    visibility: vis.into(),
                    hidden: is_hidden(attrs),
                    location,
                };
                return self.defs[module]
                    .bindings
                    .entry(GLOB.to_string())
                    .or_default()
                    .push(binding);
            }
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.clone())),
        };
        if ident != "self" || path.is_empty() {
            path.push(ident.to_string());
        }
        let name = rename.unwrap_or_else(|| Ident::new(&path[path.len() - 1], ident.span()));
        self.bind(module, &name, attrs, vis.into(), Source::Imported(path));
    }

    fn bind(
        &mut self,
        module: Id,
        name: &Ident,
        attrs: &[Attribute],
        visibility: Visibility,
        source: Source,
    ) {
        let binding = Binding {
            source,
            visibility,
            hidden: is_hidden(attrs),
            location: self.locate(module, name),
        };
        if name != "_" {
            self.defs[module]
                .bindings
                .entry(name.to_string())
                .or_default()
                .push(binding);
        }
    }

    fn define(
        &mut self,
        name: String,
        parent: Option<Id>,
        hidden: bool,
        location: Location,
        item: Option<Item>,
    ) {
        self.defs.push(Def {
            name,
            parent,
            hidden,
            location,
            item,
            bindings: BTreeMap::new(),
        });
    }

    fn locate(&self, module: Id, name: &Ident) -> Location {
        self.defs[module].location.at(name.span())
    }
}

impl Def {
    /// `None` for anything but a type or a trait.
    pub(super) fn generics(&self) -> Option<&Generics> {
        match self.item.as_ref()? {
            Item::Struct(item) => Some(&item.generics),
            Item::Enum(item) => Some(&item.generics),
            Item::Union(item) => Some(&item.generics),
            Item::Trait(item) => Some(&item.generics),
            Item::Type(item) => Some(&item.generics),
            _ => None,
        }
    }
}

impl From<&syn::Visibility> for Visibility {
    fn from(vis: &syn::Visibility) -> Visibility {
        match vis {
            syn::Visibility::Public(_) => Visibility::Public,
            syn::Visibility::Restricted(_) => Visibility::Restricted,
            syn::Visibility::Inherited => Visibility::Private,
        }
    }
}
