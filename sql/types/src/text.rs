//! The text format of values.

use std::fmt::{LowerExp, Write};
use std::num::IntErrorKind;
use std::str::FromStr;

use crate::cast::fit_integer;
use crate::error::{ensure, error};
use crate::format::Format;
use crate::limits::truncate_name;
use crate::network::Network;
use crate::search::{BuiltinConfiguration, Dictionary, Query, Vector};
use crate::{
    Datum, Env, Error, Interval, Json, Numeric, Result, TimeZone, Type, array, datetime, json,
    multirange, range,
};

pub(crate) fn invalid_input(ty: Type, text: &str) -> Error {
    error!(
        INVALID_TEXT_REPRESENTATION,
        "invalid input syntax for type {ty}: \"{text}\""
    )
}

/// Checks that bytes are UTF-8 without NUL, which SQL text cannot hold.
pub fn utf8(bytes: &[u8]) -> Result<&str> {
    let invalid = match str::from_utf8(bytes) {
        Ok(text) if !bytes.contains(&0) => return Ok(text),
        Ok(_) => 0,
        Err(cause) => bytes[cause.valid_up_to()],
    };
    Err(error!(
        CHARACTER_NOT_IN_REPERTOIRE,
        "invalid byte sequence for encoding \"UTF8\": {invalid:#04x}"
    ))
}

/// Types a numeric constant as `integer`, `bigint` or `numeric`, whichever holds it first.
pub fn number_literal(text: &str) -> Result<(Type, Datum)> {
    Ok(match text.parse::<i64>() {
        Ok(value) => (
            if i32::try_from(value).is_ok() {
                Type::Int4
            } else {
                Type::Int8
            },
            value.into(),
        ),
        Err(_) => (Type::Numeric, Numeric::parse(text)?.into()),
    })
}

impl Datum {
    /// Parses the text format of a type.
    pub fn from_text(text: &str, ty: Type, env: &dyn Env) -> Result<Datum> {
        let ty = ty.base();
        Ok(match ty {
            Type::Text | Type::Varchar | Type::Unknown | Type::RefCursor => text.into(),
            Type::Bpchar => Datum::Bpchar(text.into()),
            Type::Name => truncate_name(text).into(),
            Type::Char => parse_char(text)?.into(),
            Type::Void => "".into(),
            Type::Bool => parse_bool(text)
                .ok_or_else(|| invalid_input(ty, text))?
                .into(),
            Type::Int2 | Type::Int4 | Type::Int8 | Type::Oid => parse_integer(text, ty)?,
            Type::Float4 | Type::Float8 => parse_float(text, ty)?.into(),
            Type::Numeric => Numeric::parse(text)?.into(),
            Type::Bytea => Datum::Bytea(
                text.strip_prefix("\\x")
                    .map_or_else(|| unescape_bytes(text), decode_hex)?
                    .into(),
            ),
            Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz => {
                datetime::parse(text, ty, env)?
            }
            Type::Interval => Interval::parse(text, env.output_style().interval)?.into(),
            Type::Uuid => Datum::Uuid(parse_uuid(text).ok_or_else(|| invalid_input(ty, text))?),
            Type::Json => json::validate(text).map(|_| text)?.into(),
            Type::Jsonb => Json::parse(text)?.into(),
            _ if ty.is_oid() => match text.parse::<u32>() {
                Ok(oid) => oid.into(),
                Err(_) if text == "-" => 0.into(),
                Err(_) if let Some(oid) = builtin_search_object(text, ty)? => oid.into(),
                Err(_)
                    if ty == Type::RegType
                        && let Ok((found, _)) = Type::parse(text)
                        && found.is_in_first_format() =>
                {
                    found.oid().into()
                }
                Err(_) => env.call(&format!("{ty}in"), &[text.into()])?,
            },
            Type::Inet | Type::Cidr => Network::parse(text, ty)?.into(),
            Type::Point | Type::Box => crate::geometry::parse(text, ty)?,
            Type::Bit | Type::VarBit => crate::bits::parse(text)?,
            Type::TsVector => Vector::parse(text)?.into_datum()?,
            Type::TsQuery => Query::parse(text, None)?.into_datum(),
            Type::Citext => env.default_letters().citext(text)?,
            Type::Hstore => crate::hstore::parse(text)?,
            Type::Int2Vector => Datum::collect(
                text.split_ascii_whitespace()
                    .map(|item| parse_integer(item, Type::Int2)),
            )?,
            Type::OidVector => Datum::collect(
                text.split_ascii_whitespace()
                    .map(|item| parse_integer(item, Type::Oid)),
            )?,
            Type::Array(element) => array::parse(text, *element, env)?,
            _ if ty.subtype().is_some() => range::parse(text, ty, env)?,
            _ if let Some(range) = ty.member_range() => multirange::parse(text, range, env)?,
            _ if let Some(format) = Format::of(ty) => (format.parse)(text, env)?,
            Type::User(_) if ty.is_row() => parse_composite(text, ty, env)?,
            Type::User(_) => ty.parse_label(text)?,
            Type::Record => return Err(Error::unsupported("input of anonymous composite types")),
            _ => return Err(Error::unsupported(format_args!("input of type {ty}"))),
        })
    }

