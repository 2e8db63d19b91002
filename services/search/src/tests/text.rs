//! Text matching, ranking and highlighting.

use super::*;

const FIELDS: &str = "title TEXT WEIGHT 5 body TEXT code TEXT NOSTEM INDEXEMPTY tag TAG INDEXEMPTY \
    hidden TEXT NOINDEX SORTABLE";

fn library(level: FeatureLevel) -> Fixture {
    let fields = if level == FeatureLevel::V3 {
        "title TEXT WEIGHT 5 body TEXT code TEXT tag TAG"
    } else {
        FIELDS
    };
    let mut library = Fixture::of(
        Schema::parse_with_rules(level, &words(&format!("i SCHEMA {fields}"))).unwrap(),
    );
    library.put(
        "a",
        &[
            ("title", b"Wool socks"),
            ("body", b"Warm socks that fit inside most shoes"),
            ("tag", b"Winter"),
            ("hidden", b"b"),
        ],
    );
    library.put(
        "b",
        &[
            ("title", b"Running shoes"),
            ("body", b"Light shoes for the road"),
            ("code", b"runs"),
            ("hidden", b"C"),
        ],
    );
    library.put(
        "c",
        &[
            ("title", b"A road map"),
            ("body", b"Run the light test, e-mail results"),
            ("code", b""),
            ("tag", b""),
        ],
    );
    library.put(
        "d",
        &[
            ("body", "東京タワー café".as_bytes()),
            ("tag", b"summer,late winter"),
            ("hidden", b"a"),
        ],
    );
    library
}

const QUERIES: &[(&str, &str, &str)] = &[
    ("shoe", "", "2 b a"),
    ("shoe", "VERBATIM", "0"),
    ("\"shoe\"", "", "0"),
    ("@title:'shoe run*'", "", "1 b"),
    ("'shoe'", "DIALECT 2", "0"),
    ("'test, e-mail'", "", "1 c"),
    ("runs", "", "2 b c"),
    ("running", "LANGUAGE german", "1 b"),
    ("@code:run", "", "0"),
    ("the running, shoes!", "", "1 b"),
    ("the running", "NOSTOPWORDS", "0"),
    ("the | -the", "", "0"),
    ("road @title:\"the\"", "", "0"),
    ("\"shoes for a road\"", "", "1 b"),
    ("\"shoes light\"", "", "0"),
    ("shoes", "INFIELDS 1 title", "1 b"),
    ("shoes", "INKEYS 2 a z", "1 a"),
    ("%wol%", "", "1 a"),
    ("%%Cafés%%", "", "1 d"),
    (
        "%cafés!%",
        "",
        "ERR Syntax error at offset 7 near '!%': expected '%'",
    ),
    ("*ocks", "", "1 a"),
    ("*nni*", "", "1 b"),
    ("*e-mai*", "", "1 c"),
    ("w'r?a*'", "", "2 c b"),
    ("w'caf?'", "", "1 d"),
    ("東京", "", "1 d"),
    ("京東", "", "0"),
    ("@tag:{*INTER}", "", "2 a d"),
    ("@tag:{*e w* | w'w?nter'}", "", "2 a d"),
    ("@tag:{\"\"} @code:\"\"", "", "1 c"),
    ("@hidden:b", "", "0"),
    ("*", "SORTBY hidden", "4 d a b c"),
    ("light ~test", "", "2 c b"),
    ("~wool", "", "4 a b c d"),
    ("wool | map=>{$weight: 3}", "", "2 c a"),
    ("wool=>{$weight: 3} | map", "", "2 a c"),
    ("light road", "SLOP 0", "0"),
    ("light road", "SLOP 1", "1 b"),
    ("road light", "SLOP 2 INORDER", "1 c"),
    ("@body:(road light)=>{$slop: 1}", "", "1 b"),
    ("@body:(road (light | dark))=>{$inorder: true}", "", "0"),
    ("socks socks", "SLOP 1", "1 a"),
    (
        "@body:(light road) @tag:{\"\"} | @body:(light road) @title:run*",
        "SLOP 0",
        "0",
    ),
    ("(road light) -@tag:{x}", "INORDER", "1 c"),
    ("map map", "SLOP 9", "0"),
    ("@title:road light", "", "1 c"),
    ("@title:road light", "DIALECT 1", "0"),
    ("-road map", "DIALECT 1", "3 a b d"),
    ("warm socks | \"running\" road", "DIALECT 1", "1 b"),
    ("warm socks | \"running\" road", "", "2 a b"),
];

