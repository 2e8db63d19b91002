//! Replaces the macro invocations in modules, impl blocks and traits with the items that they
//! generate.
//!
//! An invocation that cannot be expanded is an error, because its items would go unchecked.

use std::collections::BTreeSet;
use std::mem;

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::parse::{Parse, ParseStream, Parser};
use syn::{Attribute, ImplItem, Item, Macro, TraitItem};

use super::attributes::is_test;
use super::macro_rules::{self, CallSite};
use super::resolve::{Target, resolve};
use super::signature::segments;
use super::tree::{Id, Invocation, Namespace, Tree};
use super::{Sources, foreign_macros};

/// The compiler's default recursion limit.
const DEPTH_MAX: usize = 128;

/// Call this after parsing every file, since a macro may be imported from any of them.
pub(super) fn expand_all(tree: &mut Tree, sources: &Sources) -> Result<(), String> {
    let mut depth = 0;
    while !tree.invocations.is_empty() {
        for Invocation {
            module,
            folder,
            call,
        } in mem::take(&mut tree.invocations)
        {
            for item in expand(tree, module, &call, depth)? {
                tree.add_item(sources, module, &folder, item)?;
            }
        }
        depth += 1;
    }
    for (module, mut block) in mem::take(&mut tree.impls) {
        block.items = expand_associated(tree, module, block.items, 0)?;
        tree.impls.push((module, block));
    }
    for id in 0..tree.defs.len() {
        if let Some(module) = tree.defs[id].parent
            && let Some(Item::Trait(definition)) = &tree.defs[id].item
        {
            let mut definition = definition.clone();
            definition.items = expand_associated(tree, module, definition.items, 0)?;
            tree.defs[id].item = Some(Item::Trait(definition));
        }
    }
    Ok(())
}

fn expand_associated<T: AssociatedItem>(
    tree: &Tree,
    module: Id,
    items: Vec<T>,
    depth: usize,
) -> Result<Vec<T>, String> {
    let mut expanded = Vec::new();
    for item in items {
        match item.invocation() {
            Some((attrs, call)) if !is_test(attrs) => {
                let generated = expand(tree, module, call, depth)?;
                expanded.extend(expand_associated(tree, module, generated, depth + 1)?);
            }
            _ => expanded.push(item),
        }
    }
    Ok(expanded)
}

/// Expands one invocation by one step.
fn expand<T: Parse>(tree: &Tree, module: Id, call: &Macro, depth: usize) -> Result<Vec<T>, String> {
    let span = call.bang_token.span;
    let location = tree.defs[module].location.at(span);
    let path = segments(&call.path);
    let name = path.join("::");
    let error = |cause: &str| {
        format!(
            "{}:{}: cannot expand `{name}!`: {cause}",
            location.file, location.line
        )
    };
    if depth >= DEPTH_MAX {
        return Err(error("the recursion is too deep"));
    }
    let candidates = definitions_in_scope(tree, module, &path);
    // Shadowing depends on the order of the source text, which the tree does not record.
    if candidates.len() > 1 {
        return Err(error("several macros in scope have this name; rename one"));
    }
    let mut site = CallSite {
        span,
        defining_crate: quote!(crate),
    };
    let rules = if let Some(&id) = candidates.first()
        && let Some(Item::Macro(definition)) = &tree.defs[id].item
    {
        site.defining_crate = crate_path(tree, module, tree.root(id))
            .ok_or_else(|| error("its crate is not a direct dependency"))?;
        definition.mac.tokens.clone()
    } else {
        foreign_macros::definition(&name, &location.file).ok_or_else(|| {
            error(
                "no definition found; import it with `use`, or describe it in \
                 tidy/api/foreign_macros.rs",
            )
        })?
    };
    let output = macro_rules::expand(&rules, &call.tokens, &site)
        .map_err(|cause| error(&cause.to_string()))?;
    parse_items
        .parse2(output)
        .map_err(|cause| error(&cause.to_string()))
}

/// The macro that `path` resolves to, and those of that name in the enclosing modules, which need
/// no import.
fn definitions_in_scope(tree: &Tree, module: Id, path: &[String]) -> BTreeSet<Id> {
    let mut found = BTreeSet::new();
    if let Some(Target::Def(id)) = resolve(tree, module, path, Namespace::Macro) {
        found.insert(id);
    }
    let [name] = path else { return found };
    for (id, def) in tree.defs.iter().enumerate() {
        let is_macro = matches!(def.item, Some(Item::Macro(_)));
        if is_macro
            && def.name == *name
            && tree
                .ancestors(module)
                .any(|ancestor| def.parent == Some(ancestor))
        {
            found.insert(id);
        }
    }
    found
}

/// The path by which `module` names the crate `root`.
fn crate_path(tree: &Tree, module: Id, root: Id) -> Option<TokenStream> {
    let own_root = tree.root(module);
    if root == own_root {
        return Some(quote!(crate));
    }
    let (name, _) = tree.crates[&own_root]
        .iter()
        .find(|(_, dependency)| **dependency == root)?;
    let name = format_ident!("{name}");
    Some(quote!(::#name))
}

fn parse_items<T: Parse>(input: ParseStream) -> syn::Result<Vec<T>> {
    let mut items = Vec::new();
    while !input.is_empty() {
        items.push(input.parse()?);
    }
    Ok(items)
}

trait AssociatedItem: Parse {
    fn invocation(&self) -> Option<(&[Attribute], &Macro)>;
}

impl AssociatedItem for ImplItem {
    fn invocation(&self) -> Option<(&[Attribute], &Macro)> {
        let ImplItem::Macro(item) = self else {
            return None;
        };
        Some((&item.attrs, &item.mac))
    }
}

impl AssociatedItem for TraitItem {
    fn invocation(&self) -> Option<(&[Attribute], &Macro)> {
        let TraitItem::Macro(item) = self else {
            return None;
        };
        Some((&item.attrs, &item.mac))
    }
}