    /// Returns the text format of a value of type `ty`. NULL gives an empty string.
    pub fn to_text(&self, ty: Type, env: &dyn Env) -> String {
        let mut out = String::new();
        self.write_text(ty, env, &mut out);
        out
    }

    /// Text from which [`Datum::from_text`] gives an equal value, whatever the session's settings.
    pub fn to_exact_text(&self, ty: Type) -> String {
        struct ExactEnv;
        impl Env for ExactEnv {
            fn prints_exactly(&self) -> bool {
                true
            }
        }
        self.to_text(ty, &ExactEnv)
    }

    /// Appends the text format of a value of type `ty`.
    pub fn write_text(&self, ty: Type, env: &dyn Env, out: &mut String) {
        let ty = ty.base();
        match self {
            Datum::Null => {}
            _ if let Some(format) = Format::of(ty) => out.extend((format.print)(self, env)),
            Datum::Float(order) if let Some(label) = ty.label(*order) => out.push_str(&label),
            Datum::Bytea(_) if ty != Type::Bytea => {
                out.extend(Network::of(self).map(|network| network.format(ty)))
            }
            Datum::Bytea(bytes) if env.output_style().escapes_bytes => {
                out.extend(bytes.iter().map(|byte| escape_byte(*byte, b' '..0x7f)))
            }
            Datum::Array(_) if let Type::Array(element) = ty => {
                out.push_str(&array::format(self, *element, env))
            }
            Datum::Array(_) if let Some(subtype) = ty.subtype() => {
                out.push_str(&range::format(self, subtype, env))
            }
            Datum::Array(_) if let Some(range) = ty.member_range() => {
                out.push_str(&multirange::format(self, range, env))
            }
            Datum::Array(_) if ty.is_geometric() => out.push_str(&crate::geometry::format(self)),
            Datum::ShapedArray(_) => {
                let element = ty.element().unwrap_or(Type::Unknown);
                out.push_str(&array::format(self, element, env))
            }
            Datum::Bool(flag) => out.push(if *flag { 't' } else { 'f' }),
            Datum::Int(oid) if ty.is_oid() && ty != Type::Oid => {
                out.push_str(&object_name(*oid, ty, env).unwrap_or_else(|| oid.to_string()))
            }
            Datum::Int(number) => _ = write!(out, "{number}"),
            Datum::Float(number) => out.push_str(&format_float(*number, ty)),
            Datum::Numeric(number) => _ = write!(out, "{number}"),
            Datum::Text(text)
                if ty == Type::TsQuery
                    && !env.prints_exactly()
                    && let Ok(query) = Query::parse(text, None) =>
            {
                _ = write!(out, "{query}")
            }
            Datum::Text(text)
            | Datum::Bpchar(text)
            | Datum::Citext(text)
            | Datum::UnicodeCitext(text) => out.push_str(text),
            Datum::Bytea(bytes) => out.extend(["\\x", &hex::encode(bytes)]),
            Datum::Date(days) => out.push_str(&env.output_style().date.date(*days)),
            Datum::Time(micros) => out.push_str(&datetime::format_time(micros.unsigned_abs())),
            Datum::Timestamp(micros) => {
                let style = env.output_style().date;
                out.push_str(&style.timestamp(*micros, TimeZone::of(ty, env)))
            }
            Datum::Interval(interval) => {
                out.push_str(&env.output_style().interval.interval(*interval))
            }
            Datum::Uuid(bytes) => _ = write!(out, "{}", uuid::Uuid::from_bytes(*bytes)),
            Datum::Jsonb(json) if ty == Type::Hstore => out.push_str(&crate::hstore::format(json)),
            Datum::Jsonb(json) => _ = write!(out, "{json}"),
            Datum::Array(items) => out.push_str(
                &items
                    .iter()
                    .map(|item| item.to_text(Type::Int8, env))
                    .collect::<Vec<_>>()
                    .join(" "),
            ),
            Datum::Record(fields) => out.extend([
                "(",
                &fields
                    .iter()
                    .map(|field| quote_field(&field.value, field.ty, "()", env))
                    .collect::<Vec<_>>()
                    .join(","),
                ")",
            ]),
        }
    }
}

