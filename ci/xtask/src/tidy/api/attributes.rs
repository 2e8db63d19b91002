//! Reads the attributes that affect the public API.

use syn::punctuated::Punctuated;
use syn::{Attribute, Meta, Token};

pub(super) fn has(attrs: &[Attribute], name: &str) -> bool {
    attrs.iter().any(|attr| attr.path().is_ident(name))
}

pub(super) fn is_hidden(attrs: &[Attribute]) -> bool {
    lists(attrs, "doc").any(|meta| meta.path().is_ident("hidden"))
}

/// Whether the item has `#[cfg(test)]` or `#[cfg(all(test, ..))]`.
pub(super) fn is_test(attrs: &[Attribute]) -> bool {
    fn needs_test(meta: Meta) -> bool {
        meta.path().is_ident("test")
            || meta.path().is_ident("all") && arguments(&meta).any(needs_test)
    }
    lists(attrs, "cfg").any(needs_test)
}

/// The names of the derive macros, without their paths.
pub(super) fn derives(attrs: &[Attribute]) -> impl Iterator<Item = String> {
    lists(attrs, "derive").filter_map(|meta| Some(meta.path().segments.last()?.ident.to_string()))
}

fn lists(attrs: &[Attribute], name: &str) -> impl Iterator<Item = Meta> {
    attrs
        .iter()
        .filter(move |attr| attr.path().is_ident(name))
        .flat_map(|attr| arguments(&attr.meta))
}

fn arguments(meta: &Meta) -> impl Iterator<Item = Meta> + use<> {
    let Meta::List(list) = meta else {
        return Punctuated::<Meta, Token![,]>::new().into_iter();
    };
    list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)
        .unwrap_or_default()
        .into_iter()
}
