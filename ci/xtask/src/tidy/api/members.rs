//! Describes one type or trait: its fields, variants, associated items and trait impls.

use std::collections::{BTreeSet, HashMap};

use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::{Attribute, Field, Fields, ImplItem, Item, ItemImpl, TraitItem, Visibility};

use super::attributes::{derives, has, is_hidden, is_test};
use super::listing::{Entry, IMPL, Location, Member};
use super::signature::{Instance, Printer, Scope, is_generic, placeholders, unify, where_clause};
use super::tree::Id;

/// Impl blocks with their modules, by the definition under which they are listed.
pub(super) type Impls<'a> = HashMap<Id, Vec<&'a (Id, ItemImpl)>>;

/// Assigns each impl block to its self type or, if that is not a workspace type, to the first
/// definition in its header.
pub(super) fn index_impls<'a>(printer: &Printer<'a>) -> Impls<'a> {
    let mut impls = Impls::new();
    for entry @ (module, block) in &printer.tree.impls {
        let scope = printer
            .scope(*module)
            .bind(&block.generics, &placeholders(&block.generics, 'I'));
        let owner = scope
            .instance(&block.self_ty)
            .map(|instance| instance.id)
            .or_else(|| {
                printer.mentioned.take();
                scope.ty(&block.self_ty);
                block.trait_.as_ref().map(|(path, _)| scope.path(path));
                printer.mentioned.take().first().map(|(id, _)| *id)
            });
        if let Some(owner) = owner {
            impls.entry(owner).or_default().push(entry);
        }
    }
    printer.mentioned.take();
    impls
}

/// `generics` is the printed parameter list. `keep_unstable` selects, by name, the unstable members
/// to list.
pub(super) fn describe(
    printer: &Printer,
    impls: &Impls,
    instance: &Instance,
    generics: &str,
    keep_unstable: &dyn Fn(&str) -> bool,
) -> Entry {
    let def = &printer.tree.defs[instance.id];
    let mut scope = printer.enter(instance.id, &instance.args);
    if !matches!(def.item, Some(Item::Trait(_))) {
        scope
            .params
            .insert("Self".to_string(), printer.name(instance, &[]));
    }
    let hidden = printer.tree.is_inside_hidden(instance.id);
    let mut list = Members {
        printer,
        members: Vec::new(),
        keep_unstable,
        file: &def.location,
        hidden,
    };
    let mut predicates = def
        .generics()
        .map(|generics| scope.predicates(generics))
        .unwrap_or_default();
    let kind = match &def.item {
        Some(Item::Struct(item)) => {
            list.add_derives(&item.attrs);
            format!(
                "{}struct",
                list.add_fields(&scope, "", &item.attrs, &item.fields)
            )
        }
        Some(Item::Enum(item)) => {
            list.add_derives(&item.attrs);
            let is_exhaustive = !has(&item.attrs, "non_exhaustive");
            for variant in item
                .variants
                .iter()
                .filter(|variant| !is_test(&variant.attrs))
            {
                let name = format!("::{}", variant.ident);
                // Users of an exhaustive enum must match even its hidden variants.
                if !is_exhaustive && is_hidden(&variant.attrs) && !keep_unstable(&name) {
                    continue;
                }
                let qualifier = list.add_fields(&scope, &name, &variant.attrs, &variant.fields);
                list.add(name, variant.ident.span(), format!("{qualifier}variant"));
            }
            format!("{}enum", if is_exhaustive { "exhaustive " } else { "" })
        }
        Some(Item::Trait(item)) => {
            predicates.extend(
                scope
                    .bounds(&item.supertraits)
                    .iter()
                    .map(|bound| format!("Self: {bound}")),
            );
            item.items
                .iter()
                .for_each(|item| list.add_trait_item(&scope, item));
            format!("{}trait", item.unsafety.map_or("", |_| "unsafe "))
        }
        _ => "union".to_string(),
    };
    for (module, block) in impls.get(&instance.id).into_iter().flatten() {
        list.file = &printer.tree.defs[*module].location;
        list.hidden = hidden || is_hidden(&block.attrs) || printer.tree.is_inside_hidden(*module);
        list.add_impl(instance, *module, block);
    }
    let mut members = list.members;
    members.sort_by(|a, b| (&a.name, &a.signature).cmp(&(&b.name, &b.signature)));
    members.dedup_by(|a, b| (&a.name, &a.signature) == (&b.name, &b.signature));
    Entry {
        signature: format!("{kind}{generics}{}", where_clause(&predicates)),
        members,
        location: def.location.clone(),
    }
}

struct Members<'a> {
    printer: &'a Printer<'a>,
    members: Vec<Member>,
    keep_unstable: &'a dyn Fn(&str) -> bool,
    /// The file of the definition or impl block being read, and whether all its members are
    /// unstable.
    file: &'a Location,
    hidden: bool,
}