const MARKUP: &[(&str, &str, &str)] = &[
    (
        "sock -x",
        "RETURN 2 title tag HIGHLIGHT",
        "1 a title=Wool <b>socks</b> tag=Winter",
    ),
    (
        "run @code:runs",
        "HIGHLIGHT FIELDS 1 title TAGS [ ]",
        "1 b body=Light shoes for the road code=runs hidden=C title=[Running] shoes",
    ),
    (
        "@body:(warm | sho*) wool",
        "RETURN 1 body SUMMARIZE LEN 2 HIGHLIGHT",
        "1 a body=<b>Warm</b> socks... most <b>shoes</b>... ",
    ),
    (
        "warm most shoes",
        "RETURN 2 title body SUMMARIZE FRAGS 1 LEN 3 SEPARATOR |",
        "1 a title=Wool socks| body=inside most shoes|",
    ),
];

#[test]
fn queries_match_and_rank() {
    let library = library(FeatureLevel::V4);
    for (query, options, expected) in QUERIES {
        assert_eq!(
            library.show(Verb::Search, query, &format!("NOCONTENT {options}")),
            *expected,
            "{query} {options}"
        );
    }
    for (query, options, expected) in MARKUP {
        assert_eq!(
            library.show(Verb::Search, query, options),
            *expected,
            "{query} {options}"
        );
    }
}

#[test]
fn a_stop_word_in_a_parameter_does_not_widen_the_query() {
    let library = library(FeatureLevel::V4);
    let plan = Plan::parse(
        library.index.schema().clone(),
        Verb::Search,
        &[b"shoes $word", b"PARAMS", b"2", b"word", b"the"],
    );
    assert_eq!(
        library
            .run(&Arc::new(plan.unwrap()), &[&[0, 1]])
            .unwrap()
            .total,
        0
    );
}

#[test]
fn level_3_indexes_keep_their_rules_and_order() {
    let library = library(FeatureLevel::V3);
    for (query, options, expected) in [
        ("shoe", "", "0"),
        ("shoes", "", "2 a b"),
        ("'shoes running'", "", "0"),
        ("shoes", "WITHSCORES", "2 b a"),
        ("the road", "", "2 b c"),
        ("the wool", "", "0"),
        ("wool &", "", "0"),
        ("\"shoes road\"", "", "0"),
        ("東京", "", "0"),
    ] {
        assert_eq!(
            library.show(Verb::Search, query, &format!("NOCONTENT {options}")),
            expected,
            "{query}"
        );
    }
}

fn scores(fixture: &Fixture, query: &str, options: &str, groups: &[&[u8]]) -> Vec<(Vec<u8>, f64)> {
    let plan = fixture
        .plan(
            Verb::Search,
            query,
            &format!("WITHSCORES LIMIT 0 1000 {options}"),
            &[],
        )
        .unwrap();
    let records = fixture
        .merge(&plan, groups)
        .unwrap()
        .into_page(&plan)
        .unwrap()
        .records;
    records
        .into_iter()
        .map(|record| (record.key, record.score.unwrap()))
        .collect()
}

#[test]
fn scores_follow_their_formulas() {
    let mut fixture =
        Fixture::of(Schema::parse(&words("i SCORE 0.5 SCHEMA t TEXT WEIGHT 3 u TEXT")).unwrap());
    fixture.put("a", &[("t", b"cat"), ("u", b"cats cats cats dog")]);
    fixture.put("b", &[("u", b"the dog")]);
    fixture.put("c", &[("u", b"bird dog bee")]);
    let bm25 = (1.0_f64 + 2.5 / 1.5).ln() * 6.0 * 2.2 / (6.0 + 1.2 * (0.25 + 0.75 * 5.0 / 3.0));
    let tf_idf = 6.0 * 4_f64.log2();
    for (scorer, expected) in [
        ("BM25STD", bm25 / 2.0),
        ("BM25STD.TANH", (bm25 / 8.0).tanh()),
        ("TFIDF", tf_idf / 3.0 / 2.0),
        ("TFIDF.DOCNORM", tf_idf / 5.0 / 2.0),
        ("DOCSCORE", 0.5),
    ] {
        let score = scores(
            &fixture,
            "cat -bird",
            &format!("SCORER {scorer}"),
            &[&[0], &[1]],
        )[0]
        .1;
        assert!(
            (score - expected).abs() < 1e-12,
            "{scorer}: {score} instead of {expected}"
        );
    }
}

