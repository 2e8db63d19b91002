//! Name resolution: follows imports to definitions, and enumerates the paths that users can write.

use std::collections::BTreeSet;

use syn::Item;

use super::listing::Location;
use super::tree::{Binding, GLOB, Id, Namespace, Source, Tree, Visibility};

#[derive(Clone, PartialEq)]
pub(super) enum Target {
    Def(Id),
    /// The last path segment of an item that comes from a third-party crate or a build script.
    Opaque(String),
}

pub(super) struct PublicPath {
    /// Ends with `()` for a function and `!` for a macro, which may have the name of a module.
    pub(super) path: String,
    pub(super) target: Target,
    /// Whether the item, or a module or `use` along this path, is `#[doc(hidden)]`.
    pub(super) hidden: bool,
    pub(super) location: Location,
}

pub(super) fn resolve(
    tree: &Tree,
    module: Id,
    path: &[String],
    namespace: Namespace,
) -> Option<Target> {
    Resolver {
        tree,
        active: Vec::new(),
    }
    .resolve(module, path, namespace)
}

pub(super) fn public_paths(tree: &Tree) -> Vec<PublicPath> {
    let mut paths = Vec::new();
    for &root in tree.crates.keys() {
        let def = &tree.defs[root];
        let path = PublicPath {
            path: def.name.clone(),
            target: Target::Def(root),
            hidden: def.hidden,
            location: def.location.clone(),
        };
        Resolver {
            tree,
            active: Vec::new(),
        }
        .visit(path, &[], &mut paths);
    }
    paths
}

struct Resolver<'a> {
    tree: &'a Tree,
    /// The lookups in progress. Imports may form cycles.
    active: Vec<(Id, String, Namespace)>,
}

