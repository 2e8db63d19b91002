//! Expressions, reducers and tag values.

use super::*;

/// Evaluated for the first product of the shop.
const EXPRESSIONS: &[(&str, &str)] = &[
    ("1 + 2 * 3 - 8 / 4 % 3", "5"),
    ("-2^2 + 2^-1 + 2^3^2 + 1e-1", "508.6"),
    ("623 * 1.1", "685.3"),
    ("637387878524969984 * $ten", "6373878785249699840"),
    ("@weight / 0", "inf"),
    ("@name * 2", "nil"),
    ("sqrt(-1)", "nil"),
    ("@weight == '10' && 'a' < \"b\" && !@weight > 10", "1"),
    ("0 || @note == NULL && @note != 0", "1"),
    (
        "case(exists(@note), @note, 'it\\'s missing')",
        "it's missing",
    ),
    (
        "floor(2.5) + ceil(2.5) + abs(-1) + log2(8) + log(exp(1))",
        "10",
    ),
    ("upper(substr(@name, -3, -1))", "PIE"),
    ("lower(substr(@name, 0, 99))", "red apple pie"),
    (
        "strlen(@name) + startswith(@name, 'Red') + contains(@name, 'p') + contains('ab', '')",
        "20",
    ),
    ("format('%s%% of %s', @weight, @note)", "10% of (null)"),
    ("split(@tag)", "Red,dark blue"),
    ("split('a; b:c', ';:', ' c')", "a,b"),
    ("timefmt(1700000000)", "2023-11-14T22:13:20Z"),
    ("parsetime('2023-11-14', '%Y-%m-%d') - day(1700000000)", "0"),
    (
        "format('%s %s %s', minute(3725), hour(3725), timefmt(month(1700000000), '%F %T'))",
        "3720 3600 2023-11-01 00:00:00",
    ),
    (
        "format('%s %s %s %s %s', year(1e9), monthofyear(1e9), dayofmonth(1e9), dayofweek(1e9), \
         dayofyear(1e9))",
        "2001 8 9 0 251",
    ),
    ("year(1e99)", "nil"),
    ("geodistance('0,0', 0, 1)", "111226.3"),
    ("to_number(to_str(1.5)) * 2", "3"),
];

const PIPELINES: &[(&str, &str)] = &[
    ("FILTER @weight>5 LIMIT 0 0", "2"),
    (
        "APPLY @weight*2 AS w FILTER @w<20 SORTBY 2 @w DESC",
        "2 weight=9.5 w=19 weight=0 w=0",
    ),
    (
        "APPLY 0-@weight AS weight SORTBY 1 @weight MAX 1 APPLY @weight+1 AS next",
        "4 weight=-10 next=-9",
    ),
    (
        "GROUPBY 1 @tag REDUCE COUNT 0 AS n APPLY @n*10 AS m FILTER @m>10",
        "1 tag=green n=2 m=20",
    ),
    (
        "APPLY split(@tag) AS t GROUPBY 1 @t REDUCE COUNT 0 AS n",
        "4 t=Red n=1 t=a|b} n=1 t=dark blue n=1 t=green n=2",
    ),
    (
        "APPLY case(@weight>9,@weight,'x') AS k GROUPBY 1 @k",
        "3 k=9.5 k=10 k=x",
    ),
    (
        "GROUPBY 0 REDUCE COUNT_DISTINCT 1 @tag AS d REDUCE TOLIST 1 @weight AS l REDUCE SUM 1 \
         @weight AS s",
        "1 d=3 l=0,10,9.5 s=19.5",
    ),
    (
        "GROUPBY 0 REDUCE STDDEV 1 @weight AS s REDUCE QUANTILE 2 @weight 0.5",
        "1 s=5.63471383479 __generated_aliasquantileweight,0.5=9.5",
    ),
    (
        "FILTER exists(@weight) GROUPBY 1 @tag REDUCE FIRST_VALUE 4 @__key BY @weight DESC AS k",
        "2 tag=Red, dark blue k=a tag=green k=b",
    ),
    (
        "SORTBY 1 @weight GROUPBY 0 REDUCE FIRST_VALUE 1 @__key AS k",
        "1 k=c",
    ),
    (
        "FILTER @tag=='green' GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @tag 5 AS all REDUCE RANDOM_SAMPLE \
         2 @tag 1 AS one",
        "1 all=green,green one=green",
    ),
];

