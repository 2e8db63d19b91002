//! Fills in a rule's template with what its pattern captured.

use proc_macro2::{Group, Ident, Span, TokenStream};
use quote::{TokenStreamExt, quote};
use syn::{Error, Result};

use super::matcher::{Capture, Captures};
use super::syntax::{Node, Reference, Repetition, variables};

pub(crate) struct CallSite {
    /// Given to the template's tokens, so that a finding points into the file of the invocation.
    pub(crate) span: Span,
    /// The value of `$crate`.
    pub(crate) defining_crate: TokenStream,
}

pub(super) fn transcribe(
    template: &[Node<Reference>],
    captures: &Captures,
    site: &CallSite,
) -> Result<TokenStream> {
    let mut output = TokenStream::new();
    for node in template {
        match node {
            Node::Token(token) => {
                for mut part in token.clone() {
                    part.set_span(site.span);
                    output.append(part);
                }
            }
            Node::Group(delimiter, body) => {
                let mut group = Group::new(*delimiter, transcribe(body, captures, site)?);
                group.set_span(site.span);
                output.append(group);
            }
            Node::Variable(Reference(name)) => output.extend(substitute(name, captures, site)?),
            Node::Repetition(repetition) => output.extend(repeat(repetition, captures, site)?),
        }
    }
    Ok(output)
}

fn substitute(name: &Ident, captures: &Captures, site: &CallSite) -> Result<TokenStream> {
    match captures.get(name) {
        Some(Capture::Single(tokens)) => Ok(tokens.clone()),
        Some(Capture::Repeated(_)) => Err(Error::new(
            site.span,
            format!("`${name}` is used outside its repetition"),
        )),
        None if name == "crate" => Ok(site.defining_crate.clone()),
        // The variable belongs to a macro that this one defines.
        None => Ok(quote!($#name)),
    }
}

fn repeat(
    repetition: &Repetition<Reference>,
    captures: &Captures,
    site: &CallSite,
) -> Result<TokenStream> {
    let mut repeated = Vec::new();
    for Reference(name) in variables(&repetition.body) {
        if let Some(Capture::Repeated(values)) = captures.get(name) {
            repeated.push((name, values));
        }
    }
    let Some(count) = repeated.first().map(|(_, values)| values.len()) else {
        return Err(Error::new(
            site.span,
            "a repetition has no repeated variable",
        ));
    };
    if repeated.iter().any(|(_, values)| values.len() != count) {
        return Err(Error::new(
            site.span,
            "the variables of a repetition differ in length",
        ));
    }
    let mut output = TokenStream::new();
    let mut iteration = captures.clone();
    for index in 0..count {
        if index > 0 {
            output.extend(repetition.separator.clone());
        }
        for &(name, values) in &repeated {
            iteration.insert(name.clone(), values[index].clone());
        }
        output.extend(transcribe(&repetition.body, &iteration, site)?);
    }
    Ok(output)
}
