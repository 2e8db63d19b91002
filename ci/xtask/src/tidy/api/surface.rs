//! Builds the listing of a tree.
//!
//! The released listing decides which path holds a type's members and what signatures call the
//! type, so the result does not depend on where the type is defined.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet};

use syn::{Fields, Item, StaticMutability};

use super::listing::{BY_ALIAS, Entry, Listing, SAME_AS, UNNAMEABLE};
use super::members::{self, Impls};
use super::resolve::{PublicPath, Target, public_paths};
use super::signature::{Instance, Printer, angled, is_generic, placeholders};
use super::tree::{Id, Tree};

/// Lists the released items and the items that are not unstable. Without `released`, lists every
/// public item.
pub(super) fn list(tree: &Tree, released: Option<&Listing>) -> Listing {
    let printer = Printer {
        tree,
        names: HashMap::new(),
        mentioned: RefCell::default(),
    };
    let mut surface = Surface { printer, released };
    let mut paths = public_paths(tree);
    paths.retain(|path| {
        !path.hidden || released.is_none_or(|released| released.0.contains_key(&path.path))
    });
    // A type's first path holds its members.
    paths.sort_by_cached_key(|path| {
        let is_further = surface
            .released(&path.path)
            .map(|entry| entry.same_as().is_some());
        let is_foreign = matches!(
            path.target,
            Target::Def(id) if path.path.split("::").next() != Some(&tree.defs[tree.root(id)].name)
        );
        let is_renamed = matches!(
            path.target,
            Target::Def(id) if last_segment(&path.path) != tree.defs[id].name
        );
        (
            is_further.is_none(),
            is_further,
            path.hidden,
            is_foreign,
            is_renamed,
            path.path.matches("::").count(),
            path.path.clone(),
        )
    });
    // The second round prints the arguments that an alias fixes with the names from the first.
    for _ in 0..2 {
        surface.printer.names = surface.released_names(&paths);
    }
    surface.list(&paths)
}

struct Surface<'a> {
    printer: Printer<'a>,
    released: Option<&'a Listing>,
}