#[test]
fn scores_depend_on_neither_shards_nor_unreadable_documents() {
    const WORDS: [&str; 8] = [
        "run", "runs", "running", "red", "reed", "green", "the", "blue",
    ];
    let mut all = Fixture::new(FIELDS);
    let mut readable = Fixture::new(FIELDS);
    let mut rng = Rng(8);
    let empty_bytes = all.index.bytes();
    for key in (0..400).map(|number| (number % 300).to_string()) {
        let [title, body] = [3, 12].map(|most| {
            Vec::from_iter((0..rng.below(most)).map(|_| WORDS[rng.below(WORDS.len())])).join(" ")
        });
        let fields = [("title", title.as_bytes()), ("body", body.as_bytes())];
        all.put(&key, &fields);
        readable.put(&key, &fields[..if key.starts_with('1') { 2 } else { 0 }]);
    }
    for query in ["run", "@title:red | (gre* ~blue)", "%red% | \"green blue\""] {
        all.readable = None;
        assert_eq!(
            scores(&all, query, "", &[&[0, 1]]),
            scores(&all, query, "", &[&[1], &[0]]),
            "{query}"
        );
        all.readable = Some(Arc::new(|key| key.starts_with(b"1")));
        let expected = scores(&readable, query, "", &[&[0, 1]]);
        assert!(
            expected.len() > 5 && expected.is_sorted_by(|a, b| a.1 >= b.1),
            "{query}"
        );
        assert_eq!(scores(&all, query, "", &[&[0, 1]]), expected, "{query}");
    }
    (0..300).for_each(|key| all.put(&key.to_string(), &[]));
    assert_eq!(
        (all.index.bytes(), all.index.documents.total_length()),
        (empty_bytes, 0)
    );
}

#[test]
fn mutated_text_queries_never_panic() {
    let library = library(FeatureLevel::V4);
    let mut rng = Rng(9);
    let mut answered = 0;
    let requests = [QUERIES, MARKUP].concat();
    for _ in 0..5000 {
        let [a, b, c, d] = [(); 4].map(|()| requests[rng.below(requests.len())]);
        let query = splice(&mut rng, a.0.as_bytes(), b.0.as_bytes());
        let options = splice(&mut rng, &words(c.1), &words(d.1)).join(&b' ');
        let reply = library.show(
            Verb::Search,
            &String::from_utf8_lossy(&query),
            &String::from_utf8_lossy(&options),
        );
        answered += usize::from(!reply.starts_with("ERR"));
    }
    assert!(answered > 1000, "{answered}");
}

#[test]
fn unordered_proximity_agrees_with_brute_force() {
    fn fits(window: &[&str], used: u32, positions: &[[&str; 2]]) -> bool {
        let [first, rest @ ..] = positions else {
            return true;
        };
        (0..window.len()).any(|at| {
            used >> at & 1 == 0 && first.contains(&window[at]) && fits(window, used | 1 << at, rest)
        })
    }
    let mut fixture = Fixture::new("t TEXT");
    let mut rng = Rng(14);
    for _ in 0..1500 {
        let mut word = || ["w", "x", "y", "z"][rng.below(4)];
        let text = [(); 7].map(|()| word());
        let positions = [(); 4].map(|()| [word(), word()]);
        let slop = rng.below(2);
        let query = positions.map(|[a, b]| format!("({a}|{b})")).join(" ");
        fixture.put("a", &[("t", text.join(" ").as_bytes())]);
        let expected = usize::from(
            text.windows(4 + slop)
                .any(|window| fits(window, 0, &positions)),
        );
        assert_eq!(
            fixture.show(Verb::Search, &query, &format!("LIMIT 0 0 SLOP {slop}")),
            expected.to_string(),
            "{text:?} {query} {slop}"
        );
    }
}

