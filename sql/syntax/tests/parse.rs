//! Reading the library's trees, its errors, and the bound on tokens.

use rand::prelude::*;
use sql_syntax::ast::{Location, Node, Value};
use sql_syntax::{count_tokens, locate, parse, parse_expr, parse_type};
use sql_types::Error;

fn failure(sql: &str) -> (&'static str, Option<usize>, String) {
    let error = parse(sql).unwrap_err();
    (error.code, error.position, error.message.clone())
}

#[test]
fn statements_have_their_ranges() {
    let sql = "select 'é';; commit";
    assert_eq!(
        parse(sql)
            .unwrap()
            .into_iter()
            .map(|(range, _)| sql[range].trim())
            .collect::<Vec<_>>(),
        ["select 'é'", "commit"]
    );
    assert!(parse(" -- nothing").unwrap().is_empty());
}

#[test]
fn constants_keep_their_values() {
    let string = |text: &str| Value::String(text.to_owned());
    for (sql, value) in [
        ("0", Value::Integer(0)),
        ("-7", Value::Integer(-7)),
        ("-2147483648", Value::Number("-2147483648".into())),
        ("false", Value::Boolean(false)),
        ("null", Value::Null),
        ("''", string("")),
        (r#"e'\001"\\\xc3\xa9'"#, string("\u{1}\"\\é")),
    ] {
        assert_eq!(
            parse_expr(sql).unwrap(),
            Node::Const(Box::new(value), Location::UNKNOWN)
        );
    }
}

#[test]
fn fragments_cannot_carry_further_clauses() {
    assert!(
        ["1, 2", "1 from t", "1 as x", "1; select 2", ""]
            .iter()
            .all(|sql| parse_expr(sql).is_err())
    );
    assert!(
        ["int + 1", "int::text", "int from t"]
            .iter()
            .all(|sql| parse_type(sql).is_err())
    );
    assert_eq!(
        parse_type("double precision[]").unwrap().names.name(),
        "float8"
    );
}

#[test]
fn positions_count_characters() {
    assert_eq!(
        failure("select 'é' from from"),
        ("42601", Some(17), "syntax error at or near \"from\"".into())
    );
    assert_eq!(
        locate(Location(12).attach_to(Error::syntax("")), "select 'é', x").position,
        Some(12)
    );
}

#[test]
fn a_clause_that_is_not_declared_is_refused_by_name() {
    assert_eq!(
        failure("create table a of b"),
        ("0A000", None, "a typed table is not supported".into())
    );
}

#[test]
fn deep_nesting_is_refused() {
    let check = || {
        for sql in [
            format!("select 1{}", "+1".repeat(50_000)),
            format!("select {}1", "(".repeat(50_000)),
        ] {
            assert_eq!(failure(&sql).0, "54001");
        }
    };
    std::thread::Builder::new()
        .stack_size(256 << 20)
        .spawn(check)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn no_text_has_more_tokens_than_are_counted() {
    let pieces = [
        "'", "'", "e'", "\\", "\"", "$", "$a$", "$$", "$1", "--", "/*", "*/", "\n", " ", " ", "a",
        "1", "+", ".", "é", "u&", "b",
    ];
    let mut rng = StdRng::seed_from_u64(1);
    let mut valid = 0;
    for _ in 0..100_000 {
        let sql: String = (0..rng.random_range(1..14))
            .map(|_| *pieces.choose(&mut rng).unwrap())
            .chain([" x y z"])
            .collect();
        let count = count_tokens(&sql);
        if let Ok(tokens) = pg_query::scan_tokens(&sql) {
            let text = |token: &pg_query::protobuf::ScanToken| &sql[token.start as usize..];
            assert!(
                tokens
                    .iter()
                    .map(text)
                    .filter(|text| !text.starts_with("--") && !text.starts_with("/*"))
                    .count()
                    <= count,
                "{sql:?}"
            );
            valid += 1;
        }
    }
    assert!(valid > 10_000);
    assert_eq!(
        count_tokens("insert into t values ('a, b', $x$ + + $x$), (1, 2) -- + +"),
        10
    );
}
