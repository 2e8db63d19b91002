//! An interpreter of `macro_rules!`. It has no hygiene, which does not apply to items.
//!
//! The compiler expands a crate only after building its dependencies, and rust-analyzer's expander
//! needs a newer Rust and much of rust-analyzer. Neither suits a check that must take seconds.

use proc_macro2::TokenStream;
use syn::parse::Parser;

pub(super) use self::transcriber::CallSite;

mod matcher;
mod syntax;
#[cfg(test)]
mod tests;
mod transcriber;

/// Applies the first rule of `definition` that matches `input`. Invocations in the output are left
/// unexpanded.
pub(super) fn expand(
    definition: &TokenStream,
    input: &TokenStream,
    site: &CallSite,
) -> syn::Result<TokenStream> {
    for rule in syntax::rules.parse2(definition.clone())? {
        if let Ok(captures) = matcher::match_all(&rule.pattern, input.clone()) {
            return transcriber::transcribe(&rule.template, &captures, site);
        }
    }
    Err(syn::Error::new(site.span, "no rule matches"))
}