#[test]
fn long_text_follows_changes_and_limits_patterns() {
    let mut fixture = Fixture::new("t TEXT n NUMERIC");
    let long = "some words ".repeat(20_000);
    for (last, n) in [("red", "1"), ("red", "2"), ("tan", "2")] {
        fixture.put(
            "a",
            &[
                ("t", format!("{long}{last}").as_bytes()),
                ("n", n.as_bytes()),
            ],
        );
        assert_eq!(
            fixture.show(
                Verb::Search,
                &format!("\"words {last}\" @n=={n}"),
                "NOCONTENT"
            ),
            "1 a"
        );
        assert_eq!(fixture.index.documents.total_length(), 40_001);
    }
    assert_eq!(fixture.show(Verb::Search, "red", "NOCONTENT"), "0");
    let fuzzy = vec![format!("%{}%", "x".repeat(100)); 32].join("|");
    assert!(
        fixture
            .show(Verb::Search, &format!("tan ~({fuzzy})"), "")
            .starts_with("TOOLARGE")
    );
}

#[test]
fn a_long_text_is_indexed_in_slices() {
    let text = |words: std::ops::Range<usize>| {
        let words = words.map(|number| format!("w{number} common "));
        words.collect::<String>().into_bytes()
    };
    let mut library = Fixture::new("body TEXT");
    let count = |library: &Fixture, word: &str| library.keys(word, &[]).len();
    library.settle();

    library.begin_put("a", &[("body", &text(0..300))]);
    assert!(library.index.terms(0).get(b"w299").is_none());
    assert!(
        !library
            .index
            .catch_up(&library.hashes, &mut library.running)
    );
    // Each of these finds an unfinished change, of its own document or of another.
    library.begin_put("b", &[("body", b"w0 w299")]);
    library.begin_put("a", &[("body", &text(200..500))]);
    library.begin_put("c", &[("body", &text(400..700))]);
    library.begin_put("c", &[("body", b"w699")]);
    library.begin_put("d", &[("body", &text(1000..1300))]);
    library.settle();
    let words = [
        "w0", "w199", "w200", "w299", "w499", "w698", "w699", "w1299", "common",
    ];
    assert_eq!(
        words.map(|word| count(&library, word)),
        [1, 0, 1, 2, 1, 0, 1, 1, 2]
    );

    // Analyzing this one takes both slices of its iteration.
    library.begin_put("e", &[("body", &text(2000..12_000))]);
    library
        .index
        .catch_up(&library.hashes, &mut library.running);
    assert!(library.index.terms(0).get(b"w2000").is_none());

    for key in ["a", "b", "c", "d", "e"] {
        library.begin_put(key, &[]);
    }
    library.settle();
    assert_eq!(library.index.terms(0).with_prefix(b"", b"").count(), 0);
}

#[test]
fn only_level_6_indexes_get_the_rules_of_redis() {
    let definition =
        words("i FILTER @state!='draft' SCHEMA t TEXT kind TAG SORTABLE n AS m NUMERIC");
    let results = [FeatureLevel::V4, FeatureLevel::V6].map(|level| {
        let created = Schema::parse_with_rules(level, &definition).unwrap();
        let mut jobs = Fixture::of(Schema::decode(created.encoded()).unwrap());
        jobs.put("a", &[("state", b"open"), ("t", br"c\#"), ("kind", b"IT")]);
        jobs.put("b", &[("state", b"open"), ("t", b"c"), ("kind", b"it")]);
        jobs.put("c", &[("n", b"1")]);
        jobs.put("d", &[("state", b"open"), ("n", b"2")]);
        [
            jobs.show(Verb::Search, r"c\#", "NOCONTENT"),
            jobs.show(Verb::Search, "@m:[1 2]", "SORTBY m"),
            jobs.show(Verb::Aggregate, "@kind:{it}", "GROUPBY 1 @kind"),
        ]
    });
    let released = ["2 a b", "2 c n=1 d n=2 state=open", "2 kind=IT kind=it"];
    assert_eq!(
        results,
        [released, ["1 a", "1 d m=2 n=2 state=open", "1 kind=it"]]
    );
}
