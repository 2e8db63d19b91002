//! Tests over an in-memory source. Slices are tiny in test builds, so every query is interrupted
//! often.

mod graphs;
mod hybrid;
mod pipelines;
mod text;
mod windows;

use crate::vector::Metric;
use crate::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::FeatureLevel;

type Fields = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Default)]
struct Hashes(BTreeMap<(u8, Vec<u8>), Fields>);

fn partition(key: &[u8]) -> u8 {
    key.last().map_or(0, |byte| byte % 2)
}

impl Source for Hashes {
    fn now(&self) -> u64 {
        0
    }

    fn hash(&self, key: &[u8]) -> Option<impl Hash> {
        self.0
            .get(&(partition(key), key.to_vec()))
            .map(|fields| (partition(key), fields))
    }

    fn scan(&self, partition: u8, _: u32, visit: &mut dyn FnMut(&[u8])) -> Option<u32> {
        self.0
            .keys()
            .filter(|key| key.0 == partition)
            .for_each(|key| visit(&key.1));
        None
    }
}

impl Hash for (u8, &Fields) {
    fn partition(&self) -> u8 {
        self.0
    }

    fn expires_at(&self) -> Option<u64> {
        None
    }

    fn field(&self, name: &[u8]) -> Option<(&[u8], Option<u64>)> {
        self.1.get(name).map(|value| (&**value, None))
    }

    fn each(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        self.1.iter().all(|(name, value)| visit(name, value));
    }
}

pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }

    /// A point near one of 20 centers.
    fn vector(&mut self) -> Vec<f32> {
        let mut center = Rng(self.below(20) as u64 * 7919);
        (0..12)
            .map(|_| (center.below(2000) + self.below(600)) as f32 / 1000.0 - 1.3)
            .collect()
    }
}

fn blob(vector: &[f32]) -> Vec<u8> {
    vector
        .iter()
        .flat_map(|component| component.to_le_bytes())
        .collect()
}

fn words(text: &str) -> Vec<&[u8]> {
    text.split_whitespace().map(str::as_bytes).collect()
}

struct Fixture {
    hashes: Hashes,
    index: Index,
    running: Vec<Execution<()>>,
    readable: Option<KeyFilter>,
}

impl Fixture {
    fn new(fields: &str) -> Fixture {
        Fixture::of(Schema::parse(&words(&format!("index SCHEMA {fields}"))).unwrap())
    }

    fn of(schema: Schema) -> Fixture {
        let mut fixture = Fixture {
            hashes: Hashes::default(),
            index: Index::new(Arc::new(schema), 1),
            running: Vec::new(),
            readable: None,
        };
        fixture.settle();
        fixture
    }

    fn shop() -> Fixture {
        let mut shop = Fixture::new(
            "name TEXT weight NUMERIC color AS tag TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 \
             DISTANCE_METRIC L2",
        );
        shop.put(
            "a",
            &[
                ("name", b"Red apple pie"),
                ("weight", b"10"),
                ("color", b"Red, dark blue"),
                ("v", &blob(&[0.0, 3.0])),
            ],
        );
        shop.put(
            "b",
            &[
                ("name", b"apple, red"),
                ("weight", b"9.50"),
                ("color", b"green"),
                ("v", &blob(&[1.0, 0.0])),
            ],
        );
        shop.put(
            "c",
            &[
                ("name", "ÄPFEL e-mail".as_bytes()),
                ("weight", b"-0"),
                ("color", b"green"),
                ("note", b"7"),
            ],
        );
        shop.put("d", &[("color", b"a|b}")]);
        shop.put("invalid", &[("weight", b"heavy")]);
        shop
    }

    /// Replaces a hash, or deletes it if there are no fields.
    fn put(&mut self, key: &str, fields: &[(&str, &[u8])]) {
        self.store(key, fields);
        self.index
            .refresh(&self.hashes, key.as_bytes(), &mut self.running);
    }

    /// Like [`Fixture::put`], but the index may still have to catch up.
    fn begin_put(&mut self, key: &str, fields: &[(&str, &[u8])]) {
        self.store(key, fields);
        self.index
            .begin_refresh(&self.hashes, key.as_bytes(), &mut self.running);
    }

