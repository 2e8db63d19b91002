//! Seeded fuzzing of the input parsers, and properties of the formats. `ci/sql/scalars.py` checks
//! results against PostgreSQL.

use rand::prelude::*;
use sql_types::codec::{decode_row, encode_key, encode_row, skip_value};
use sql_types::{
    Datum, DefaultEnv, Result, Tally, TimeZone, Type, parse_qualified_name, resolve_function,
    sqlstate,
};

/// Valid inputs of each type, separated by `|`.
const SAMPLES: &[(&str, &str)] = &[
    ("boolean", "true|off|1"),
    ("smallint", "-32768|255|0"),
    (
        "bigint",
        "-9223372036854775808|-257|-1|65536|9223372036854775807",
    ),
    ("real", "1.5|-3.4e38|1e-45|33554450"),
    ("double precision", "0.1|-0|NaN|-Infinity|1.7e308|1e23"),
    (
        "numeric",
        "-12.50|0.000|1e3|NaN|-inf|99999999999999999999.0001",
    ),
    ("text", "né|a\u{1}b|a||a "),
    ("character(4)", "ab  |ab|ab\t"),
    ("bytea", r"\x0001ff|a\000\\"),
    (
        "date",
        "2024-02-29|4714-11-24 BC|5874897-12-31|Jan 8, 1999|19990108|infinity",
    ),
    ("time(3)", "12:34:56.789|24:00|4:05 pm|040506"),
    (
        "timestamp with time zone",
        "2024-03-10 02:30 America/New_York|294276-12-31T23:59:59.999999Z|1/8/99 04:05-08:30",
    ),
    (
        "interval",
        "1 year 2 mons -3 days 04:05:06.7|P1Y2.5MT4H|1-2 3 4:05|@ 178956970 y \
         ago|9223372036854775807 us",
    ),
    ("uuid", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"),
    (
        "jsonb",
        r#"{"b": [1.50, null], "aa": "\u00e9"}|[]|[true, {}]|-1e2"#,
    ),
    ("text[]", r#"{a,NULL,"b \"c"}|{}|{ a\,b , "" }"#),
    ("numeric(5,2)[]", "{1.0,-2}|{1,NULL}"),
    ("int2vector", "1 2 3"),
    (
        "integer[]",
        "{{1,2},{3,NULL}}|[0:1]={5,6}|[-1:-1][2:3]={{7,8}}|{1}",
    ),
    ("int4range", "[1,5]|(,3)|empty|(,)|[2147483646,2147483647)"),
    ("numrange", r#"(1.5,2]|["1",)|[0,0]|(-inf,NaN)"#),
    (
        "inet",
        "10.1.2.3/8|::ffff:1.2.3.4|fe80::1/64|0.0.0.0/0|255.255.255.255",
    ),
    ("cidr", "10.0.0.0/8|192.168.1|2001:db8::/32"),
    ("varbit", "10110|xA5f||b1"),
    (
        "hstore",
        r#"b=>NULL, "a a" => "x \"y\""|k=>v,k=>w|""=>"null""#,
    ),
    ("timetz", "12:34:56.789-08:30|24:00+15|J2451187 04:05 MSK"),
    ("money", "-$1,234.56|(0.005)|92233720368547758.07"),
    ("macaddr", "08:00:2b:01:02:03|0800.2b01.0204"),
    ("macaddr8", "08002b0102030405|08-00-2b-01-02-03"),
    ("int4multirange", "{}|{[1,3), empty, (7,)}|{(,2]}"),
    ("ltree", "a.b_1.é||a.b|ab"),
    ("lquery", "!a*@.*{1,2}.b%{,3}|*"),
    ("ltxtquery", "!(a & b*) & c@%|é"),
    ("vector", "[1,-2.5e3,0]|[-1]|[1]"),
    ("citext", "Né|nÉ|A|"),
    ("tsvector", r"dog:1A,3 'big cat':2|a\'b c:16383D|"),
    ("tsquery", "dog:*AB & !(cat <2> 'a b')|a <-> b|!!a"),
    ("point", "(1.5,2)| -1e300 , NaN |(0,-Infinity)"),
    ("box", "(3,4),(1.5,2)|((0,9),(NaN,-1))|(1,2,3,4)|1,1,1,1"),
];

fn mutate(input: &[u8], rng: &mut StdRng) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..rng.random_range(0..4) {
        let start = rng.random_range(0..=bytes.len());
        let end = bytes.len().min(start + rng.random_range(0..3));
        let insert = match rng.random_range(0..12) {
            0 => b"99999999999".to_vec(),
            1 => vec![rng.random_range(1..=255)],
            2 => Vec::new(),
            3..7 => Vec::from_iter(input.choose(rng).copied()),
            _ => Vec::from_iter(br#"0129 +-.:,/\"{}[]()%"#.choose(rng).copied()),
        };
        bytes.splice(start..end, insert);
    }
    bytes
}

fn mutate_text(samples: &str, rng: &mut StdRng) -> String {
    String::from_utf8_lossy(&mutate(
        samples.split('|').choose(rng).unwrap().as_bytes(),
        rng,
    ))
    .into()
}

/// Bad input must be reported as such.
fn accepted<T>(result: Result<T>) -> Option<T> {
    result
        .inspect_err(|error| assert_ne!(error.code, sqlstate::INTERNAL_ERROR, "{error}"))
        .ok()
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes);
    bytes
}

fn for_each_type(check: impl Fn(Type, Vec<Datum>, &mut StdRng)) {
    let rng = &mut StdRng::seed_from_u64(1);
    for (name, samples) in SAMPLES {
        let (ty, _) = Type::parse(name).unwrap();
        let mut values: Vec<_> = samples
            .split('|')
            .map(|text| Datum::from_text(text, ty, &DefaultEnv).unwrap())
            .collect();
        values.extend((0..1000).filter_map(|_| {
            accepted(Datum::from_text(
                &mutate_text(samples, rng),
                ty,
                &DefaultEnv,
            ))
        }));
        check(ty, values, rng);
    }
}

fn call(name: &str, args: &[(Type, Datum)]) -> Result<Datum> {
    let (types, values): (Vec<_>, Vec<_>) = args.iter().cloned().unzip();
    resolve_function(name, &types)
        .unwrap()
        .call(&values, &DefaultEnv)
}

fn text(value: impl Into<Datum>) -> (Type, Datum) {
    (Type::Text, value.into())
}

#[test]
fn formats_round_trip_and_reject_damage() {
    for_each_type(|ty, values, rng| {
        for value in values {
            let text = value.to_text(ty, &DefaultEnv);
            let binary = written(|out| value.write_binary(ty, out));
            let row = written(|out| encode_row(&[value.clone(), value.clone()], out));
            let mut second = &row[..];
            skip_value(&mut second).unwrap();
            // Text search values have a binary format only for output.
            let has_binary_input = !matches!(ty, Type::TsVector | Type::TsQuery);
            let from_binary = has_binary_input.then_some(Datum::from_binary(&binary, ty));
            for copy in [
                Datum::from_text(&text, ty, &DefaultEnv),
                decode_row(second).map(|row| row[0].clone()),
            ]
            .into_iter()
            .chain(from_binary)
            {
                assert_eq!(
                    copy.map(|copy| (copy.to_text(ty, &DefaultEnv), copy)),
                    Ok((text.clone(), value.clone()))
                );
            }
            accepted(Datum::from_binary(&mutate(&binary, rng), ty));
            accepted(decode_row(&mutate(&row, rng)));
        }
    });
}

#[test]
fn keys_sort_like_values() {
    for_each_type(|_, mut values, _| {
        values.push(Datum::Null);
        values.sort();
        for (pair, descending) in values
            .windows(2)
            .flat_map(|pair| [(pair, false), (pair, true)])
        {
            let [a, b] = [&pair[0], &pair[1]]
                .map(|value| written(|out| encode_key(value, descending, descending, out)));
            assert_eq!(
                if descending { b.cmp(&a) } else { a.cmp(&b) },
                pair[0].cmp(&pair[1]),
                "{pair:?}"
            );
            assert!(
                a == b || !(a.starts_with(&b) || b.starts_with(&a)),
                "{pair:?}"
            );
        }
    });
}

#[test]
fn stored_formats_do_not_change() {
    let first = |&(name, samples): &(&str, &str)| {
        Datum::from_text(
            samples.split('|').next().unwrap(),
            Type::parse(name)?.0,
            &DefaultEnv,
        )
    };
    let line = |value: Datum| {
        let key = written(|out| encode_key(&value, false, false, out));
        format!(
            "{} {}\n",
            hex::encode(key),
            hex::encode(written(|out| encode_row(&[value], out)))
        )
    };
    let actual: String = SAMPLES
        .iter()
        .map(|sample| format!("{}: {}", sample.0, line(first(sample).unwrap())))
        .collect();
    assert_eq!(actual, include_str!("stored-formats.txt"));
}

#[test]
fn malformed_patterns_and_names_are_user_errors() {
    let rng = &mut StdRng::seed_from_u64(2);
    for _ in 0..500 {
        let mut fuzz = |samples| mutate_text(samples, rng);
        accepted(Type::parse(&fuzz(
            "numeric(10,-2)[]|timestamp(3) with time zone|pg_catalog.\"char\"",
        )));
        accepted(TimeZone::parse(&fuzz("<+05:30>-05:30|UTC+3|-7.5")));
        accepted(parse_qualified_name(&fuzz(r#"a."b""c" . d"#)));
        accepted(call("~~", &[text("añb%"), text(fuzz(r"a_%\%"))]));
        let english = (Type::RegConfig, Datum::Int(13_200));
        let words = fuzz("Dogs <b>ran</b> well-fed to a.b.org/é?x &amp; -1.5 me@a.org");
        accepted(call("to_tsvector", &[english.clone(), text(&*words)]));
        let query = call(
            "websearch_to_tsquery",
            &[english.clone(), text(fuzz(r#""dog ran" or -fed well"#))],
        )
        .unwrap();
        let options = text(fuzz(
            r#"MaxFragments=2, MinWords=1 MaxWords=3, StartSel="é ", ShortWord=0|HighlightAll=on|"#,
        ));
        accepted(call(
            "ts_headline",
            &[english, text(words), (Type::TsQuery, query), options],
        ));
        let template =
            fuzz(r#"FMDDth "é" Mon Y,YYY HH12:MI:SS.FF2 am TZH:TZM|IYYY IW ID|CC J RM W DDD"#);
        let date = fuzz("1st é Feb 2,024 01:02:03.45 pm -05:30|2147483647 -2147483648 99");
        accepted(call("to_timestamp", &[text(date), text(&*template)]));
        let extreme = Datum::Timestamp(9_223_371_331_199_999_999);
        accepted(call(
            "to_char",
            &[(Type::Timestamp, extreme), text(template)],
        ));
        let template = fuzz(r#"FMS9G990.09"é"th|99V9PR|9.9EEEE|RN|L.0MI"#);
        let number = (Type::Float8, Datum::Float(-0.05));
        accepted(call("to_char", &[number, text(&*template)]));
        accepted(call(
            "to_number",
            &[text(fuzz("-1,234.5é|<12>")), text(template)],
        ));
        let irregular = fuzz(r"(?x)(.)+?(?<!é)\1{0,2}(?=b)(a*)*\2");
        accepted(call("regexp_match", &[text("aañbb"), text(irregular)]));
        accepted(call("similar_to_escape", &[text(fuzz(r"(a[b%]\_)"))]));
        accepted(call(
            "regexp_replace",
            &[
                text("añb 12"),
                text(fuzz(r"(?i)(a.)[^[:digit:]x-z]{1,2}|\y\d*?|\x61?")),
                text(fuzz(r"\1\&")),
                text("g"),
            ],
        ));
        accepted(call(
            "format",
            &[text(fuzz("%1$-5s %% %L")), text("a"), text("b")],
        ));
        accepted(call(
            "to_char",
            &[
                (Type::Timestamp, Datum::Timestamp(0)),
                text(fuzz(r#"FMDay "x" YYYY-MM"#)),
            ],
        ));
        accepted(call(
            "to_char",
            &[(Type::Int4, 1234.into()), text(fuzz("FM9,990.09"))],
        ));
        accepted(call(
            "to_timestamp",
            &[
                text(fuzz("20240229 Feb 11:05.5 pm")),
                text(fuzz("YYYYMMDD Mon HH:MI.MS AM")),
            ],
        ));
    }
}

#[test]
fn oversized_values_are_refused() {
    let code = |result: Result<Datum>| result.err().map(|error| error.code);
    let large = text("a".repeat(1 << 20));
    let count = (Type::Int4, Datum::from(i32::MAX));
    for result in [
        call("repeat", &[large.clone(), count.clone()]),
        call("lpad", &[text("a"), count]),
        call("replace", &[large.clone(), text("a"), large.clone()]),
        call("format", &[text("%2000000000s"), text("a")]),
        call("~", &[text("a"), large]),
    ] {
        assert_eq!(code(result), Some(sqlstate::PROGRAM_LIMIT_EXCEEDED));
    }
    let nested = |depth| {
        Datum::from_text(
            &format!("{}1{}", "[".repeat(depth), "]".repeat(depth)),
            Type::Jsonb,
            &DefaultEnv,
        )
    };
    assert_eq!(code(nested(129)), Some(sqlstate::STATEMENT_TOO_COMPLEX));
    assert_eq!(
        code(call(
            "jsonb_build_array",
            &[(Type::Jsonb, nested(128).unwrap())]
        )),
        Some(sqlstate::STATEMENT_TOO_COMPLEX)
    );
    assert_eq!(
        code((0..40).try_fold(Datum::Null, |row, _| call("row", &[(Type::Record, row)]))),
        Some(sqlstate::STATEMENT_TOO_COMPLEX)
    );
}

#[test]
fn merged_tallies_equal_one_accumulator() {
    for (name, ty) in [
        ("count", Type::Int8),
        ("avg", Type::Int8),
        ("sum", Type::Numeric),
    ] {
        let function = resolve_function(name, &[ty]).unwrap();
        let mut accumulator = function.accumulator();
        let mut merged = Tally::default();
        for inputs in [&["1", "3"][..], &[], &["5", "11"]] {
            let mut tally = Tally::default();
            for text in inputs {
                let args = [Datum::from_text(text, ty, &DefaultEnv).unwrap()];
                accumulator.update(&args, &DefaultEnv).unwrap();
                tally.update(&function, &args, false).unwrap();
            }
            merged.merge(&function, tally).unwrap();
        }
        assert_eq!(
            merged.finish(&function).unwrap(),
            accumulator.finish(&DefaultEnv).unwrap(),
            "{name}"
        );
    }
}
