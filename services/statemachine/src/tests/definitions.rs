//! Parsing, validation and drawing of definitions and guards.

use crate::guard::Guard;
use crate::{EXAMPLE, Severity, validate};
use serde_json::json;
use store::testing::Rng;

fn problems(text: &str) -> String {
    let problems = validate(text, Severity::Error).problems.into_iter();
    problems
        .map(|each| {
            format!(
                "{}:{} {:?} {each}\n",
                each.line.unwrap_or(0),
                each.column.unwrap_or(0),
                each.severity
            )
        })
        .collect()
}

#[test]
fn guards_evaluate() {
    let context = json!({
        "n": 5,
        "zero": 0,
        "größe": "groß \"x\"",
        "a": {"b": [1]},
        "big": 9_007_199_254_740_993_u64
    });
    for (guard, expected) in [
        ("ctx.n == 5.0 && ctx.n > -1.5 && ctx.n < 010", true),
        ("ctx.n || ctx.zero && ctx.missing", true),
        ("(ctx.n || ctx.zero) && ctx.missing", false),
        ("!ctx.n == 4", true),
        (r#"ctx.größe == "groß \"x\"""#, true),
        ("ctx.a.b && ctx.a.b.c == null", true),
        ("payload.n > ctx.n && 6 <= payload.n", true),
        ("ctx.missing >= payload.missing", false),
        ("ctx.big == 9007199254740992", false),
    ] {
        assert_eq!(
            Guard::parse(guard)
                .unwrap()
                .holds(&context, &json!({"n": 6})),
            expected,
            "{guard}"
        );
    }
}

#[test]
fn guard_errors_have_positions() {
    for (guard, expected) in [
        ("ctx.a foo )))", "or the end at character 7"),
        ("(ctx.é", "')' at character 7"),
        ("ctx.a = 1", "character 7"),
        ("ctx.a == \"x", "unterminated"),
        ("ctx.a > \"x\"", "needs numbers"),
        ("ctx..a", "empty field"),
        ("total > 1", "expected ctx.FIELD"),
        ("", "character 1"),
        (&"(".repeat(1000), "nesting"),
        (&"!".repeat(2000), "1024 bytes"),
    ] {
        let error = Guard::parse(guard).err().unwrap().to_string();
        assert!(error.contains(expected), "{guard}: {error}");
    }
}

#[test]
fn fuzzed_guards_fail_cleanly_or_obey_negation() {
    let tokens = [
        "ctx.a",
        "ctx.é",
        "payload.a",
        " ",
        "!",
        "(",
        ")",
        "&&",
        "||",
        "==",
        "<",
        "1",
        "-",
        ".",
        "\"",
        "\"€\"",
        "\\",
        "null",
        "\u{a0}",
    ];
    let mut rng = Rng::new(1);
    let mut accepted = 0;
    let input = json!({"a": 1});
    for _ in 0..30_000 {
        let text: String = (0..rng.below(8)).map(|_| rng.pick(&tokens)).collect();
        let Ok(guard) = Guard::parse(&text) else {
            continue;
        };
        accepted += 1;
        assert_ne!(
            guard.holds(&input, &input),
            Guard::parse(&format!("!({text})"))
                .unwrap()
                .holds(&input, &input),
            "{text}"
        );
        assert!(Guard::parse(&format!("{text} x")).is_err(), "{text}");
    }
    assert!(accepted > 500);
}

#[test]
fn problems_have_positions() {
    assert_eq!(
        problems(&format!("\u{feff}{}", EXAMPLE.replace('\n', "\r\n"))),
        ""
    );
    assert_eq!(
        problems("states: [on, off]\ninitial: on\ntransitions: [{from: on, event: no, to: off}]"),
        ""
    );
    for (old, new, expected) in [
        (
            "to: shipped",
            "to: sent",
            "9:35 Error transitions[3].to: state 'sent' is not listed",
        ),
        (
            "[created, review, paid]",
            "[created, x]",
            "11:22 Error transitions[5].from[1]",
        ),
        (
            "states: [",
            "states: [lost, ",
            "1:10 Warning states[0]: state 'lost' is unreachable",
        ),
        (
            "final: [delivered, ",
            "final: [",
            "'delivered' has no transitions but is not final",
        ),
        ("final: [", "final: [paid, ", "final state 'paid'"),
        (
            "paid, guard",
            "paid, gaurd",
            "7:50 Error transitions[1].gaurd: unknown field",
        ),
        ("to: shipped", "to: shipped, guard: !ctx.held ", "tag"),
        (
            "to: shipped",
            "to: shipped, guard: ! ctx.held",
            "9:51 Error '!' starts a YAML tag",
        ),
        ("event: SHIP", "event: CANCEL", "never taken"),
        ("15m, event: CANCEL", "15m, event: PAY", "without a guard"),
        ("15m", "soon", "13:"),
        ("30d", "0", "4:12 Error retention"),
        (
            "initial: created",
            "initial: created\ninitial: paid",
            "3:1 Error",
        ),
    ] {
        let found = problems(&EXAMPLE.replace(old, new));
        assert!(found.contains(expected), "{new}: {found}");
    }
    assert!(
        problems("{\n\t\"states\": [\"a\"],\n\t\"initial\": \"b\",\"transitions\":[]}")
            .starts_with("3:13 Error initial")
    );
    assert!(problems("{\n\"states\": [,]}").starts_with("2:12 Error"));
}

#[test]
fn a_null_is_not_taken_for_an_absent_field() {
    let start = "states: [a]\ninitial: a\ntransitions:\n  - from: a\n    event: e\n    to: a\n";
    let json = r#"{"states":["a"],"initial":"a","transitions":[
        {"from":"a","event":"e","to":"a","guard":null}]}"#;
    for (text, line, path) in [
        (format!("{start}    guard:\n"), 7, "transitions[0].guard"),
        (
            format!("{start}    guard: # ctx.a\nmeta: 1\n"),
            7,
            "transitions[0].guard",
        ),
        (format!("{start}    guard: ~\n"), 7, "transitions[0].guard"),
        (format!("{start}retention:\n"), 7, "retention"),
        (json.to_owned(), 2, "transitions[0].guard"),
    ] {
        let found = problems(&text);
        assert!(found.starts_with(&format!("{line}:")), "{text}: {found}");
        assert!(
            found.contains(&format!("Error {path}: the value is empty")),
            "{found}"
        );
    }
    assert!(validate(json, Severity::Warning).definition.is_some());
}

