//! A stream gives the result of a single pass. Windows are tiny in test builds.

use super::*;

const PIPELINES: [&str; 9] = [
    "LOAD 2 @__key @n",
    "SORTBY 2 @n DESC LIMIT 9 20 APPLY @n*2 AS twice",
    "FILTER @n>10 LOAD 1 @kind",
    "GROUPBY 1 @n REDUCE COUNT 0 AS c FILTER @c>1",
    "GROUPBY 1 @n REDUCE SUM 1 @n AS s SORTBY 2 @s DESC MAX 3",
    "GROUPBY 1 @n REDUCE COUNT 0 AS c GROUPBY 1 @c REDUCE TOLIST 1 @n",
    "GROUPBY 1 @kind REDUCE STDDEV 1 @n REDUCE QUANTILE 2 @n 0.3 REDUCE COUNT_DISTINCT 1 @n",
    "GROUPBY 1 @kind REDUCE COUNT_DISTINCTISH 1 @n REDUCE FIRST_VALUE 4 @__key BY @n DESC",
    "SORTBY 2 @n DESC GROUPBY 1 @kind REDUCE FIRST_VALUE 1 @__key",
];

fn fields_of(page: Page) -> impl Iterator<Item = Vec<(Vec<u8>, Value)>> {
    page.records.into_iter().map(|record| record.fields)
}

#[test]
fn windows_agree_with_one_pass() {
    let mut fixture = Fixture::new("n NUMERIC kind TAG");
    let mut rng = Rng(1);
    for number in 0..90 {
        let n = rng.below(40).to_string();
        let kind = format!("kind{}", rng.below(11));
        let fields: [(&str, &[u8]); 2] = [("n", n.as_bytes()), ("kind", kind.as_bytes())];
        fixture.put(&format!("key{number}"), &fields);
    }
    let groups: &[&[u8]] = &[&[0], &[1]];
    for pipeline in PIPELINES {
        for cursor in ["", "WITHCURSOR"] {
            let options = format!("{pipeline} {cursor}");
            let plan = fixture.plan(Verb::Aggregate, "*", &options, &[]).unwrap();
            let whole = fixture.merge(&plan, groups).unwrap();
            let whole = whole.into_page(&plan).unwrap();

            let mut stream = Stream::new(Plan::clone(&plan)).unwrap();
            let mut rows = Vec::new();
            let mut total = 0;
            let mut passes = 0;
            while !stream.is_done() {
                let window = fixture.merge(&Arc::new(stream.plan().clone()), groups);
                if let Some(page) = stream.absorb(window.unwrap()).unwrap() {
                    total = page.total;
                    rows.extend(fields_of(page));
                }
                passes += 1;
            }
            assert!(passes > 1, "{options}");
            assert_eq!(total, whole.total, "{options}");
            assert_eq!(rows, Vec::from_iter(fields_of(whole)), "{options}");
        }
    }
}
