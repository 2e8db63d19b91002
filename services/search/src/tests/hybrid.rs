//! `FT.HYBRID`, and the other commands and options that build on a text query.

use super::*;

fn hybrid(shop: &Fixture, request: &str) -> String {
    let vector = blob(&[1.0, 1.0]);
    let plan = Plan::parse_hybrid(
        shop.index.schema().clone(),
        None,
        &[words(request), words("PARAMS 2 v"), vec![&vector]].concat(),
    );
    match plan.and_then(|plan| shop.run(&Arc::new(plan), &[&[0], &[0, 1], &[1]])) {
        Ok(Output { total, hits }) => {
            let field = |(name, value): &(Vec<u8>, Option<Vec<u8>>)| {
                format!(
                    " {}={}",
                    name.escape_ascii(),
                    value.as_ref().unwrap().escape_ascii()
                )
            };
            hits.iter()
                .flat_map(|hit| &hit.fields)
                .map(field)
                .fold(total.to_string(), |all, field| all + &field)
        }
        Err(error) => error.to_string(),
    }
}

const REQUESTS: &[(&str, &str)] = &[
    (
        "SEARCH pie VSIM @v $v COMBINE RRF 2 CONSTANT 0",
        "2 __key=a __score=1.5 __key=b __score=1",
    ),
    (
        "SEARCH mail VSIM @v $v KNN 2 K 1",
        "2 __key=b __score=0.016393442623 __key=c __score=0.016393442623",
    ),
    (
        "SEARCH apple VSIM @v $v COMBINE RRF 4 WINDOW 1 CONSTANT 1 YIELD_SCORE_AS s",
        "1 __key=b s=1",
    ),
    (
        "SEARCH mail SCORER DISMAX YIELD_SCORE_AS t VSIM @v $v RANGE 2 RADIUS 2 YIELD_SCORE_AS d \
         COMBINE LINEAR 4 ALPHA 2 BETA 3",
        "2 t=1 __key=c __score=2 d=0.5 __key=b __score=1.5",
    ),
    (
        "SEARCH none VSIM @v $v FILTER @tag:{red} LOAD 1 @weight",
        "1 weight=10",
    ),
    (
        "SEARCH * VSIM @v $v FILTER 3 pie POLICY ADHOC LOAD 1 @weight FILTER @weight<10 SORTBY 2 \
         @weight ASC LIMIT 0 1",
        "2 weight=0",
    ),
    (
        "SEARCH * VSIM @v $v GROUPBY 1 @tag REDUCE COUNT 0 AS n SORTBY 2 @n DESC LIMIT 0 1",
        "3 tag=green n=2",
    ),
    (
        "SEARCH a VSIM v $v",
        "ERR Missing @ prefix for vector field name",
    ),
    (
        "SEARCH a VSIM @v $v KNN 2 EF_RUNTIME 5",
        "ERR Missing required argument K",
    ),
    (
        "SEARCH a VSIM @v $v COMBINE LINEAR 2 ALPHA 1",
        "ERR Missing value for BETA",
    ),
    (
        "SEARCH a YIELD_SCORE_AS s VSIM @v $v YIELD_SCORE_AS s",
        "ERR Property `s` specified more than once",
    ),
    (
        "SEARCH a VSIM @v $v WITHCURSOR",
        "ERR option 'WITHCURSOR' is not supported",
    ),
];

#[test]
fn results_are_fused() {
    let shop = Fixture::shop();
    let mut rng = Rng(13);
    for (request, expected) in REQUESTS {
        assert_eq!(hybrid(&shop, request), *expected, "{request}");
    }
    let mut mutated = || {
        let [a, b] = [(); 2].map(|()| words(REQUESTS[rng.below(REQUESTS.len())].0));
        hybrid(
            &shop,
            &String::from_utf8_lossy(&splice(&mut rng, &a, &b).join(&b' ')),
        )
    };
    assert!((0..3000).filter(|_| !mutated().starts_with("ERR")).count() > 500);
}

#[test]
fn documents_have_conditions_scores_and_payloads() {
    let definition =
        words("i FILTER @n>1&&@__key!='z' SCORE 0.5 SCORE_FIELD s PAYLOAD_FIELD p SCHEMA t TEXT");
    let mut fixture = Fixture::of(Schema::parse(&definition).unwrap());
    for (key, n, score, payload) in [
        ("a", "2", "none", "ab"),
        ("b", "3", "0.9", "ac"),
        ("c", "1", "1", ""),
        ("z", "5", "1", ""),
    ] {
        fixture.put(
            key,
            &[
                ("t", b"x"),
                ("n", n.as_bytes()),
                ("s", score.as_bytes()),
                ("p", payload.as_bytes()),
            ],
        );
    }
    assert_eq!(
        fixture.show(Verb::Search, "x", ""),
        "2 b n=3 s=0.9 t=x a n=2 s=none t=x"
    );
    assert_eq!(
        fixture.show(Verb::Aggregate, "*", "ADDSCORES"),
        "2 __score=0.5 __score=0.9"
    );
    assert_eq!(
        fixture.show(Verb::Aggregate, "*", "ADDSCORES SCORER HAMMING PAYLOAD ab"),
        "2 __score=1 __score=0.5"
    );
    let plan = fixture
        .plan(
            Verb::Search,
            "*",
            "WITHPAYLOADS WITHSORTKEYS SORTBY t LIMIT 0 1",
            &[],
        )
        .unwrap();
    let page = fixture
        .merge(&plan, &[&[0, 1]])
        .unwrap()
        .into_page(&plan)
        .unwrap();
    assert_eq!(
        page.records[0].extras,
        [("payload", "ab".into()), ("sortkey", "$x".into())]
    );
    fixture.put("b", &[("t", b"x"), ("n", b"0")]);
    assert_eq!(fixture.show(Verb::Search, "x", "NOCONTENT"), "1 a");
}

#[test]
fn phonetic_fields_match_by_sound() {
    let mut people = Fixture::new("name TEXT PHONETIC dm:en note TEXT");
    people.put("a", &[("name", b"John")]);
    people.put("b", &[("name", b"Jon")]);
    people.put("c", &[("note", b"John")]);
    for (query, expected) in [
        ("jon", "2 a b"),
        ("jon=>{$phonetic: false}", "1 b"),
        ("\"jon\"", "1 b"),
        ("@note:jon", "0"),
    ] {
        assert_eq!(
            people.show(Verb::Search, query, "NOCONTENT"),
            expected,
            "{query}"
        );
    }
    let tree = people
        .plan(Verb::Search, "jon -@note:j*", "", &[])
        .unwrap()
        .explain()
        .unwrap();
    assert_eq!(
        tree,
        "INTERSECT {\n  UNION {\n    jon\n    +jon(expanded)\n    <JN(expanded)\n  }\n  NOT {\n    \
         @note:PREFIX{j*}\n  }\n}\n"
    );
}

#[test]
fn a_lexicon_keeps_its_format() {
    let stored = b"\x01\0\0\0w\x02\0\0\0id";
    let mut lexicon = Lexicon::default();
    assert_eq!(
        [b"W", b"w"].map(|word| lexicon.insert_folded(b"id", word)),
        [Ok(true), Ok(false)]
    );
    assert_eq!(
        (lexicon.encode(), Lexicon::decode(stored)),
        (stored.to_vec(), Ok(lexicon))
    );
    assert!((1..stored.len()).all(|length| Lexicon::decode(&stored[..length]).is_err()));
}