#[test]
fn oversized_definitions_are_rejected() {
    let aliases: String = (1..12)
        .map(|n| format!("  - &a{n} [{}]\n", format!("*a{},", n - 1).repeat(9)))
        .collect();
    for meta in [
        "x".repeat(300_000),
        "[".repeat(5000),
        format!("\n  - &a0 x\n{aliases}"),
    ] {
        assert!(
            validate(&format!("{EXAMPLE}meta: {meta}"), Severity::Error)
                .definition
                .is_none()
        );
    }
}

#[test]
fn fuzzed_definitions_fail_cleanly_or_round_trip() {
    let json = validate(EXAMPLE, Severity::Error)
        .definition
        .unwrap()
        .canonical();
    let mut rng = Rng::new(2);
    for _ in 0..600 {
        let mut text = rng.pick(&[EXAMPLE, &json]).to_owned();
        let at = rng.below(text.len() - 3);
        text.replace_range(
            at..at + rng.below(3),
            rng.pick(&[
                "", " ", "\n", "é", "\"", "[", "}", ": ", "&a ", "*a", "!", "\0", "#", "9",
            ]),
        );
        let report = validate(&text, Severity::Error);
        let Some(definition) = report.definition else {
            assert_eq!(report.problems[0].severity, Severity::Error);
            continue;
        };
        assert_eq!(
            validate(&definition.canonical(), Severity::Error)
                .definition
                .unwrap()
                .dot(),
            definition.dot()
        );
    }
}

#[test]
fn graphs_escape_names() {
    let text = r#"{states: ['a"<b>'], initial: 'a"<b>', transitions: [{from: 'a"<b>', event: 'x;\', to: 'a"<b>'}]}"#;
    let definition = validate(&format!("---\n{text}"), Severity::Error)
        .definition
        .unwrap();
    assert_eq!(
        definition.mermaid(),
        "stateDiagram-v2\n    state \"a#34;#60;b#62;\" as s0\n    [*] --> s0\n    s0 --> s0: \
         x#59;#92;\n"
    );
    assert!(
        definition.dot().contains(r#"s0 [label="a\"<b>"]"#)
            && definition.dot().contains(r#"s0 -> s0 [label="x;\\"]"#)
    );
}
