//! The keywords of the grammar, as its scanner reports them.

pub use pg_query::protobuf::KeywordKind;
use pg_query::protobuf::Token;

/// The grammar numbers its tokens below this.
const TOKENS_MAX: i32 = 1024;

/// Every keyword in lower case, in alphabetical order.
pub fn keywords() -> Vec<(String, KeywordKind)> {
    // A token is named after its keyword, with a suffix where that name is taken in C.
    let names = (0..TOKENS_MAX)
        .filter_map(|number| Token::try_from(number).ok())
        .map(|token| token.as_str_name().trim_end_matches("_P"));
    let classify = |name: &str| {
        let kind = pg_query::scan_tokens(name).ok()?.first()?.keyword_kind();
        (kind != KeywordKind::NoKeyword).then(|| (name.to_ascii_lowercase(), kind))
    };
    let mut keywords: Vec<_> = names.filter_map(classify).collect();
    keywords.sort();
    keywords
}