impl Resolver<'_> {
    /// Adds `parent` and every path below it. `outer` holds the modules along `parent`.
    fn visit(&mut self, parent: PublicPath, outer: &[Id], paths: &mut Vec<PublicPath>) {
        if let Target::Def(module) = parent.target
            && !outer.contains(&module)
        {
            for name in self.exported_names(module, &mut Vec::new()) {
                for namespace in [Namespace::Type, Namespace::Value, Namespace::Macro] {
                    let found = self
                        .lookup(module, &name, namespace)
                        .filter(|(_, binding)| binding.visibility == Visibility::Public);
                    let Some((target, binding)) = found else {
                        continue;
                    };
                    let def = if let Target::Def(id) = target {
                        Some(&self.tree.defs[id])
                    } else {
                        None
                    };
                    let suffix = match def.and_then(|def| def.item.as_ref()) {
                        Some(Item::Fn(_)) => "()",
                        Some(Item::Macro(_)) => "!",
                        _ => "",
                    };
                    let hidden =
                        parent.hidden || binding.hidden || def.is_some_and(|def| def.hidden);
                    let child = PublicPath {
                        path: format!("{}::{name}{suffix}", parent.path),
                        target,
                        hidden,
                        location: binding.location,
                    };
                    self.visit(child, &[outer, &[module]].concat(), paths);
                }
            }
        }
        paths.push(parent);
    }

    /// A superset of the module's public names.
    fn exported_names(&mut self, module: Id, seen: &mut Vec<Id>) -> BTreeSet<String> {
        seen.push(module);
        let mut names: BTreeSet<String> = self.tree.defs[module]
            .bindings
            .keys()
            .filter(|name| *name != GLOB)
            .cloned()
            .collect();
        for (source, glob) in self.globs(module) {
            if glob.visibility == Visibility::Public && !seen.contains(&source) {
                names.extend(self.exported_names(source, seen));
            }
        }
        names
    }

    fn resolve(&mut self, module: Id, path: &[String], namespace: Namespace) -> Option<Target> {
        let (name, prefix) = path.split_last()?;
        let root = self.tree.root(module);
        let external = || match self.tree.crates[&root].get(name) {
            _ if namespace != Namespace::Type => None,
            Some(&dependency) => Some(Target::Def(dependency)),
            None => Some(Target::Opaque(name.clone())),
        };
        let scope = match prefix {
            [] => module,
            [first] if first.is_empty() => return external(),
            _ => match self.resolve(module, prefix, Namespace::Type) {
                Some(Target::Def(id)) => id,
                _ => return None,
            },
        };
        match name.as_str() {
            "crate" => Some(Target::Def(root)),
            "self" => Some(Target::Def(scope)),
            "super" => self.tree.defs[scope].parent.map(Target::Def),
            _ => self
                .lookup(scope, name, namespace)
                .map(|(target, _)| target)
                .or_else(|| prefix.is_empty().then(external)?),
        }
    }

    fn lookup(
        &mut self,
        module: Id,
        name: &str,
        namespace: Namespace,
    ) -> Option<(Target, Binding)> {
        let key = (module, name.to_string(), namespace);
        if self.active.contains(&key) {
            return None;
        }
        self.active.push(key);
        let found = self
            .lookup_explicit(module, name, namespace)
            .or_else(|| self.lookup_in_globs(module, name, namespace));
        self.active.pop();
        found
    }

    fn lookup_explicit(
        &mut self,
        module: Id,
        name: &str,
        namespace: Namespace,
    ) -> Option<(Target, Binding)> {
        let bindings = self.tree.defs[module].bindings.get(name)?;
        let resolved = bindings.iter().find_map(|binding| match &binding.source {
            Source::Declared(id, declared) => {
                (*declared == namespace).then_some((Target::Def(*id), binding))
            }
            Source::Imported(path) => Some((self.resolve(module, path, namespace)?, binding)),
        });
        // The namespace of an opaque import is unknown, so it counts as a type.
        let opaque = |binding| {
            let &Binding {
                source: Source::Imported(ref path),
                ..
            } = binding
            else {
                return None;
            };
            let is_opaque = namespace == Namespace::Type
                && [Namespace::Value, Namespace::Macro]
                    .into_iter()
                    .all(|other| self.resolve(module, path, other).is_none());
            is_opaque.then_some((Target::Opaque(path.last()?.clone()), binding))
        };
        resolved
            .or_else(|| bindings.iter().find_map(opaque))
            .map(|(target, binding)| (target, binding.clone()))
    }

    /// If several globs import the name, returns the most visible.
    fn lookup_in_globs(
        &mut self,
        module: Id,
        name: &str,
        namespace: Namespace,
    ) -> Option<(Target, Binding)> {
        let imports = self.globs(module).into_iter().filter_map(|(source, glob)| {
            let (target, binding) = self.lookup(source, name, namespace)?;
            let is_visible = match binding.visibility {
                Visibility::Public => true,
                Visibility::Restricted => self.tree.root(source) == self.tree.root(module),
                Visibility::Private => self
                    .tree
                    .ancestors(module)
                    .any(|ancestor| ancestor == source),
            };
            let visibility = binding.visibility.min(glob.visibility);
            let hidden = binding.hidden || glob.hidden;
            is_visible.then_some((
                target,
                Binding {
                    visibility,
                    hidden,
                    ..binding
                },
            ))
        });
        imports.max_by_key(|(_, binding)| (binding.visibility, !binding.hidden))
    }

    /// The module's glob imports, each with the module that it imports from.
    fn globs(&mut self, module: Id) -> Vec<(Id, Binding)> {
        let key = (module, GLOB.to_string(), Namespace::Type);
        let Some(globs) = self.tree.defs[module]
            .bindings
            .get(GLOB)
            .filter(|_| !self.active.contains(&key))
        else {
            return Vec::new();
        };
        self.active.push(key);
        let resolved = globs.iter().filter_map(|glob| {
            let Source::Imported(path) = &glob.source else {
                return None;
            };
            let Target::Def(source) = self.resolve(module, path, Namespace::Type)? else {
                return None;
            };
            Some((source, glob.clone()))
        });
        let resolved = resolved.collect();
        self.active.pop();
        resolved
    }
}
