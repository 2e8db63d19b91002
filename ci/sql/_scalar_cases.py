"""Inputs for scalars.py. In a template, `<pool>` stands for a value from that pool."""


def quote(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def literals(texts: str, cast: str = "") -> list[str]:
    return [quote(text) + cast for text in texts.split("|")]


VALID = {
    "bool": "t|no| ON ",
    "int2": "0|1|-1|7|181|32767|-32768",
    "int4": "0|1|-1|2|-7|33|46341|2147483647|-2147483648",
    "int8": "0|-1|3|3037000500|9007199254740993|9223372036854775807|-9223372036854775808",
    "float4": "0|-0|0.1|2.5|-1.5|1234567|3.4e38|1e-45|NaN|inf",
    "float8": "0|-0|1|0.1|0.5|-2.5|1e-5|1e15|1e23|2147483647.5|9223372036854775807|1.7e308|5e-324|NaN|inf|-inf",
    "numeric": "0|0.00|1|1.0|-1|0.5|-2.5|3|1.05|9999|10000|0.0001|99.995|1e-20|1e40|123456789012345678901234567890.123|NaN|inf|-inf",
    "text": r"""|a|b|ab |abcabc|Hello wORLD|  a,b,,c |żółw é|it's|a\b"c|12|NULL|select""",
    "varchar": "|ab|ab |1.5",
    "char(4)": "|ab|12|é",
    "name": "ab|7",
    "bytea": r"|abc|\x00ff5c|\303\251",
    "date": "2024-02-29|2023-01-31|2000-12-31|2021-01-03|1969-12-31|0001-01-01|0044-03-15 BC|12345-06-07|infinity|-infinity",
    "time": "00:00|12:34:56.789|23:59:59.999999|24:00",
    "timestamp": "2024-01-31 12:34:56.789|2024-03-10 02:30|2024-11-03 01:30|1999-12-31 23:59:59.5|0101-06-01 01:02 BC|infinity",
    "timestamptz": "2024-03-09 07:30Z|2024-11-03 05:30:01.25Z|2024-11-03 06:30Z|1850-01-01 00:00+05:30|2500-07-01 12:00|-infinity",
    "interval": "0|1 day|24:00|1 mon|-1 mon 1 day|1 year 2 mons -3 days 04:05:06.789|-0.000001|45 days -100:00|1234 years 7 mons",
    "uuid": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|{00000000000000000000000000000ABC}",
    "json": r'null|1.50|"a\n\u00e9"| [1, "a" ,[ 2 ],null]|{"b":1, "a": {"b": [1,2]},"b":null}|{}',
    "jsonb": 'null|true|1|2.50|"a"|[]|{}|["a"]|[1, "a", [2], null]|{"b": 1}|{"aa": null, "b": 1.0, "a": {"b": [1, 2e2]}}',
    "int4[]": "{}|{1}|{1,2,1}|{2,NULL}",
    "text[]": '{}|{a}|{a,b}|{a,b,0}|{-1}|{2,5}|{"a b",NULL,"","null"}',
    "numeric[]": "{1.0,2.5}",
    "oid": "0|7|4294967295",
    "timetz": "00:00+00|12:34:56.789-08:30|20:34:56.789+00|24:00+15:59|01:00-01:02:03",
    "money": "0|-0.01|1234567.895|$1,000.50|92233720368547758.07",
    "macaddr": "08:00:2b:01:02:03|ff-ff-ff-ff-ff-00",
    "macaddr8": "08:00:2b:01:02:03|08002b0102030405",
    "int4multirange": "{}|{[1,3), [3,5], [9,12)}|{(,2), [4,10)}|{[12,)}",
    "nummultirange": "{(1,2), (2,3.0]}|{empty, [2,2]}",
}

# Unusual and malformed input, by the types that parse it.
SPELLINGS = {
    "bool": "|o|of|tr|truee|2|Y",
    "int2 int4 int8 float4 float8 numeric": "| 12 |+5|--5|-|1 2|1.|.5|.|1e3|1e|1E-2|1_000|32768|2147483648|9223372036854775808|1e39|1e309|"
    "1e-400|0e999|1e131072|1e-16384|Infinity|-INF|nan|é",
    "date timestamp timestamptz": "|x|epoch|2023-02-29|2024-13-01|0000-01-01|2024-1-2|2024/01/02|1/8/1999|13/1/1999|01-02-03|1.8.1999|"
    "19990108|990108|19990108T040506|January 8, 1999|8 Jan 99|1999-Jan-08|08-Jan-1999|Fri Jan 8 04:05:06 1999 PST|2024-01|2024|"
    "2024-01-02T03:04:05.1234565Z|2024-01-02 03:04+0530|2024-01-02 03:04 -8|2024-01-02 03:04+16|2024-01-02 24:00|2024-01-02 24:01|"
    "2024-01-02 23:59:60|2024-01-02 12:05 am|2024-01-02 13:05 pm|2024-07-02 03:04 Europe/Paris|2024-07-02 03:04 CET|"
    "2024-01-02 03:04 UTC+3|2024-01-02 03:04 No/Where|2024-01-02 +02|2024-01-02 03|4714-11-24 BC|4714-11-22 BC|294276-12-30|"
    "294277-01-02|5874897-12-31|5874898-01-01",
    "timestamptz": "J2451187|J2451187.5|J2451187-08|J2451187T040506|1999.008|1999-008|y2001m02d04h05mm06s07|20011227 040506-08|"
    "2001-12-27T0405|19990108 04:05 IST|2015-01-01 00:00 MSK|2001-06-01 12:00 MET DST|2001-06-01 12:00 est5edt|2001-06-01 dst|"
    "Tues Jan 8 2002 4:05 pm|Jan 8 99 BC|8 1999 Jan|1999 Jan 8|1999 8 Jan|99-Jan-08|Jan-08-99|2001-01-01 allballs|294277-01-01 00:00+01",
    "money": "|1|(1.005)|1-|$ -1|1,2,3|1.2.3|x|92233720368547758.08",
    "macaddr macaddr8": "|08002b:010203|0800.2b01.0203|0800-2b01-0203|8:0:2b:1:2:3|08:00-2b:01:02:03|08002b0102|08:00:2b:01:02:0g",
    "int4multirange": '|{|{,}|{[1,2),}|{ [1,2) , EMPTY }|{["1","3"]}|{[2,1)}|{[1,2)} x',
    "jsonpath": r'''|strict $|$.a.b[1, 2 to last]|$.**{1 to last}.*|$."a b".\u0041|$a.size|1 + 2 * -3|'''
    r'''(1 + 2) * 3|-(-1)|1.e2|.5|01|1a|@|last|'''
    r'''$?(@.a == 1 && !(@.b < 2) && exists (@.c))|$?((@ > 1) is unknown)|$?(@ starts with $p)|$ like_regex "a" flag "iq"|(1).type()|'''
    r'''$ like_regex "("|$ like_regex "a" flag "z"|$.datetime("HH24")|$.foo()|$ ? (1)|"\ud83d\ude04\n"|"\u0000"|$ /* c */ .a|1 < 2 < 3''',
    "time timetz": "2003-04-12 04:05:06 America/New_York|04:05 America/New_York|T040506.7-08|04:05 PST|04:05+16|",
    "time": "|4:5|04:05 PM|040506|0405|04:05:06-08|2024-01-02 03:04|2024-01-02|25:00|12:60|05:06.5|allballs|12",
    "interval": "|1|1.5 years|1.5 mons|-1.5 weeks|1d2h3m4s|@ 1 day 2 hours ago|1-2|-1-2 +3 -4:05:06|1-12|1 2:03|2:03.5|1:60|- 1 day|"
    "1 day 1 day|1 fortnight|day|P1Y2M3DT4H5M6.5S|P1.5W|PT-1M|P|2147483648 days|178956971 years|9999999999999 hours|1.5 us|3 decades|"
    "1:00 1.5 days|1.5 days 1:00|-1:00 1.5 weeks|1.5 s 3 ms|3 us 1.5 s|1.0 s 3 ms|P0001-02-03T04:05:06|P00010203T040506|PT1:2|-1 2:03",
    "uuid": "|a0ee-bc99-9c0b-4ef8-bb6d-6bb9-bd38-0a11|a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a1|g0eebc999c0b4ef8bb6d6bb9bd380a11",
    "bytea": r"\x1|\xzz|\x01 02|\9|\\|é",
    "json jsonb": r'|01|1.|-0|1E+2|[1,]|{"a"}|{a:1}|tru|[] []|"\u0000"|"\ud83d\ude00"|"\ud83d"|"\x"|"\u0001\/"|NaN',
    "text[]": r'|a|{a|{a,}|{,}|{ }|{ a b , "c" }|{a\,b}|{"a"b}|{nUll,\NULL}|{a}}',
}

POOLS = {name: [*literals(texts, f"::{name}"), f"NULL::{name}"] for name, texts in VALID.items()}
GROUPS = {
    "int": "int2 int4 int8",
    "number": "int2 int4 int8 float4 float8 numeric",
    "string": "text varchar char(4) name",
    "instant": "date timestamp timestamptz",
    "temporal": "date time timetz timestamp timestamptz interval",
    "document": "json jsonb",
    "array": "int4[] text[] numeric[]",
    "any": " ".join(VALID),
    # PostgreSQL 15 lacks min(bytea), which we need for ctid.
    "not_bytea": " ".join(name for name in VALID if name != "bytea"),
}
POOLS |= {group: [value for name in names.split() for value in POOLS[name]] for group, names in GROUPS.items()}
POOLS |= {
    "n": ["0", "1", "2", "3", "12", "(-1)", "(-2)"],
    # PostgreSQL's age() is meaningless for infinities.
    "finite": [value for value in POOLS["instant"] if "infinity" not in value],
    "key": literals("a|b|,|bc|"),
    "type": [*VALID, "numeric(4,2)", "numeric(3,-1)", "numeric(2,4)", "varchar(2)", "char", "time(1)", "timestamp(0)", "timestamptz(2)"],
    "compare": ["=", "<>", "<", "<=", ">", ">="],
    "arithmetic": list("+-*/%"),
    "unit": literals("microseconds|milliseconds|second|minute|hour|day|week|month|quarter|year|decade|century|millennium"),
    "field": literals("dow|isodow|doy|isoyear|epoch|timezone|timezone_hour|timezone_minute|nothing"),
    "zone": literals("UTC|Asia/Kolkata|america/new_york|Australia/Lord_Howe|PST|UTC+3|-02:30"),
    "like": literals(r"%|a%|%b_|_|%a%c|ab|h%D|a\\%|%\%|ż__w%|"),
    "regex": [*literals(r"|b|^a.*c$|(a)(x)?|\s+|\w+|[^a-c]|[[:upper:]]{2,}|b*|a.*?c|\yw|(?i)HE|[],]|("), "'(bc|a)'"],
    "date_mask": literals('YYYY-MM-DD"T"HH24:MI:SS.US OF|FMDay, FMDD Month YY BC|dy MON hh12 am MS TZ|IYYY IW ID Q W WW DDD D J SSSS')
    + literals(r'DDth FMDDDTH Y,YYY CC RM rm a.d. P.M.|TZH:TZM FF1 FF4 IDDD IY I YYY|TMMonth FXday \"x "a\"b" FMOF'),
    "number_mask": literals(
        "999|0000|9,999,999.99|FM9G990D00|FM999.999|90.0|FM9909|S999.9|999.9S|9999S|MI999|999.99MI|PL999|SG0999|999.9PR|FM999.9PR|999th|"
        'FM9999TH|RN|FMrn|9.99EEEE|99V99|L999D9|"x9"999 9|.99|FM.99|FMS99.90|99999999999999999999.9999|9.9.9|S9MI'
    ),
    "number_text": literals("12|-1,234.56| 12.5-|<7.25>|+003|$ 42.1|1st|x||.5|12345678"),
    "interval_mask": literals("HH24:MI:SS.MS|YYYY MM DD DDD HH12 am|FMHH24th SSSS RM Q CC WW W|Mon"),
    "jsonpath": [
        f"'{mode}{path}'::jsonpath"
        for mode in ["", "strict "]
        for path in r"""$|$.a|$.a.b[last]|$.*|$[*]|$[0 to 1, last - 1]|$[9]|$.**|$.**{last}|$.**.b|$.size()|$[*].type()|-$[*]|$.b + 1|1 / $|
        $[*] ? (@ > 1)|$ ? (@.b == 1).b|$[*] ? (@ != null)|$ ? (exists (@.a))|$[*] ? ((@ > 0) is unknown)|$[*] starts with "a"|$ == $x|
        $[*] like_regex "^A" flag "i"|$.keyvalue().key|$.abs().floor()|$.double()|$[*] > 0 && $[0] == 1|$[$x]|$y""".split("|")
    ],
    "json_time": literals(
        '"2024-02-29"|"12:30:45"|"12:30:45.5+02"|"2024-02-29 12:30:45"|"2024-02-29T12:30:45-08:30"|"2024-02-30"|"29.02.2024"|1', "::jsonb"
    ),
    "range": [*literals("empty|[1,3)|[5,9)|(,4)|[12,13)", "::int4range"), *POOLS["int4multirange"]],
    "tsquery": literals("a|a & b|b & c & a|!a & (b <-> c)|c & (a & d)|", "::tsquery"),
    "irregular": literals(r"(a)\1|(.)b*\1|(?<=a)b+|(\w)(?=c)|(b)(?!c)|(.+?)\1|(?x) a b # c|***=a\b|[[:<:]].|\141|(a)|\2"),
    "date_text": literals("2024-02-29 13:05:06.5|2023-02-29|2024/1/2|2024|2024-01-02 25|x"),
}

# `{a b}` stands for each of the listed words.
TEMPLATES = """
<any>
(<int4> & 255)::"char"::int4
(<any>)::<type>
(<number>)::{int2 int4 int8 float4 float8 numeric numeric(4,2) text}
(<temporal>)::{date time timestamp timestamptz interval time(1) timestamp(0)}
(<decimal>)::{int4 float4 float8 numeric(12,3)}
(<double>)::{text float4 numeric int8}
<any> <compare> <any>
<any> <arithmetic> <any>
<any> || <any>
<number> <compare> <number>
<number> <compare> '1'
<string> <compare> <string>
<temporal> <compare> <temporal>
<jsonb> <compare> <jsonb>
<array> <compare> <array>
<number> {+ - * / % ^} <number>
<int> {+ - * / % & | # << >>} <int>
<numeric> {+ - * / % ^} <numeric>
<decimal> {+ - * / %} <decimal>
<double> {+ * /} <double>
<number> <arithmetic> '2'
{- + @ ~} (<number>)
{abs sign ceil floor round trunc sqrt exp ln log scale trim_scale to_hex}(<number>)
{sqrt ln log exp}(<decimal>)
{sin cos tan cot asin acos atan sinh cosh tanh degrees radians}(<float8>)
cbrt({<float8> <double> 27})
exp({1 -1 3 -3 -5 -7}e-{8 9 12}::numeric(30,{16 18 24}))
{round trunc}(<decimal>, <n>)
power(round(<decimal> % 100, 3), {<n> 0.5 1.75 -2.1})
{mod div log atan2}(<number>, <number>)
{gcd lcm}(<int>, <int>)
width_bucket(<decimal>{::numeric ::float8}, <n>, <decimal>, <n>)
{greatest least coalesce nullif}(<number>, <number>)
{greatest coalesce num_nulls concat}(<any>, <any>)
{pg_typeof quote_literal quote_nullable to_json to_jsonb row}(<any>)
pg_size_pretty(<int8>)
{pg_sleep(0) pg_sleep(NULL) 'a'::void} {v ISNULL ::text}
{length octet_length bit_length lower upper initcap reverse ascii md5 quote_ident btrim ltrim rtrim}(<string>)
{left right repeat lpad rpad substr}(<string>, <n>)
{lpad rpad}(<text>, <n>, <key>)
{strpos starts_with btrim ltrim rtrim string_to_array}(<text>, <key>)
{replace translate concat_ws string_to_array}(<text>, <key>, <text>)
split_part(<text>, <key>, <n>)
substring({<text> <bytea>} FROM <n> FOR <n>)
overlay(<text> PLACING <key> FROM <n> FOR <n>)
position(<key> IN <text>)
trim({LEADING TRAILING BOTH} <key> FROM <text>)
chr(<int4>)
format('%s %L %% %3$-6I|%1$8s', <any>, <any>, <text>)
{length md5 sha256 sha512}(<bytea>)
get_byte(<bytea>, <n>)
encode(<bytea>, '{hex base64 escape}')
decode(encode(convert_to(repeat(<text>, 19), 'UTF8'), 'base64'), '{base64 escape}')
convert_from(<bytea>, 'UTF8')
length(convert(convert_to(<text>, 'UTF8'), 'UTF8', 'LATIN1'), 'LATIN1')
<string> {LIKE ILIKE !~~} <like>
<text> LIKE <like> ESCAPE 'a'
<text> SIMILAR TO <like>
<string> {~ ~* !~} <regex>
{regexp_match regexp_count regexp_split_to_array substring}(<text>, <regex>)
regexp_match('abcd', '{a|ab (a|ab)(c|bcd)(d*) (a|ab)(b?c) ((a)|b)* (.+)+ (.*?)(c|cd)}')
regexp_replace(<text>, <regex>, '[\\1\\&]', '{c g gi}')
<temporal> {+ -} <temporal>
<instant> {+ -} <interval>
<date> {+ -} <int4>
<interval> {* /} {<n> <float8> 0.37 7.77}
{date_part date_trunc pg_catalog.extract}(<unit>, <temporal>)
{date_part pg_catalog.extract}(<field>, <temporal>)
extract({year second epoch julian} FROM <temporal>)
date_trunc(<unit>, <timestamptz>, <zone>)
<instant> AT TIME ZONE <zone>
age(<finite>, <finite>)
age(timestamptz '2024-11-03 {05:30 06:10}Z', '2024-11-03 {05:10 05:30 06:10 06:30}Z')
date_part('{epoch second milliseconds}', <finite> + <decimal> % 1000 * interval '1 s')
{justify_days justify_hours justify_interval isfinite}(<interval>)
{isfinite date}(<instant>)
date_bin(<interval>, <timestamp>, '2001-01-01')
{make_date make_time make_interval}(<n>, <n>, <n>)
{make_timestamp make_timestamptz}(2024, <n>, <n>, <n>, 30, 1.5)
to_timestamp(<float8>)
to_char(<instant>, <date_mask>)
to_char({<decimal> <int4> <n>/8.0 <n>/8::float8}, <number_mask>)
{to_date to_timestamp}(<date_text>, 'YYYY-MM-DD HH24:MI:SS.MS')
to_timestamp('05 dec {99 07} 1205 {am PM}', 'DD Mon YY HHMI AM')
<document> {-> ->>} {<key> <n>}
<document> {#> #>>} <text[]>
<jsonb> {@> <@ ||} <jsonb>
<jsonb> {? -} <key>
<jsonb> - <n>
<jsonb> {?| ?& - #-} <text[]>
(<jsonb>)[{<key> <n>}]
{jsonb_set jsonb_insert}(<jsonb>, <text[]>, <jsonb>, <bool>)
jsonb_{typeof array_length strip_nulls pretty}(<jsonb>)
json_{typeof array_length}(<json>)
{json jsonb}_build_{array object}(<any>, <any>)
jsonb_extract_path_text(<jsonb>, <key>, <key>)
row_to_json(ROW(<any>, <any>))
ARRAY[<number>, <number>]
(<array>)[{<n> <n>:<n>}]
<array> {|| @> <@ &&} <array>
<number> <compare> {ANY ALL}(<int4[]>)
{cardinality array_ndims array_dims}(<array>)
array_{length lower upper append remove position positions}(<array>, <n>)
array_replace(<int4[]>, <int4>, <n>)
array_to_string(<array>, <key>, <text>)
(<timestamp>, {<timestamp> <interval>}) OVERLAPS (<timestamp>, <timestamp>)
(<time>, <time>) OVERLAPS (<time>, {<time> NULL::time})
{<timetz> <time>} AT TIME ZONE {<zone> 'IST'}
<timetz> {+ -} {<interval> <date>}
<money> {+ - / <} <money>
<money> {* /} {<n> 0.37::float8}
{sind cosd tand cotd}({<n>*15 <n>*90 <decimal>})
{asind acosd atand}(<n> / 2.0)
{gcd lcm}(<numeric>, <numeric>)
{factorial min_scale pg_size_pretty}({<n> <decimal>})
pg_size_bytes(<n> || '{.5kb MB e2 x}')
to_char(<interval>, <interval_mask>)
to_char({<numeric> <n>/4::float4 <n> <n>/8.0 <n>*100.5 <int8>}, <number_mask>)
to_number(<number_text>, <number_mask>)
to_timestamp('2011-12-18 11:38 {-05:20 +5 x}', '{FX "" FM}YYYY-MM-DD HH12:MI TZH:TZM')
jsonb_path_{query_array query_first exists match}(<jsonb>, <jsonpath>, jsonb_build_object('x', 1), <bool>)
<jsonb> {@? @@} <jsonpath>
jsonb_path_query_array(<json_time>, '{$.datetime() $.datetime().type() $.datetime("DD.MM.YYYY")}')
jsonb_path_{match match_tz}(jsonb_build_array(<json_time>, <json_time>), '$[0].datetime() <= $[1].datetime()')
jsonb_set_lax(<jsonb>, <text[]>, NULL, true, '{delete_key use_json_null return_target raise_exception}')
json_strip_nulls(<json>)
{json_to_tsvector(<json> jsonb_to_tsvector(<jsonb>}, '["{all string key numeric x}"]')
ts_rewrite(<tsquery>, <tsquery>, <tsquery>)
querytree(<tsquery>)
<range> {@> <@ && << >> &< &> -|-} <range>
<int4multirange> {+ - * <} <int4multirange>
{lower upper_inf isempty range_merge}(<int4multirange>)
{regexp_match regexp_count regexp_split_to_array regexp_like}({<text> 'abbaab'}, <irregular>)
regexp_{substr instr count}(<text>, <regex>, <n>)
regexp_substr(<text>, <regex>, <n>, <n>, 'i', <n>)
regexp_instr(<text>, <regex>, 1, <n>, <n>)
regexp_replace(<text>, <regex>, 'X', <n>, <n>)
substring(<text> SIMILAR '{%#"b_#"% a#"%#"c #"_% #"a#"b#"}' ESCAPE '#')
{get_bit(<bytea>,<n>) set_bit(<bytea>,<n>,1) set_byte(<bytea>,<n>,300) btrim(<bytea>,<bytea>)}
overlay({<bytea> B'10110'} PLACING '01' FROM <n> FOR <n>)
<bytea> LIKE '{a% _ %\\\\}'
parse_ident({<text> '"a""B".C' 'f(x)' 'a.'}, <bool>)
unistr('{\\0061 \\+01F604 \\d83d\\de04 \\d83d \\u0000 \\x}')
format('%*s|%-*2$s|%0$s', <n>, <key>, <key>)
format('%*s|%2$*1$s|', <n>, <key>)
{concat json_build_array num_nulls}(VARIADIC <array>)
{concat_ws('-', format('%s', jsonb_extract_path(<jsonb>,} VARIADIC <text[]>)
""".strip().splitlines()

# These need a query plan, so fewer of them run.
QUERY_TEMPLATES = """
{sum avg min max variance stddev_pop}(x) FROM (VALUES (<decimal>), (<decimal>), (<numeric>)) t (x)
{sum avg var_pop stddev bit_and bit_or bit_xor}(x) FROM (VALUES (<int>), (<int>), (<int>)) t (x)
{sum avg max variance stddev}(x) FROM (VALUES (<float4>), (<decimal>), (<decimal>)) t (x)
{sum avg min}(x) FROM (VALUES (<interval>), (<interval>)) t (x)
{bool_and bool_or count array_agg}(x) FROM (VALUES (<bool>), (<bool>)) t (x)
min(x) FROM (VALUES (<not_bytea>), (NULL)) t (x)
{json_agg jsonb_agg}(x) FROM (VALUES (<any>), (NULL)) t (x)
{string_agg json_object_agg jsonb_object_agg}(x, y) FROM (VALUES (<text>, <text>), (<text>, <text>)) t (x, y)
* FROM generate_series(<n>, <n>, {<n> 0.7})
* FROM generate_series('2024-01-31'::{date timestamp}, '2024-05-01', '1 mon')
* FROM {unnest(<array>) generate_subscripts(<array>,1)}
* FROM json_{each each_text object_keys array_elements array_elements_text}(<json>)
* FROM jsonb_{each each_text object_keys array_elements array_elements_text}(<jsonb>)
* FROM regexp_matches(<text>, <regex>, 'g')
* FROM regexp_split_to_table(<text>, <regex>)
to_timestamp(to_char(<finite>, t), t) FROM lower('{IYYY-IW-ID YYYY/DDD J CC-YY-RM YYYYMMDDHH24MISSFF2 Y,YYY.WW SSSS:TZH:TZM}') t
{range_agg range_intersect_agg}(x) FROM (VALUES (<int4multirange>), (<int4multirange>)) t (x)
""".strip().splitlines()

# These run in each pair of DateStyle and IntervalStyle.
STYLES = [("SQL, DMY", "sql_standard"), ("Postgres, MDY", "postgres_verbose"), ("Postgres, DMY", "iso_8601"), ("German, YMD", "postgres")]
STYLE_TEMPLATES = """
{<date> <timestamp> <timestamptz> <interval> -<interval> ARRAY[<instant>] to_json(<temporal>)}
(<timestamp>)::text::timestamp
(<interval>)::text::interval
'{01/02/03 1-2-2003 13.1.99 03-Feb-01 Feb-03-01 2001-02-03}'::{date timestamptz}
'-1 {2:03 day}'::interval
""".strip().splitlines()

# What random samples seldom reach.
CORNERS = [
    "date_part('epoch', '12:34:56.789-08:30'::timetz)",
    "to_char('inf'::numeric, 'RN')",
    "to_char('NaN'::numeric, '999.9PR')",
    "'-inf'::numeric::money",
    """'["a"]'::jsonb @? '-$[*]'""",
    "ts_rewrite('b & c & a'::tsquery, 'a & b', 'x | (a & b & c)')",
    "ts_rewrite('b & c & a'::tsquery, 'a & b', 'c & (a & d)')",
    "'a & (b & c)'::tsquery = 'a & b & c', 'a | (b | c)'::tsquery = 'a'::tsquery || 'b | c'",
    "concat('a & (b & c)'::tsquery), 'a | (b | c)'::tsquery::text, to_jsonb(ARRAY['a & (b & c)'::tsquery])",
    "regexp_replace('ab', '(', 'X', 12, 0)",
    r"regexp_match('aaéé', '\y(?:a*?.??){1,2}[aé]{2}')",
    r"regexp_match('aaé', '\y(a+?|b)')",
    r"regexp_match('aaé', '\y(b*){0}a+?')",
    r"regexp_match('aaé', '(?=a*)(a+)+?')",
    "substring('aaa' FROM '(a+?){0,2}')",
    "regexp_match('abcd', '(?=a)(a|ab)(c|bcd)(d*)')",
    r"regexp_match('abcdé', '\y(a|ab)(c|bcd)(d*)')",
    r"regexp_match('abcdab', '(a|ab)(c|bcd)(d*).*\1')",
    r"'aaba' ~ '^((a*)(a*))b\2$'",
]
# PostgreSQL answers these. We must refuse them with 0A000.
UNSUPPORTED = [
    "'<a/>'::xml",
    "to_tsvector('yiddish', 'a')",
]

# Each of these calls would run for minutes or hours if it ignored the statement timeout.
QUADRATIC = [
    "repeat('a', 4000000) LIKE '%' || repeat('a', 2000000) || 'b'",
    "regexp_count(repeat('a', 4000000), 'a(.*b)?')",
    "repeat('a', 4000000) ~ '(?=.*b)'",
    "('[' || repeat('true,', 300000) || 'null]')::jsonb @> ('[' || repeat('null,', 300000) || 'null]')::jsonb",
]