impl Members<'_> {
    /// Adds the public fields of a struct, or of the variant `owner`. Returns the qualifier of its
    /// signature.
    fn add_fields(
        &mut self,
        scope: &Scope,
        owner: &str,
        attrs: &[Attribute],
        fields: &Fields,
    ) -> &'static str {
        let is_public =
            |field: &Field| !owner.is_empty() || matches!(field.vis, Visibility::Public(_));
        let compiled = || fields.iter().filter(|field| !is_test(&field.attrs));
        let exhaustive = !has(attrs, "non_exhaustive") && compiled().all(is_public);
        for (index, field) in compiled().enumerate() {
            let name = format!(
                "{owner}.{}",
                field
                    .ident
                    .as_ref()
                    .map_or(index.to_string(), ToString::to_string)
            );
            let span = field.ty.span();
            if is_public(field) && (exhaustive || self.is_listed(&name, &field.attrs)) {
                self.add(name, span, scope.ty(&field.ty));
            }
            // thiserror's `#[from]`.
            if has(&field.attrs, "from")
                && let Some(header) = self.if_nameable(|| format!("From<{}>", scope.ty(&field.ty)))
            {
                self.add(format!("{IMPL}{header}"), span, String::new());
            }
        }
        match fields {
            _ if !exhaustive => "",
            Fields::Unit => "unit ",
            _ => "exhaustive ",
        }
    }

    fn add_derives(&mut self, attrs: &[Attribute]) {
        for name in derives(attrs) {
            let implied = (name == "Error").then(|| "Display".to_string());
            for name in implied.into_iter().chain([name]) {
                self.members.push(Member {
                    name: format!("{IMPL}{name}"),
                    signature: String::new(),
                    location: self.file.clone(),
                });
            }
        }
    }

    fn add_trait_item(&mut self, scope: &Scope, item: &TraitItem) {
        let (attrs, ident, suffix, provided) = match item {
            TraitItem::Fn(item) => (&item.attrs, &item.sig.ident, "()", item.default.is_some()),
            TraitItem::Const(item) => (&item.attrs, &item.ident, "", item.default.is_some()),
            TraitItem::Type(item) => (&item.attrs, &item.ident, "", false),
            _ => return,
        };
        let name = format!("::{ident}{suffix}");
        if is_test(attrs) || provided && !self.is_listed(&name, attrs) {
            return;
        }
        let signature = match item {
            TraitItem::Fn(item) => scope.function(&item.sig, &BTreeSet::new()),
            TraitItem::Const(item) => format!("const {}", scope.ty(&item.ty)),
            TraitItem::Type(item) => format!("type {}", scope.bounds(&item.bounds).join(" + "))
                .trim_end()
                .to_string(),
            _ => return,
        };
        self.add(
            name,
            ident.span(),
            format!("{}{signature}", if provided { "provided " } else { "" }),
        );
    }

    fn add_impl(&mut self, instance: &Instance, module: Id, block: &ItemImpl) {
        let params = placeholders(&block.generics, 'I');
        let mut scope = self.printer.scope(module).bind(&block.generics, &params);
        let own = scope.instance(&block.self_ty);
        let values = own
            .as_ref()
            .and_then(|own| unify(&own.args, &instance.args, 'I'));
        if let Some(values) = &values {
            scope = scope.bind(&block.generics, &[values, &params[values.len()..]].concat());
        } else if own.is_some() && !instance.args.iter().any(|arg| is_generic(arg)) {
            return;
        }
        let self_type = || {
            if values.is_some() {
                Some(String::new())
            } else {
                self.if_nameable(|| format!(" for {}", scope.ty(&block.self_ty)))
            }
        };
        let Some(suffix) = self_type() else { return };
        scope
            .params
            .insert("Self".to_string(), scope.ty(&block.self_ty));
        if let Some((path, _)) = &block.trait_ {
            let Some(header) = self
                .if_nameable(|| scope.path(path))
                .filter(|header| header != "Drop")
            else {
                return;
            };
            let types = block.items.iter().filter_map(|item| match item {
                ImplItem::Type(item) => Some(format!("{} = {}", item.ident, scope.ty(&item.ty))),
                _ => None,
            });
            return self.add(
                format!("{IMPL}{header}{suffix}{}", where_clause(&types.collect())),
                block.impl_token.span,
                String::new(),
            );
        }
        for item in &block.items {
            let (attrs, vis, ident, call) = match item {
                ImplItem::Fn(item) => (&item.attrs, &item.vis, &item.sig.ident, "()"),
                ImplItem::Const(item) => (&item.attrs, &item.vis, &item.ident, ""),
                _ => continue,
            };
            let name = format!("::{ident}{call}");
            if matches!(vis, Visibility::Public(_))
                && !is_test(attrs)
                && self.is_listed(&name, attrs)
            {
                let signature = match item {
                    ImplItem::Fn(item) => {
                        scope.function(&item.sig, &scope.predicates(&block.generics))
                    }
                    ImplItem::Const(item) => format!("const {}", scope.ty(&item.ty)),
                    _ => continue,
                };
                self.add(name, ident.span(), signature + &suffix);
            }
        }
    }

    /// Prints a part of an impl header, unless users cannot name one of its types.
    fn if_nameable(&self, print: impl FnOnce() -> String) -> Option<String> {
        let start = self.printer.mentioned.borrow().len();
        let text = print();
        self.printer
            .mentioned
            .borrow_mut()
            .split_off(start)
            .iter()
            .all(|(_, named)| *named)
            .then_some(text)
    }

    fn is_listed(&self, name: &str, attrs: &[Attribute]) -> bool {
        !(self.hidden || is_hidden(attrs)) || (self.keep_unstable)(name)
    }

    fn add(&mut self, name: String, span: Span, signature: String) {
        self.members.push(Member {
            name,
            signature,
            location: self.file.at(span),
        });
    }
}
