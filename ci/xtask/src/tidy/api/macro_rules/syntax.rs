//! Parses the rules of a `macro_rules!` definition, and the fragments that they capture.

use proc_macro2::{Delimiter, Group, Ident, Spacing, TokenStream, TokenTree};
use quote::ToTokens;
use syn::ext::IdentExt;
use syn::parse::{Parse, ParseStream, Parser};
use syn::{Lifetime, Pat, Result, Token};

/// The operators that are one token to the compiler but several to `proc_macro2`.
const OPERATORS: &str =
    ":: -> <- => == != <= >= && || << >> += -= *= /= %= ^= &= |= <<= >>= .. ... ..=";

pub(super) struct Rule {
    pub(super) pattern: Vec<Node<Fragment>>,
    pub(super) template: Vec<Node<Reference>>,
}

/// A part of a pattern or template. They differ only in how they write a variable.
pub(super) enum Node<Variable> {
    Token(TokenStream),
    Group(Delimiter, Vec<Node<Variable>>),
    Variable(Variable),
    Repetition(Repetition<Variable>),
}

/// `$( body ) separator operator`.
pub(super) struct Repetition<Variable> {
    pub(super) body: Vec<Node<Variable>>,
    pub(super) separator: Option<TokenStream>,
    pub(super) count_min: usize,
    pub(super) count_max: usize,
}

/// `$name:kind` in a pattern.
pub(super) struct Fragment {
    pub(super) name: Ident,
    pub(super) parser: fn(ParseStream) -> Result<TokenStream>,
}

/// `$name` in a template.
pub(super) struct Reference(pub(super) Ident);

pub(super) fn rules(input: ParseStream) -> Result<Vec<Rule>> {
    let mut rules = Vec::new();
    while !input.is_empty() {
        let pattern = nodes.parse2(input.parse::<Group>()?.stream())?;
        input.parse::<Token![=>]>()?;
        let template = nodes.parse2(input.parse::<Group>()?.stream())?;
        input.parse::<Option<Token![;]>>()?;
        rules.push(Rule { pattern, template });
    }
    Ok(rules)
}

fn nodes<Variable: Parse>(input: ParseStream) -> Result<Vec<Node<Variable>>> {
    let mut found = Vec::new();
    while !input.is_empty() {
        let node = if input.peek(Token![$]) && input.peek2(syn::token::Paren) {
            Node::Repetition(input.parse()?)
        } else if input.peek(Token![$]) && input.peek2(Ident::peek_any) {
            Node::Variable(input.parse()?)
        } else if let Some((TokenTree::Group(group), _)) = input.cursor().token_tree() {
            input.parse::<TokenTree>()?;
            Node::Group(group.delimiter(), nodes.parse2(group.stream())?)
        } else {
            Node::Token(token_tree(input)?)
        };
        found.push(node);
    }
    Ok(found)
}

/// The variables in `nodes`, at any depth.
pub(super) fn variables<Variable>(nodes: &[Node<Variable>]) -> Vec<&Variable> {
    let mut found = Vec::new();
    for node in nodes {
        match node {
            Node::Token(_) => {}
            Node::Variable(variable) => found.push(variable),
            Node::Group(_, body) | Node::Repetition(Repetition { body, .. }) => {
                found.extend(variables(body))
            }
        }
    }
    found
}

impl<Variable: Parse> Parse for Repetition<Variable> {
    fn parse(input: ParseStream) -> Result<Self> {
        input.parse::<Token![$]>()?;
        let body = nodes.parse2(input.parse::<Group>()?.stream())?;
        let mut separator = None;
        loop {
            let token = token_tree(input)?;
            match token.to_string().as_str() {
                "*" => {
                    return Ok(Repetition {
                        body,
                        separator,
                        count_min: 0,
                        count_max: usize::MAX,
                    });
                }
                "+" => {
                    return Ok(Repetition {
                        body,
                        separator,
                        count_min: 1,
                        count_max: usize::MAX,
                    });
                }
                "?" => {
                    return Ok(Repetition {
                        body,
                        separator,
                        count_min: 0,
                        count_max: 1,
                    });
                }
                _ if separator.is_none() => separator = Some(token),
                _ => return Err(input.error("expected `*`, `+` or `?`")),
            }
        }
    }
}

impl Parse for Reference {
    fn parse(input: ParseStream) -> Result<Self> {
        input.parse::<Token![$]>()?;
        Ident::parse_any(input).map(Reference)
    }
}

impl Parse for Fragment {
    fn parse(input: ParseStream) -> Result<Self> {
        let Reference(name) = input.parse()?;
        input.parse::<Token![:]>()?;
        let kind: Ident = input.parse()?;
        let parser: fn(ParseStream) -> Result<TokenStream> = match kind.to_string().as_str() {
            "tt" => token_tree,
            "ident" => identifier,
            "lifetime" => |input| input.parse().map(Lifetime::into_token_stream),
            "block" => |input| input.parse::<syn::Block>().map(opaque),
            "expr" => |input| input.parse::<syn::Expr>().map(opaque),
            "item" => |input| input.parse::<syn::Item>().map(opaque),
            "literal" => |input| input.parse::<syn::Lit>().map(opaque),
            "meta" => |input| input.parse::<syn::Meta>().map(opaque),
            "pat" => |input| Pat::parse_multi_with_leading_vert(input).map(opaque),
            "pat_param" => |input| Pat::parse_single(input).map(opaque),
            "path" => |input| input.parse::<syn::Path>().map(opaque),
            "ty" => |input| input.parse::<syn::Type>().map(opaque),
            "vis" => |input| input.parse::<syn::Visibility>().map(opaque),
            _ => {
                return Err(syn::Error::new(
                    kind.span(),
                    format!("`{kind}` fragments are not supported"),
                ));
            }
        };
        Ok(Fragment { name, parser })
    }
}

/// Reads what the compiler regards as one token tree.
pub(super) fn token_tree(input: ParseStream) -> Result<TokenStream> {
    if input.peek(Lifetime) {
        return input.parse().map(Lifetime::into_token_stream);
    }
    let mut last: TokenTree = input.parse()?;
    let mut token = TokenStream::from(last.clone());
    while matches!(&last, TokenTree::Punct(punct) if punct.spacing() == Spacing::Joint)
        && let Some((TokenTree::Punct(next), _)) = input.cursor().token_tree()
        && is_operator(&format!("{token}{next}"))
    {
        last = input.parse()?;
        token.extend([last.clone()]);
    }
    Ok(token)
}

fn is_operator(text: &str) -> bool {
    OPERATORS.split(' ').any(|operator| operator == text)
}

fn identifier(input: ParseStream) -> Result<TokenStream> {
    match input.parse()? {
        TokenTree::Ident(ident) if ident != "_" => Ok(ident.into_token_stream()),
        _ => Err(input.error("expected an identifier")),
    }
}

/// Adds invisible delimiters, so that the fragment keeps its precedence and another macro receives
/// it as one token tree.
fn opaque(fragment: impl ToTokens) -> TokenStream {
    Group::new(Delimiter::None, fragment.into_token_stream()).into_token_stream()
}