    fn store(&mut self, key: &str, fields: &[(&str, &[u8])]) {
        let entry = (partition(key.as_bytes()), key.into());
        match fields {
            [] => self.hashes.0.remove(&entry),
            _ => self.hashes.0.insert(
                entry,
                fields
                    .iter()
                    .map(|&(name, value)| (name.into(), value.into()))
                    .collect(),
            ),
        };
    }

    fn settle(&mut self) {
        while self.index.has_work() {
            self.index.catch_up(&self.hashes, &mut self.running);
            self.index.link_vectors();
        }
    }

    fn plan(&self, verb: Verb, query: &str, options: &str, vector: &[f32]) -> Result<Arc<Plan>> {
        let vector = blob(vector);
        let args = [
            vec![query.as_bytes()],
            words(options),
            words("PARAMS 6 odd a|b} ten 10 v"),
            vec![&vector],
        ]
        .concat();
        Plan::parse(self.index.schema().clone(), verb, &args).map(Arc::new)
    }

    /// Runs each set of partitions as if it were another group.
    fn run(&self, plan: &Arc<Plan>, groups: &[&[u8]]) -> Result<Output> {
        self.merge(plan, groups)?.finish(plan)
    }

    fn merge(&self, plan: &Arc<Plan>, groups: &[&[u8]]) -> Result<Partial> {
        let plan = &match plan.corpus_plan() {
            Some(first) => Arc::new(plan.with_corpus(&self.merge(&Arc::new(first), groups)?)),
            None => plan.clone(),
        };
        let mut merged = Partial::default();
        for partitions in groups {
            let mut execution = Execution::new(
                plan.clone(),
                partitions.iter().copied().collect(),
                self.readable.clone(),
                (),
            );
            while !execution.step(&self.index, &self.hashes)? {}
            merged.merge(
                plan,
                Partial::decode(plan, &execution.take_result().encode())?,
            )?;
        }
        Ok(merged)
    }

    /// The overlapping group must be ignored.
    fn show(&self, verb: Verb, query: &str, options: &str) -> String {
        let plan = self.plan(verb, query, options, &[0.0, 0.0]);
        let output = match plan.and_then(|plan| self.run(&plan, &[&[0], &[0, 1], &[1]])) {
            Ok(output) => output,
            Err(error) => return error.to_string(),
        };
        let mut parts = vec![output.total.to_string()];
        for Hit { key, fields } in output.hits {
            parts.extend((verb == Verb::Search).then(|| key.escape_ascii().to_string()));
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            parts.extend(fields.iter().map(|(name, value)| {
                format!(
                    "{}={}",
                    text(name),
                    text(value.as_deref().unwrap_or(b"nil"))
                )
            }));
        }
        parts.join(" ")
    }

    fn keys(&self, query: &str, vector: &[f32]) -> BTreeSet<Vec<u8>> {
        let plan = self
            .plan(Verb::Search, query, "NOCONTENT LIMIT 0 10000", vector)
            .unwrap();
        self.run(&plan, &[&[0, 1]])
            .unwrap()
            .hits
            .into_iter()
            .map(|hit| hit.key)
            .collect()
    }

    /// The share of exact results that the graph finds. `query` has `OPTIONS` where vector options
    /// go.
    fn recall(&self, query: &str, rng: &mut Rng) -> f64 {
        let mut found = 0;
        let mut expected = 0;
        for vector in (0..20).map(|_| rng.vector()) {
            let exact = self.keys(&query.replace("OPTIONS", "HYBRID_POLICY ADHOC_BF"), &vector);
            found += self
                .keys(&query.replace("OPTIONS", "EF_RUNTIME 12"), &vector)
                .intersection(&exact)
                .count();
            expected += exact.len();
        }
        found as f64 / expected as f64
    }
}

