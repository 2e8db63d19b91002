"""The arguments with which inventory_functions.py calls each signature."""

SETUP = """
    CREATE TYPE mood AS ENUM ('sad', 'calm', 'glad');
    CREATE TYPE pair AS (a integer, b text);
    CREATE TABLE sample (id serial PRIMARY KEY, name text);
    SET statement_timeout = '20s'"""

# The text of each type's values, separated by semicolons.
TEXTS = {
    '"char"': "a;B;r",
    "bigint": "3;2;1",
    "bit": "1011;0110;1",
    "bit varying": "10110;011;1",
    "boolean": "true;false",
    "box": "(2,2),(0,0);(3,4),(1,1);(9,9),(5,6)",
    "bytea": r"\x616263;\x62;\x00ff10",
    "character": "ab ;b;Ac",
    "character varying": "ab ;b;Ac",
    "cidr": "10.1.0.0/16;10.0.0.0/8;2001:db8::/32",
    "date": "2024-02-29;2024-03-02;1999-12-31",
    "daterange": "[2024-01-01,2024-02-01);empty",
    "double precision": "0.5;2;-1.25",
    "double precision[]": "{0.25,0.5};{1}",
    "hstore": "a=>1,b=>NULL;b=>x,c=>true;a=>1",
    "inet": "10.1.2.3/16;10.0.0.1;2001:db8::1/64",
    "int4multirange": "{[1,3),[5,9)};{[2,6)};{}",
    "int4range": "[1,5);[3,8);empty",
    "int8range": "[1,5);empty",
    "integer": "3;2;1",
    "integer[]": "{1,2,3};{2};{3,1}",
    "interval": "1 day 02:03:04;3 hours;1 year 2 mons -3 days",
    "json": '{"a": 1, "b": null};[1, "ab cd", {"a": null}];"b"',
    "jsonb": '{"a": 1, "b": null};[1, "ab cd", {"a": null}];2',
    "jsonpath": "$.a;$[*] ? (@ > 0);$.a == 1",
    "lquery": "a.*;*.b.*{1};c|a",
    "lquery[]": "{a.*,c};{*.b}",
    "ltree": "a.b.c;a.b;c",
    "ltree[]": "{a.b,a.c};{a.b.c.d}",
    "ltxtquery": "a & b;!c;a | d*",
    "macaddr": "08:00:2b:01:02:03;ff:00:2b:01:02:04",
    "macaddr8": "08:00:2b:ff:fe:01:02:03;ff:00:2b:01:02:03:04:05",
    "money": "12.34;-1000.5;3",
    "name": "postgres;b;UTF8",
    "numeric": "0.50;2;-1.25",
    "numrange": "[1.5,2.5];empty",
    "oid": "0;0",
    "point": "(1,2);(3,0.5);(1,1)",
    "real": "0.5;2;-1.25",
    "real[]": "{0.1,0.2,0.4,1}",
    "regclass": "sample;sample_id_seq",
    "regconfig": "english;simple",
    "regnamespace": "public",
    "regtype": "integer",
    "smallint": "3;2;1",
    "text": "ab cd;b;a",
    "text[]": "{a,b};{b,c};{a}",
    '"char"[]': "{a,b};{d}",
    "time with time zone": "12:30:45.5+02;01:00-08:30;10:30:45.5+00",
    "time without time zone": "12:30:45.5;01:00;23:59:59",
    "timestamp with time zone": "2024-02-29 12:30:45.5+02;2024-03-02 00:00+00;1999-12-31 23:00-08",
    "timestamp without time zone": "2024-02-29 12:30:45.5;2024-03-02 00:00;1999-12-31 23:00",
    "tsquery": "ab & cd;b | !a;ab <-> cd",
    "tsrange": "[2024-01-01,2024-02-01);empty",
    "tstzrange": "[2024-01-01,2024-02-01);empty",
    "tsvector": "ab:1A cd:2;b:3B a:1,2;a",
    "uuid": "6ba7b810-9dad-11d1-80b4-00c04fd430c8;00000000-0000-0000-0000-000000000001",
    "mood": "calm;glad;sad",
    "pair": "(1,b);(2,)",
}
# Without a length, these names would mean one character or bit.
UNLIMITED = {"bit": '"bit"', "character": "bpchar"}
SAMPLES = {name: [f"'{text}'::{UNLIMITED.get(name, name)}" for text in texts.split(";")] for name, texts in TEXTS.items()}

# The type that stands in for each pseudo-type.
POLYMORPHIC = {
    '"any"': "integer",
    "anyarray": "integer[]",
    "anycompatible": "integer",
    "anycompatiblearray": "integer[]",
    "anyelement": "integer",
    "anyenum": "mood",
    "anymultirange": "int4multirange",
    "anynonarray": "integer",
    "anyrange": "int4range",
    "record": "pair",
}

# The usual samples would make these functions wait, or signal a session.
HARMLESS_SAMPLES = {"integer": ["0"], "bigint": ["0::bigint"], "double precision": ["0::float8"], "interval": ["'0'::interval"]}
NEEDS_HARMLESS_SAMPLES = {"pg_sleep", "pg_sleep_for", "pg_cancel_backend", "pg_terminate_backend", "pg_log_backend_memory_contexts"}
# For the OID of a parser that does not exist, PostgreSQL reports an internal error.
SPECIAL_SAMPLES = {"ts_token_type": {"oid": ["3722::oid"]}} | dict.fromkeys(NEEDS_HARMLESS_SAMPLES, HARMLESS_SAMPLES)