/// The OID of a text search configuration or dictionary that needs no catalog.
fn builtin_search_object(text: &str, ty: Type) -> Result<Option<u32>> {
    if !matches!(ty, Type::RegConfig | Type::RegDictionary) {
        return Ok(None);
    }
    let parts = crate::parse_qualified_name(text)?;
    let (schema, name) = match &parts[..] {
        [name] => (None, name),
        [schema, name] => (Some(schema.as_str()), name),
        _ => return Ok(None),
    };
    if ty == Type::RegConfig {
        Ok(BuiltinConfiguration::named(schema, name)?.map(|own| own.oid))
    } else {
        Dictionary::builtin_oid(schema, name)
    }
}

fn object_name(oid: i64, ty: Type, env: &dyn Env) -> Option<String> {
    match ty {
        _ if oid == 0 => Some("-".into()),
        Type::RegType
            if let Some(ty) = Type::from_oid(oid as u32).filter(|ty| ty.is_in_first_format()) =>
        {
            Some(ty.to_string())
        }
        Type::RegDictionary
            if let Some((_, name)) = Dictionary::builtin().find(|own| own.0 == oid as u32) =>
        {
            // The catalog knows the schema of one that belongs to an extension.
            let qualified = env.call("regdictionaryout", &[oid.into()]).ok();
            let qualified = qualified.as_ref().and_then(Datum::as_str);
            Some(qualified.map_or(name, String::from))
        }
        Type::RegConfig if let Some(builtin) = BuiltinConfiguration::from_oid(oid as u32) => {
            Some(builtin.name.into())
        }
        _ => env
            .call(&format!("{ty}out"), &[oid.into()])
            .ok()?
            .as_str()
            .map(String::from),
    }
}

/// The first byte, or one written as a backslash and three octal digits.
fn parse_char(text: &str) -> Result<String> {
    let octal = text
        .strip_prefix('\\')
        .filter(|digits| digits.len() == 3 && !digits.starts_with('+'));
    match octal
        .and_then(|digits| u16::from_str_radix(digits, 8).ok())
        .map(|code| code as u8)
        .or(text.bytes().next())
    {
        None | Some(0) => Ok(String::new()),
        Some(byte @ ..0x80) => Ok(char::from(byte).into()),
        Some(_) => Err(Error::unsupported("a non-ASCII \"char\"")),
    }
}

fn parse_bool(text: &str) -> Option<bool> {
    let word = text.trim_ascii().to_ascii_lowercase();
    let abbreviates =
        |spellings: [&str; 4]| spellings.iter().any(|spelling| spelling.starts_with(&word));
    let is_true = abbreviates(["true", "yes", "on", "1"]);
    (is_true != abbreviates(["false", "no", "off", "0"])).then_some(is_true)
}