const FILTERS: &[(&str, &str)] = &[
    ("*", "4 a b c d"),
    ("@tag:{RED}", "1 a"),
    ("@tag:{ dark blue | gr* }", "3 a b c"),
    (r#"@tag:{$odd} @tag:{a\|b\}} @tag:{"a|b}"}"#, "1 d"),
    ("@weight:[0 ($ten]", "2 b c"),
    ("@weight:[(0 +inf]", "2 a b"),
    ("@weight:[9.5] | @weight<=0", "2 b c"),
    ("@weight:[(5 (5] | @weight:[9 1]", "0"),
    ("@weight!=10", "3 b c d"),
    ("ismissing(@weight)", "1 d"),
    ("apple RED", "2 b a"),
    ("\"red apple\"", "1 a"),
    ("äpf* e-mail", "1 c"),
    ("@name:(pie | mail) -@tag:{red}", "1 c"),
    ("apple pie | mail", "2 a c"),
    ("-(apple | mail)", "1 d"),
    ("*=>[KNN $ten @v $v]", "2 b a"),
    ("(@tag:{red})=>[KNN 1 @v $v]", "1 a"),
    (
        "@v:[VECTOR_RANGE 1 $v]=>{$YIELD_DISTANCE_AS: d; $EPSILON: 0.5} | mail",
        "2 c b",
    ),
];

const PIPELINES: &[(Verb, &str, &str, &str)] = &[
    (
        Verb::Search,
        "*",
        "LIMIT 1 3 RETURN 1 weight SORTBY weight DESC",
        "4 b weight=9.50 c weight=-0 d",
    ),
    (
        Verb::Search,
        "*",
        "SORTBY tag DESC RETURN 3 note AS n",
        "4 b c n=7 d a",
    ),
    (Verb::Search, "*", "FILTER weight (0 inf LIMIT 0 0", "2"),
    (Verb::Search, "@tag:{a*}", "DIALECT 2", "1 d color=a|b}"),
    (
        Verb::Search,
        "*=>[KNN 2 @v $v AS d]",
        "SORTBY weight DESC RETURN 1 d",
        "2 a d=9 b d=1",
    ),
    (
        Verb::Aggregate,
        "*",
        "GROUPBY 0 REDUCE COUNT 0 REDUCE AVG 1 @weight AS avg",
        "1 __generated_aliascount=4 avg=6.5",
    ),
    (
        Verb::Aggregate,
        "-pie",
        "GROUPBY 1 @tag REDUCE MIN 1 weight AS lo REDUCE MAX 1 weight AS hi",
        "2 tag=a|b} lo=nil hi=nil tag=green lo=0 hi=9.5",
    ),
    (
        Verb::Aggregate,
        "*",
        "LOAD 1 note GROUPBY 1 @tag REDUCE SUM 1 @note AS s SORTBY 2 @s DESC MAX 1",
        "3 tag=green s=7",
    ),
    (
        Verb::Aggregate,
        "*",
        "GROUPBY 1 @tag REDUCE COUNT 0 AS n GROUPBY 1 @n REDUCE COUNT 0 AS m",
        "2 n=1 m=2 n=2 m=1",
    ),
    (
        Verb::Aggregate,
        "*",
        "LOAD 1 @__key SORTBY 1 @weight LIMIT 1 1",
        "4 __key=b weight=9.5",
    ),
    (
        Verb::Aggregate,
        "*=>[KNN 1 @v $v AS d]",
        "GROUPBY 0 REDUCE SUM 1 @d AS s",
        "1 s=1",
    ),
];

#[test]
fn filters_and_pipelines() {
    let shop = Fixture::shop();
    for (query, expected) in FILTERS {
        assert_eq!(
            shop.show(Verb::Search, query, "NOCONTENT"),
            *expected,
            "{query}"
        );
    }
    for (verb, query, options, expected) in PIPELINES {
        assert_eq!(
            shop.show(*verb, query, options),
            *expected,
            "{query} {options}"
        );
    }
}

#[test]
fn errors_name_their_cause() {
    let shop = Fixture::shop();
    for (query, options, expected) in [
        ("@tag:{r*d}", "", "w'pattern'"),
        ("%%aple%", "", "expected '%%'"),
        (&format!("w'{}'", "?".repeat(128)), "", "127 bytes"),
        ("(apple)=>{$loud: true}", "", "Invalid attribute 'loud'"),
        ("apple", "ADDSCORES SCORER BEST", "No such scorer 'BEST'"),
        ("@size:[1 2]", "", "Unknown field at offset 0 near size"),
        ("@tag:red", "", "TAG field"),
        ("@weight:[nan 1]", "", "'nan' is not a number"),
        ("$nothing", "", "No such parameter `nothing`"),
        (
            "*=>[KNN 1 @v $ten]",
            "",
            "blob size (2) does not match index's expected size (8)",
        ),
        ("*=>[KNN 1 @tag $v]", "", "TAG, not VECTOR"),
        (&"(".repeat(100_000), "", "nesting"),
        (&"a ".repeat(5000), "", "4096 clauses"),
        ("*", "WITHSCHEMA", "'WITHSCHEMA' is not supported"),
        (
            "*",
            "GROUPBY 0 REDUCE COLLECT 1 @tag",
            "No such reducer: 'COLLECT'",
        ),
        (
            "*",
            "GROUPBY 0 SORTBY 1 @tag",
            "`tag` not loaded nor in pipeline",
        ),
    ] {
        let error = shop.show(Verb::Aggregate, query, options);
        assert!(error.contains(expected), "{error}");
    }
    for (definition, expected) in [
        (
            "i LANGUAGE klingon SCHEMA a TAG",
            "'klingon' is not supported",
        ),
        ("i SCHEMA a CIRCLE", "Invalid field type for field `a`"),
        (
            "i TEMPORARY 5 SCHEMA a TEXT",
            "'TEMPORARY' is not supported",
        ),
        ("i FILTER @a== SCHEMA a TEXT", "expected an operand"),
        ("i SCHEMA a TEXT PHONETIC dm:de", "Matcher Format"),
        ("i SCHEMA a TAG a TEXT", "Duplicate field"),
        (
            "i SCHEMA a VECTOR FLAT 2 TYPE INT4",
            "'INT4' is not supported",
        ),
        ("i SCHEMA a VECTOR HNSW 2 DIM 4", "without specifying TYPE"),
    ] {
        let error = Schema::parse(&words(definition)).unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}

#[test]
fn the_stored_definition_keeps_its_format() {
    let stored = b"\x01\0\0\0i\x06\0\0\0SCHEMA\x01\0\0\0a\x03\0\0\0TAG";
    for (level, stored) in [
        (FeatureLevel::V3, stored.to_vec()),
        (
            FeatureLevel::V4,
            [&b"\0\0\0\0\x01\0\0\x004"[..], stored].concat(),
        ),
    ] {
        assert_eq!(
            Schema::decode(&stored),
            Schema::parse_with_rules(level, &words("i SCHEMA a TAG"))
        );
        assert_eq!(Schema::decode(&stored).unwrap().encoded(), stored);
        assert!((0..stored.len()).all(|length| Schema::decode(&stored[..length]).is_err()));
    }
}

#[test]
fn altering_adds_fields_and_keeps_the_rules() {
    for level in [FeatureLevel::V3, FeatureLevel::V4] {
        let schema = Schema::parse_with_rules(level, &words("i SCHEMA a TEXT")).unwrap();
        let altered = schema.alter(&words("SCHEMA ADD b TAG c NUMERIC"));
        assert_eq!(
            altered,
            Schema::parse_with_rules(level, &words("i SCHEMA a TEXT b TAG c NUMERIC"))
        );
        for invalid in [
            "SCHEMA ADD a TAG",
            "SCHEMA ADD",
            "SCHEMA ADD SORTABLE TAG TAG TAG",
            "SKIPINITIALSCAN SCHEMA ADD b TAG",
            "SCHEMA",
        ] {
            assert!(schema.alter(&words(invalid)).is_err(), "{invalid}");
        }
    }
}

#[test]
fn circles_match_by_distance() {
    let mut cities = Fixture::new("at GEO");
    for (key, at) in [
        ("london", "-0.1276,51.5072"),
        ("paris", "2.3522, 48.8566"),
        ("fiji", "179.9 -17"),
        ("invalid", "181,0"),
    ] {
        cities.put(key, &[("at", at.as_bytes())]);
    }
    for (query, options, expected) in [
        ("@at:[2.35 48.85 $ten km]", "", "1 paris"),
        ("@at:[2.3522 48.8566 343 km]", "", "1 paris"),
        ("@at:[2.3522 48.8566 214 MI]", "", "2 london paris"),
        ("@at:[-179.9 -17 22000 m]", "", "1 fiji"),
        ("*", "GEOFILTER at 0 0 inf ft", "3 fiji london paris"),
        (
            "@at:[0 0 1 au]",
            "",
            "ERR Invalid GeoFilter unit: expected m, km, mi or ft",
        ),
    ] {
        assert_eq!(
            cities.show(Verb::Search, query, &format!("NOCONTENT {options}")),
            expected,
            "{query}"
        );
    }
}

#[test]
fn huge_components_are_indexed_from_level_4() {
    let definition = words("i SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2");
    for (level, expected) in [
        (FeatureLevel::V3, "1 small d=1"),
        (FeatureLevel::V4, "2 small d=1 huge d=inf"),
    ] {
        let mut fixture = Fixture::of(Schema::parse_with_rules(level, &definition).unwrap());
        fixture.put("small", &[("v", &blob(&[1.0, 0.0]))]);
        fixture.put("huge", &[("v", &blob(&[f32::MAX, f32::MIN]))]);
        fixture.settle();
        assert_eq!(
            fixture.show(Verb::Search, "*=>[KNN 2 @v $v AS d]", "RETURN 1 d"),
            expected
        );
    }
}

#[test]
fn every_component_type_decodes() {
    let float64 = [(-2_f64).to_le_bytes(), 3_f64.to_le_bytes()].concat();
    for (element, bytes, expected) in [
        ("FLOAT16", &[0, 0xc0, 0, 0x42][..], [-2.0, 3.0]),
        ("BFLOAT16", &[0, 0xc0, 0x40, 0x40], [-2.0, 3.0]),
        ("FLOAT64", &float64, [-2.0, 3.0]),
        ("INT8", &[0xfe, 3], [-2.0, 3.0]),
        ("UINT8", &[0xfe, 3], [254.0, 3.0]),
    ] {
        let definition = format!("FLAT 6 TYPE {element} DIM 2 DISTANCE_METRIC L2");
        let options =
            vector::VectorOptions::parse(&mut store::Args::new(&words(&definition))).unwrap();
        assert_eq!(*options.decode(bytes).unwrap().0, expected, "{element}");
        assert!(options.decode(&bytes[1..]).is_err());
        assert_eq!(
            options.decode(&vec![0xff; bytes.len()]).is_err(),
            element.contains("FLOAT"),
            "{element}"
        );
    }
}

/// `a`, or its start followed by the end of `b`.
fn splice<T: Copy>(rng: &mut Rng, a: &[T], b: &[T]) -> Vec<T> {
    if rng.below(2) == 0 {
        a.to_vec()
    } else {
        [&a[..rng.below(a.len() + 1)], &b[rng.below(b.len() + 1)..]].concat()
    }
}

#[test]
fn mutated_requests_never_panic() {
    let shop = Fixture::shop();
    let mut rng = Rng(1);
    let mut answered = 0;
    let definition = words(
        "i ON JSON FILTER @b>1 SCORE_FIELD s STOPWORDS 1 x LANGUAGE german PREFIX 1 p SCHEMA g GEO \
         NOINDEX a AS b TAG SEPARATOR ; t TEXT WEIGHT 2 v VECTOR HNSW 8 M 4 TYPE FLOAT32 DIM 2 \
         DISTANCE_METRIC IP",
    );
    for _ in 0..5000 {
        let [a, b] = [(); 2].map(|()| FILTERS[rng.below(FILTERS.len())].0.as_bytes());
        let [c, d] = [(); 2].map(|()| PIPELINES[rng.below(PIPELINES.len())]);
        let query = splice(&mut rng, a, b);
        let options = splice(&mut rng, &words(c.2), &words(d.2)).join(&b' ');
        answered += usize::from(
            !shop
                .show(
                    c.0,
                    &String::from_utf8_lossy(&query),
                    &String::from_utf8_lossy(&options),
                )
                .starts_with("ERR"),
        );
        if let Ok(schema) = Schema::parse(&splice(&mut rng, &definition, &definition)) {
            assert_eq!(Schema::decode(schema.encoded()), Ok(schema));
        }
    }
    assert!(answered > 1000, "{answered}");
}

#[test]
fn writes_between_slices_neither_hide_nor_repeat_a_document() {
    for query in ["@n:[0 499]", "@t:{low*}", "-@n>=500"] {
        let mut fixture = Fixture::new("n NUMERIC t TAG");
        let mut rng = Rng(2);
        let empty_bytes = fixture.index.bytes();
        // Even keys always match. Odd ones come, go and change sides.
        let mut write = |fixture: &mut Fixture, key: Option<usize>| {
            let key = key.unwrap_or_else(|| rng.below(1000));
            let n = rng.below(if key.is_multiple_of(2) { 500 } else { 1000 });
            let number = n.to_string();
            let tag = format!("{}{n}", if n < 500 { "low" } else { "high" });
            fixture.put(
                &key.to_string(),
                &[("n", number.as_bytes()), ("t", tag.as_bytes())][..if n < 750 { 2 } else { 0 }],
            );
        };
        (0..1000).for_each(|key| write(&mut fixture, Some(key)));
        let plan = fixture
            .plan(Verb::Search, query, "SORTBY n RETURN 1 n LIMIT 0 2000", &[])
            .unwrap();
        fixture
            .running
            .push(Execution::new(plan.clone(), Partitions::ALL, None, ()));
        while !fixture.running[0]
            .step(&fixture.index, &fixture.hashes)
            .unwrap()
        {
            (0..20).for_each(|_| write(&mut fixture, None));
        }
        let Output { total, hits } = fixture.running[0].take_result().finish(&plan).unwrap();
        let keys: BTreeSet<_> = hits.iter().map(|hit| &*hit.key).collect();
        assert_eq!(
            (keys.len(), total as usize),
            (hits.len(), hits.len()),
            "{query}"
        );
        assert!(
            (0..1000)
                .step_by(2)
                .all(|key| keys.contains(key.to_string().as_bytes())),
            "{query}"
        );
        assert!(
            hits.iter()
                .all(|hit| args::parse_number(hit.fields[0].1.as_ref().unwrap()).unwrap() < 500.0),
            "{query}"
        );
        (0..1000).for_each(|key| fixture.put(&key.to_string(), &[]));
        assert_eq!(fixture.index.bytes(), empty_bytes);
    }
}

#[test]
fn a_partition_move_does_not_visit_the_documents_of_other_partitions() {
    let mut fixture = Fixture::new("n NUMERIC");
    (0..2 * limits::SLICE_UNITS).for_each(|n| fixture.put(&n.to_string(), &[("n", b"1")]));
    fixture
        .index
        .replace_partition(u8::MAX, &mut fixture.running);
    assert!(
        fixture
            .index
            .catch_up(&fixture.hashes, &mut fixture.running)
    );
}

#[test]
fn a_selective_query_does_not_read_its_broad_clauses() {
    let mut fixture = Fixture::new("n NUMERIC t TAG");
    (0..5000).for_each(|n| {
        fixture.put(
            &n.to_string(),
            &[
                ("n", n.to_string().as_bytes()),
                ("t", format!("all,t{n}").as_bytes()),
            ],
        )
    });
    for query in ["@n:[0 inf] @t:{t*} @t:{t7}", "@t:{all} -@t:{t1} @n:[3 5]"] {
        let mut execution = Execution::new(
            fixture.plan(Verb::Search, query, "", &[]).unwrap(),
            Partitions::ALL,
            None,
            (),
        );
        assert_eq!(
            execution.step(&fixture.index, &fixture.hashes),
            Ok(true),
            "{query}"
        );
    }
}

#[test]
fn a_partition_leaves_and_returns() {
    let mut shop = Fixture::shop();
    shop.running.push(Execution::new(
        shop.plan(Verb::Search, "*", "", &[]).unwrap(),
        Partitions::ALL,
        None,
        (),
    ));
    let mut moved = shop.hashes.0.split_off(&(1, Vec::new()));
    for expected in ["2 b d", "4 a b c d"] {
        shop.index.replace_partition(1, &mut shop.running);
        shop.settle();
        assert_eq!(shop.show(Verb::Search, "*", "NOCONTENT"), expected);
        shop.hashes.0.append(&mut moved);
    }
    assert_eq!(
        !shop.running[0].take_result().partitions,
        [1].into_iter().collect()
    );
}

#[test]
fn distances_follow_the_metric() {
    for (metric, expected) in [
        (Metric::L2, 17.0),
        (Metric::InnerProduct, -5.0),
        (Metric::Cosine, 0.4),
    ] {
        let definition = format!(
            "FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC {}",
            metric.name()
        );
        let options =
            vector::VectorOptions::parse(&mut store::Args::new(&words(&definition))).unwrap();
        let bytes = &*blob(&[3.0, 4.0]);
        let (b, _) = options.decode(&blob(&[2.0, 0.0])).unwrap();
        let a = vector::Encoded {
            bytes,
            element: options.element,
            scale: options.decode(bytes).unwrap().1.unwrap(),
        };
        assert!(
            (a.distance(metric, &b) - expected).abs() < 1e-6,
            "{metric:?}"
        );
        assert!(options.decode(&blob(&[f32::NAN, 1.0])).is_err());
    }
}

#[test]
fn the_graph_keeps_its_recall_through_updates_and_deletions() {
    for (metric, radius) in [("L2", 0.5), ("COSINE", 0.06), ("IP", -3.5)] {
        let mut fixture = Fixture::new(&format!(
            "t TAG v VECTOR HNSW 8 EF_CONSTRUCTION 40 TYPE FLOAT32 DIM 12 DISTANCE_METRIC {metric}"
        ));
        let mut rng = Rng(3);
        let empty_bytes = fixture.index.bytes();
        let range = format!("@v:[VECTOR_RANGE {radius} $v OPTIONS]");
        for phase in ["insert", "update", "delete"] {
            for key in 0..1200 {
                if phase != "delete" {
                    fixture.put(
                        &key.to_string(),
                        &[
                            ("t", &[b'a' + rng.below(2) as u8]),
                            ("v", &blob(&rng.vector())),
                        ],
                    );
                    fixture.settle();
                } else if rng.below(4) != 0 {
                    fixture.put(&key.to_string(), &[]);
                }
            }
            for query in [
                "*=>[KNN 10 @v $v OPTIONS]",
                "@t:{a}=>[KNN 10 @v $v OPTIONS]",
                &range,
                "*=>[KNN 5 @v $v OPTIONS]",
            ] {
                let recall = fixture.recall(query, &mut rng);
                assert!(
                    recall >= 0.9,
                    "{metric} after {phase}: {query} has recall {recall}"
                );
                fixture.settle();
            }
        }
        (0..1200).for_each(|key| fixture.put(&key.to_string(), &[]));
        assert_eq!(fixture.index.bytes(), empty_bytes);
    }
}

#[test]
fn unlinked_and_identical_vectors_are_found() {
    let mut fixture =
        Fixture::new("v VECTOR HNSW 8 EF_CONSTRUCTION 40 TYPE FLOAT32 DIM 12 DISTANCE_METRIC L2");
    let mut rng = Rng(4);
    let common = rng.vector();
    (0..600).for_each(|key| {
        fixture.put(
            &key.to_string(),
            &[(
                "v",
                &blob(&if key % 4 == 0 {
                    common.clone()
                } else {
                    rng.vector()
                }),
            )],
        )
    });
    fixture.settle();
    fixture.put("unlinked", &[("v", &blob(&common))]);
    assert_eq!(
        fixture
            .keys("@v:[VECTOR_RANGE 0 $v EF_RUNTIME 10]", &common)
            .len(),
        151
    );
    assert!(fixture.recall("*=>[KNN 10 @v $v OPTIONS]", &mut rng) >= 0.9);
}
