//! Compares the interpreter with the compiler, and tests its errors.

use proc_macro2::Span;

use super::*;

fn interpret(definition: &str, input: &str) -> syn::Result<TokenStream> {
    let site = CallSite {
        span: Span::call_site(),
        defining_crate: quote::quote!(crate),
    };
    expand(&definition.parse()?, &input.parse()?, &site)
}

/// Each rule must expand to `stringify!(..)`, which reveals the compiler's output.
macro_rules! assert_same_as_compiler {
    ({ $($rules:tt)* } $(($($input:tt)*))+) => {{
        macro_rules! subject { $($rules)* }
        let definition = stringify!($($rules)*);
        $(
            let interpreted = interpret(definition, stringify!($($input)*)).unwrap().to_string();
            let compiled = format!("stringify!({})", subject!($($input)*));
            assert_eq!(
                interpreted.replace(char::is_whitespace, ""),
                compiled.replace(char::is_whitespace, "")
            );
        )+
    }};
}

#[test]
fn the_first_rule_that_matches_the_whole_input_applies() {
    assert_same_as_compiler!({
        (@key [$a:ident]) => { stringify!(key $a) };
        ($($a:ident)+) => { stringify!(names $($a)+) };
        ($($a:literal)?) => { stringify!(optional $($a)?) };
        ($($a:tt)*) => { stringify!(other $([$a])*) };
    } (@key [a]) (@key (a)) (a fn) (_) () (-1) (1 2) (a => 'b ..= &*c::d));
}

#[test]
fn repetitions_nest_and_have_separators() {
    assert_same_as_compiler!({
        ($outer:ident: $($name:ident $(($($part:ty),*))?),* $(,)?) => {
            stringify!($($outer $name $($([$name $part])&&*)?);*)
        };
    } (x:) (x: a, b(), c(u8, Map<u8, Vec<u8>>),));
}

#[test]
fn fragments_end_where_their_syntax_ends() {
    assert_same_as_compiler!({
        (#[$a:meta] $b:vis fn $c:lifetime $d:path, $e:pat => $f:expr, $g:block $h:item) => {
            stringify!($h $g $f $e $d $c $b $a)
        };
    } (
        #[doc(hidden)] pub(crate) fn 'a a::B<C, D>,
        A | B => |a, b| a < b,
        { 1 } struct S;
    ) (#[a] fn 'b c, _ => 1, {} fn f() {}));
}

#[test]
fn unsupported_or_invalid_rules_are_errors() {
    let error = |definition, input| interpret(definition, input).unwrap_err().to_string();
    assert_eq!(error("(a) => {}", "b"), "no rule matches");
    assert_eq!(
        error("($a:stmt) => {}; (a) => {}", "a"),
        "`stmt` fragments are not supported"
    );
    assert_eq!(
        error("($($a:tt)*) => { $a }", "a"),
        "`$a` is used outside its repetition"
    );
    assert_eq!(
        error("($a:tt) => { $($a)* }", "a"),
        "a repetition has no repeated variable"
    );
    assert_eq!(
        error("($($a:ident)*; $($b:ident)*) => { $($a $b)* }", "a; b c"),
        "the variables of a repetition differ in length"
    );
}