fn parse_integer(text: &str, ty: Type) -> Result<Datum> {
    let out_of_range = || {
        error!(
            NUMERIC_VALUE_OUT_OF_RANGE,
            "value \"{text}\" is out of range for type {ty}"
        )
    };
    let trimmed = text.trim_ascii();
    // A range error takes precedence over trailing garbage.
    let end = trimmed
        .bytes()
        .skip(1)
        .position(|byte| !byte.is_ascii_digit())
        .map_or(trimmed.len(), |index| index + 1);
    let value = match trimmed.get(..end).unwrap_or(trimmed).parse::<i64>() {
        Ok(value) if ty == Type::Oid && i32::try_from(value).is_ok() => (value as u32).into(),
        Ok(value) => fit_integer(Some(value), ty).map_err(|_| out_of_range())?,
        Err(cause)
            if matches!(
                cause.kind(),
                IntErrorKind::PosOverflow | IntErrorKind::NegOverflow
            ) =>
        {
            return Err(out_of_range());
        }
        Err(_) => return Err(invalid_input(ty, text)),
    };
    if end == trimmed.len() {
        Ok(value)
    } else {
        Err(invalid_input(ty, text))
    }
}

pub(crate) fn parse_float(text: &str, ty: Type) -> Result<f64> {
    let parsed = if ty == Type::Float4 {
        text.trim_ascii().parse::<f32>().map(f64::from)
    } else {
        text.trim_ascii().parse()
    };
    let value = parsed.map_err(|_| invalid_input(ty, text))?;
    let has_digits = text
        .bytes()
        .take_while(|byte| !matches!(byte, b'e' | b'E'))
        .any(|byte| matches!(byte, b'1'..=b'9'));
    ensure!(
        !has_digits || (value.is_finite() && value != 0.0),
        NUMERIC_VALUE_OUT_OF_RANGE,
        "\"{text}\" is out of range for type {ty}"
    );
    Ok(value)
}

pub(crate) fn format_float(value: f64, ty: Type) -> String {
    if !value.is_finite() {
        return value.to_string().replace("inf", "Infinity");
    }
    let (scientific, fixed_below) = if ty == Type::Float4 {
        let narrow = value.abs() as f32;
        (
            shortest_digits(narrow, [narrow.next_down(), narrow.next_up()]),
            6,
        )
    } else {
        (
            shortest_digits(
                value.abs(),
                [value.abs().next_down(), value.abs().next_up()],
            ),
            15,
        )
    };
    let sign = if value.is_sign_negative() { "-" } else { "" };
    let (mantissa, exponent) = split_scientific(&scientific);
    let digits = mantissa.replace('.', "");
    let point = exponent.unsigned_abs() as usize + 1;
    match exponent {
        _ if !(-4..fixed_below).contains(&exponent) => format!("{sign}{mantissa}e{exponent:+03}"),
        ..0 => format!("{sign}0.{}{digits}", "0".repeat(point - 2)),
        _ if digits.len() <= point => format!("{sign}{digits:0<point$}"),
        _ => format!("{sign}{}.{}", &digits[..point], &digits[point..]),
    }
}

fn split_scientific(text: &str) -> (&str, i32) {
    text.split_once('e')
        .map_or((text, 0), |(mantissa, exponent)| {
            (mantissa, exponent.parse().unwrap_or(0))
        })
}

/// The shortest scientific notation that identifies a float.
///
/// Unlike Rust, PostgreSQL rounds a tie in the last digit to even, and never prints the midpoint
/// between two floats.
fn shortest_digits<F: LowerExp + FromStr + PartialEq + Copy + Into<f64>>(
    value: F,
    neighbors: [F; 2],
) -> String {
    let is_midpoint = |text: &str| {
        let (mantissa, exponent) = split_scientific(text);
        let digits = mantissa.replace('.', "");
        let unit = 10u128.checked_pow(u32::try_from(exponent + 1 - digits.len() as i32).ok()?)?;
        let exact = digits.parse::<u128>().ok()?.checked_mul(unit)?;
        let distance = exact.abs_diff(value.into() as u128);
        Some(
            distance > 0
                && neighbors
                    .iter()
                    .any(|&neighbor| exact.abs_diff(neighbor.into() as u128) == distance),
        )
    };
    let shortest = format!("{value:e}");
    let decimals = split_scientific(&shortest).0.len().saturating_sub(2);
    let candidate = (decimals..17)
        .map(|decimals| format!("{value:.decimals$e}"))
        .find(|text| is_midpoint(text) != Some(true));
    candidate
        .filter(|text| text.parse().ok() == Some(value))
        .unwrap_or(shortest)
}

