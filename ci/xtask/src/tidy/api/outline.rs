//! Parses a source file without its function bodies, which are no part of the API but would take
//! most of the time.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};

pub(super) fn parse(text: &str) -> syn::Result<syn::File> {
    syn::parse2(without_bodies(text.parse()?))
}

fn without_bodies(items: TokenStream) -> TokenStream {
    let mut output = Vec::new();
    let mut is_in_signature = false;
    let mut tokens = items.into_iter().peekable();
    while let Some(mut token) = tokens.next() {
        match &token {
            // Without a name, `fn` starts a pointer type.
            TokenTree::Ident(word) if word == "fn" => {
                is_in_signature |= matches!(tokens.peek(), Some(TokenTree::Ident(_)))
            }
            TokenTree::Punct(punct) if punct.as_char() == ';' => is_in_signature = false,
            TokenTree::Group(group)
                if group.delimiter() == Delimiter::Brace && !precedes_macro_tokens(&output) =>
            {
                let is_const_argument = matches!(
                    tokens.peek(),
                    Some(TokenTree::Punct(next)) if matches!(next.as_char(), ',' | '>')
                );
                if !is_const_argument {
                    let contents = if is_in_signature {
                        TokenStream::new()
                    } else {
                        without_bodies(group.stream())
                    };
                    let mut replacement = Group::new(Delimiter::Brace, contents);
                    replacement.set_span(group.span());
                    token = replacement.into();
                    is_in_signature = false;
                }
            }
            _ => {}
        }
        output.push(token);
    }
    output.into_iter().collect()
}

/// Whether `tokens` end in `name!` or `macro_rules! name`. What follows need not be Rust syntax, so
/// it must stay whole.
fn precedes_macro_tokens(tokens: &[TokenTree]) -> bool {
    match tokens {
        [.., TokenTree::Ident(_), TokenTree::Punct(bang)]
        | [.., TokenTree::Punct(bang), TokenTree::Ident(_)] => bang.as_char() == '!',
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_function_bodies_are_removed() {
        let source = "fn a(x: u8) -> S<{ 1 }, fn()> where T: Copy, { BODY }
            fn b() -> ! { BODY }
            impl T for fn() { fn c() { BODY } }
            trait T { fn d(); const E: u8 = { 1 }; }
            macro_rules! m { (fn f { $x:tt }) => {} }
            m! { fn f { 1 } }";
        let expected: TokenStream = source.replace("BODY", "").parse().unwrap();
        assert_eq!(
            without_bodies(source.parse().unwrap()).to_string(),
            expected.to_string()
        );
    }
}