impl Surface<'_> {
    /// Names each type by the last segment of its released path, or by the whole path if several
    /// types share that segment.
    fn released_names(&self, paths: &[PublicPath]) -> HashMap<Id, Vec<(Vec<String>, String)>> {
        let mut uses: HashMap<&str, usize> = HashMap::new();
        for (path, _) in self
            .released
            .iter()
            .flat_map(|released| &released.0)
            .filter(|(_, entry)| entry.same_as().is_none())
        {
            *uses.entry(last_segment(path)).or_default() += 1;
        }
        let mut names: HashMap<Id, Vec<(Vec<String>, String)>> = HashMap::new();
        for path in paths {
            let (Some(entry), Some((instance, _))) =
                (self.released(&path.path), self.instance(path))
            else {
                continue;
            };
            let path = entry.same_as().unwrap_or(&path.path);
            let name = if uses.get(last_segment(path)) == Some(&1) {
                last_segment(path)
            } else {
                path
            };
            let names = names.entry(instance.id).or_default();
            names.push((instance.args, name.to_string()));
            names.sort_by_key(|(args, _)| args.iter().filter(|arg| is_generic(arg)).count());
        }
        names
    }

    fn list(&self, paths: &[PublicPath]) -> Listing {
        let impls = members::index_impls(&self.printer);
        let mut listing = Listing::default();
        let mut first_paths: HashMap<Instance, &str> = HashMap::new();
        for path in paths {
            let mut entry = match self.instance(path) {
                None => Entry {
                    signature: self.signature(&path.target),
                    ..Entry::default()
                },
                Some((instance, generics)) => {
                    let first = *first_paths.entry(instance.clone()).or_insert(&path.path);
                    // Two released types may have been merged. Each keeps its entry.
                    let mut entry = if first == path.path
                        || self
                            .released(&path.path)
                            .is_some_and(|entry| entry.same_as().is_none())
                    {
                        self.describe(&impls, &path.path, &instance, &generics)
                    } else {
                        Entry {
                            signature: format!("{SAME_AS}{first}"),
                            ..Entry::default()
                        }
                    };
                    if path.target != Target::Def(instance.id) && self.has_constructors(instance.id)
                    {
                        entry.signature += BY_ALIAS;
                    }
                    entry
                }
            };
            entry.location = path.location.clone();
            listing.0.insert(path.path.clone(), entry);
        }
        self.add_unnameable(&impls, &mut listing);
        listing
    }

    /// Adds the types without a stable path that signatures expose, since users can call their
    /// methods.
    fn add_unnameable(&self, impls: &Impls, listing: &mut Listing) {
        let mut seen = HashSet::new();
        let next = || self.printer.mentioned.borrow_mut().pop();
        while let Some((id, named)) = next() {
            if !named
                && seen.insert(id)
                && let Some((instance, generics)) = self.instantiate(id, usize::MAX)
            {
                let path = format!("{UNNAMEABLE}{}", self.printer.tree.defs[id].name);
                let entry = self.describe(impls, &path, &instance, &generics);
                listing.0.insert(path, entry);
            }
        }
    }

    fn describe(&self, impls: &Impls, path: &str, instance: &Instance, generics: &str) -> Entry {
        let keep_unstable = |name: &str| {
            self.released.is_none()
                || self
                    .released(path)
                    .is_some_and(|entry| entry.member(name).is_some())
        };
        members::describe(&self.printer, impls, instance, generics, &keep_unstable)
    }

    /// The signature of anything but a workspace type or trait.
    fn signature(&self, target: &Target) -> String {
        let id = match target {
            Target::Def(id) => *id,
            Target::Opaque(name) => return format!("use {name}"),
        };
        let def = &self.printer.tree.defs[id];
        let params = def
            .generics()
            .map(|generics| placeholders(generics, 'T'))
            .unwrap_or_default();
        let scope = self.printer.enter(id, &params);
        match &def.item {
            None => "mod".to_string(),
            Some(Item::Fn(item)) => scope.function(&item.sig, &BTreeSet::new()),
            Some(Item::Const(item)) => format!("const {}", scope.ty(&item.ty)),
            Some(Item::Static(item)) if matches!(item.mutability, StaticMutability::None) => {
                format!("static {}", scope.ty(&item.ty))
            }
            Some(Item::Static(item)) => format!("static mut {}", scope.ty(&item.ty)),
            Some(Item::Type(item)) => format!("type{} = {}", angled(&params), scope.ty(&item.ty)),
            Some(_) => "macro".to_string(),
        }
    }

    /// The workspace type or trait at `path`, and its printed parameters. Those added since the
    /// release take their defaults.
    fn instance(&self, path: &PublicPath) -> Option<(Instance, String)> {
        let Target::Def(id) = path.target else {
            return None;
        };
        let released = self.released(&path.path).and_then(|entry| {
            entry
                .same_as()
                .map_or(Some(entry), |first| self.released(first))
        });
        let count = |entry: &Entry| {
            (0..)
                .take_while(|number| entry.signature.contains(&format!("T{number}")))
                .count()
        };
        self.instantiate(id, released.map_or(usize::MAX, count))
    }

    fn instantiate(&self, id: Id, params_released: usize) -> Option<(Instance, String)> {
        let generics = self.printer.tree.defs[id].generics()?;
        let mut params = placeholders(generics, 'T');
        let required = params.len()
            - generics
                .type_params()
                .filter(|param| param.default.is_some())
                .count();
        params.truncate(params_released.max(required));
        let printed: Vec<String> = generics
            .lifetimes()
            .map(|_| "'_".to_string())
            .chain(params.clone())
            .collect();
        Some((self.printer.instantiate(id, &params)?, angled(&printed)))
    }

    fn has_constructors(&self, id: Id) -> bool {
        match &self.printer.tree.defs[id].item {
            Some(Item::Struct(item)) => {
                !matches!(item.fields, Fields::Named(_))
                    && item
                        .fields
                        .iter()
                        .all(|field| matches!(field.vis, syn::Visibility::Public(_)))
            }
            item => matches!(item, Some(Item::Enum(_))),
        }
    }

    fn released(&self, path: &str) -> Option<&Entry> {
        self.released?.0.get(path)
    }
}

fn last_segment(path: &str) -> &str {
    path.rsplit_once("::").map_or(path, |(_, last)| last)
}