fn evaluate(shop: &Fixture, expression: &[u8]) -> Result<String> {
    let arguments = [
        &[&b"pie"[..]][..],
        &words("PARAMS 2 ten 10 LOAD 1 note APPLY"),
        &[expression],
        &words("AS result"),
    ]
    .concat();
    let plan = Arc::new(Plan::parse(
        shop.index.schema().clone(),
        Verb::Aggregate,
        &arguments,
    )?);
    let value = shop
        .run(&plan, &[&[0, 1]])?
        .hits
        .remove(0)
        .fields
        .pop()
        .unwrap()
        .1;
    Ok(String::from_utf8_lossy(&value.unwrap_or("nil".into())).into())
}

#[test]
fn expressions_and_reducers() {
    let shop = Fixture::shop();
    for (expression, expected) in EXPRESSIONS {
        assert_eq!(
            evaluate(&shop, expression.as_bytes()).as_deref(),
            Ok(*expected),
            "{expression}"
        );
    }
    for (options, expected) in PIPELINES {
        assert_eq!(
            shop.show(Verb::Aggregate, "*", options),
            *expected,
            "{options}"
        );
    }
}

#[test]
fn a_hybrid_query_has_scores_and_distances() {
    let steps = "ADDSCORES APPLY (@__score>0)*10-@d AS rank SORTBY 2 @rank DESC GROUPBY 0 REDUCE \
        TOLIST 1 @rank AS ranks";
    assert_eq!(
        Fixture::shop().show(Verb::Aggregate, "(~pie)=>[KNN 5 @v $v AS d]", steps),
        "1 ranks=-1,1"
    );
}

#[test]
fn invalid_and_excessive_steps_are_refused() {
    let shop = Fixture::shop();
    for (expression, expected) in [
        ("1 +", "expected an operand"),
        ("1 1", "expected an operator"),
        ("weight", "write a field as @name"),
        ("@size", "not loaded nor in schema"),
        ("matched_terms()", "Unknown function name 'matched_terms'"),
        ("abs(1, 2)", "takes 1 arguments, not 2"),
        (&"(".repeat(100_000), "nesting"),
        (&"-".repeat(100_000), "nesting"),
        (&"1+".repeat(5000), "4096 operands"),
    ] {
        let error = evaluate(&shop, expression.as_bytes()).unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
    let doubling = "APPLY format('%s%s',@name,@name) AS name ".repeat(40);
    assert!(
        shop.show(Verb::Aggregate, "*", &doubling)
            .contains("bytes in the arguments of a function")
    );
    let product = format!(
        "APPLY split('1,1,1,1,1,1,1,1,1') AS l GROUPBY 100 {}",
        "@l ".repeat(100)
    );
    assert!(
        shop.show(Verb::Aggregate, "pie", &product)
            .contains("operations in the steps")
    );
}

#[test]
fn tag_values_cover_only_readable_keys() {
    let mut shop = Fixture::shop();
    let plan = Arc::new(Plan::parse_tag_values(shop.index.schema().clone(), &[b"tag"]).unwrap());
    shop.readable = Some(Arc::new(|key| key != b"d"));
    let tags = shop
        .run(&plan, &[&[0], &[1]])
        .unwrap()
        .hits
        .into_iter()
        .filter_map(|mut hit| hit.fields.remove(0).1);
    assert_eq!(Vec::from_iter(tags), [&b"dark blue"[..], b"green", b"red"]);
}

#[test]
fn mutated_steps_never_panic() {
    let shop = Fixture::shop();
    let mut rng = Rng(10);
    let mut answered = 0;
    for _ in 0..4000 {
        let [a, b] = [(); 2].map(|()| EXPRESSIONS[rng.below(EXPRESSIONS.len())].0.as_bytes());
        answered += usize::from(evaluate(&shop, &splice(&mut rng, a, b)).is_ok());
        let [c, d] = [(); 2].map(|()| words(PIPELINES[rng.below(PIPELINES.len())].0));
        let steps = splice(&mut rng, &c, &d).join(&b' ');
        answered += usize::from(
            !shop
                .show(Verb::Aggregate, "*", &String::from_utf8_lossy(&steps))
                .starts_with("ERR"),
        );
    }
    assert!(answered > 3000, "{answered}");
}