pub(crate) fn decode_hex(text: &str) -> Result<Vec<u8>> {
    let groups: Result<Vec<_>, _> = text.split_ascii_whitespace().map(hex::decode).collect();
    groups
        .map(|groups| groups.concat())
        .map_err(|cause| error!(INVALID_PARAMETER_VALUE, "invalid hexadecimal data: {cause}"))
}

pub(crate) fn unescape_bytes(text: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    loop {
        let (byte, length) = match *rest {
            [] => return Ok(bytes),
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', ..] => {
                ((a - b'0') * 64 + (b - b'0') * 8 + (c - b'0'), 4)
            }
            [b'\\', ..] => return Err(invalid_input(Type::Bytea, text)),
            [byte, ..] => (byte, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
}

/// A hyphen may follow any group of four digits.
fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let text = text.strip_circumfix('{', '}').unwrap_or(text);
    let is_grouped = text
        .split('-')
        .all(|group| !group.is_empty() && group.len().is_multiple_of(4));
    hex::decode(text.replace('-', ""))
        .ok()
        .filter(|_| is_grouped)?
        .try_into()
        .ok()
}

/// A byte as itself if it is in `plain`, or else in octal.
pub(crate) fn escape_byte(byte: u8, plain: std::ops::Range<u8>) -> String {
    match byte {
        b'\\' => "\\\\".into(),
        _ if plain.contains(&byte) => char::from(byte).into(),
        _ => format!("\\{byte:03o}"),
    }
}

fn parse_composite(text: &str, ty: Type, env: &dyn Env) -> Result<Datum> {
    let malformed = || {
        error!(
            INVALID_TEXT_REPRESENTATION,
            "malformed record literal: \"{text}\""
        )
    };
    let mut rest = text.trim_ascii().strip_prefix('(').ok_or_else(malformed)?;
    let mut values = Vec::new();
    for attribute in ty.attributes().into_iter().flatten() {
        let field;
        let start = if values.is_empty() {
            Some(rest)
        } else {
            rest.strip_prefix(',')
        };
        (field, rest) = start
            .and_then(|start| split_field(start, ",)"))
            .ok_or_else(malformed)?;
        let value = field.map_or(Ok(Datum::Null), |field| {
            Datum::from_text(&field, attribute.ty, env)
        })?;
        values.push(value.apply_typmod(attribute.ty, attribute.typmod, false)?);
    }
    if rest == ")" {
        Ok(ty.compose(values))
    } else {
        Err(malformed())
    }
}

/// Unescapes a field of a record or a bound of a range, up to one of `stops`. No text at all stands
/// for NULL.
pub(crate) fn split_field<'a>(text: &'a str, stops: &str) -> Option<(Option<String>, &'a str)> {
    let mut chars = text.chars();
    let mut field = String::new();
    let mut quoted = false;
    loop {
        let rest = chars.as_str();
        match chars.next()? {
            '\\' => field.push(chars.next()?),
            '"' if quoted && chars.as_str().starts_with('"') => field.extend(chars.next()),
            '"' => quoted = !quoted,
            next if !quoted && stops.contains(next) => {
                return Some(((rest.len() < text.len()).then_some(field), rest));
            }
            next => field.push(next),
        }
    }
}

pub(crate) fn needs_quotes(text: &str, brackets: &str) -> bool {
    text.is_empty()
        || text
            .contains(|c| brackets.contains(c) || matches!(c, '"' | '\\' | ',' | ' ' | '\t'..='\r'))
}

pub(crate) fn quote_field(value: &Datum, ty: Type, brackets: &str, env: &dyn Env) -> String {
    let text = value.to_text(ty, env);
    if !value.is_null() && needs_quotes(&text, brackets) {
        format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\"\""))
    } else {
        text
    }
}
