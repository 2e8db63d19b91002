//! Matches the input of a macro against a rule's pattern. A repetition takes as many complete
//! iterations as it can.

use std::collections::HashMap;
use std::rc::Rc;

use proc_macro2::{Ident, TokenStream, TokenTree};
use syn::Result;
use syn::parse::discouraged::Speculative;
use syn::parse::{ParseStream, Parser};

use super::syntax::{Fragment, Node, Repetition, token_tree, variables};

pub(super) type Captures = HashMap<Ident, Capture>;

#[derive(Clone)]
pub(super) enum Capture {
    Single(TokenStream),
    /// One capture per iteration.
    Repeated(Rc<[Capture]>),
}

/// Fails unless the pattern consumes all of `tokens`.
pub(super) fn match_all(pattern: &[Node<Fragment>], tokens: TokenStream) -> Result<Captures> {
    let parser = |input: ParseStream| match_prefix(pattern, input);
    parser.parse2(tokens)
}

fn match_prefix(pattern: &[Node<Fragment>], input: ParseStream) -> Result<Captures> {
    let mut captures = Captures::new();
    for node in pattern {
        match node {
            Node::Token(token) => match_token(token, input)?,
            Node::Group(delimiter, body) => match input.parse()? {
                TokenTree::Group(group) if group.delimiter() == *delimiter => {
                    captures.extend(match_all(body, group.stream())?)
                }
                _ => return Err(input.error("expected a group")),
            },
            Node::Variable(Fragment { name, parser }) => {
                captures.insert(name.clone(), Capture::Single(parser(input)?));
            }
            Node::Repetition(repetition) => captures.extend(match_repetition(repetition, input)?),
        }
    }
    Ok(captures)
}

fn match_repetition(repetition: &Repetition<Fragment>, input: ParseStream) -> Result<Captures> {
    let mut iterations = Vec::new();
    while iterations.len() < repetition.count_max {
        let attempt = input.fork();
        if !iterations.is_empty()
            && let Some(separator) = &repetition.separator
            && match_token(separator, &attempt).is_err()
        {
            break;
        }
        let Ok(captures) = match_prefix(&repetition.body, &attempt) else {
            break;
        };
        // An iteration that consumes nothing would repeat forever.
        if attempt.cursor() == input.cursor() {
            break;
        }
        input.advance_to(&attempt);
        iterations.push(captures);
    }
    if iterations.len() < repetition.count_min {
        return Err(input.error("expected a repetition"));
    }
    let mut captures = Captures::new();
    for Fragment { name, .. } in variables(&repetition.body) {
        let values = iterations
            .iter()
            .map(|iteration| iteration[name].clone())
            .collect();
        captures.insert(name.clone(), Capture::Repeated(values));
    }
    Ok(captures)
}

fn match_token(expected: &TokenStream, input: ParseStream) -> Result<()> {
    // An opaque fragment prints like its contents, but never equals a literal token.
    let is_group = input.cursor().any_group().is_some();
    if is_group || token_tree(input)?.to_string() != expected.to_string() {
        return Err(input.error("unexpected token"));
    }
    Ok(())
}
