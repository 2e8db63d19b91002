//! Data types, their names and their modifiers.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{ensure, error};
use crate::user::{ARRAY_OID_OFFSET, UserType};
use crate::{Error, Result};

/// The type modifier of a type without a declared length or precision.
pub const NO_TYPMOD: i32 = -1;
/// PostgreSQL adds the size of a length header to the modifiers of strings and numerics.
pub(crate) const TYPMOD_OFFSET: i32 = 4;
/// The upper half of an interval's modifier when no field restriction is declared.
const INTERVAL_ALL_FIELDS: i32 = 0x7fff << 16;
/// The lower half when no precision is declared.
const INTERVAL_ALL_DIGITS: i32 = 0xffff;
/// The bits of the upper half, from the largest field to the smallest.
const INTERVAL_FIELDS: [(i32, &str); 6] = [
    (2, "year"),
    (1, "month"),
    (3, "day"),
    (10, "hour"),
    (11, "minute"),
    (12, "second"),
];
const MAX_DECLARED_LENGTH: i32 = 10 << 20;

/// PostgreSQL types that get 0A000 instead of "does not exist".
const UNSUPPORTED: &str = "aclitem cid circle line lseg path pg_lsn pg_snapshot polygon \
    regcollation regoper tid txid_snapshot xid xid8 xml event_trigger \
    internal cstring anycompatiblerange anycompatiblemultirange";
/// Each range type, the type of its bounds, and its multirange type.
const RANGES: [(Type, Type, Type); 6] = [
    (Type::Int4Range, Type::Int4, Type::Int4Multirange),
    (Type::Int8Range, Type::Int8, Type::Int8Multirange),
    (Type::NumRange, Type::Numeric, Type::NumMultirange),
    (Type::DateRange, Type::Date, Type::DateMultirange),
    (Type::TsRange, Type::Timestamp, Type::TsMultirange),
    (Type::TsTzRange, Type::TimestampTz, Type::TsTzMultirange),
];

/// Groups of types that overload resolution treats as related.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Category {
    Array,
    Bits,
    Boolean,
    Composite,
    DateTime,
    Enum,
    Geometric,
    Internal,
    Network,
    Number,
    Range,
    Other,
    Pseudo,
    String,
    Timespan,
    Unknown,
}

macro_rules! types {
    (
        $(
            $variant:ident: $name:literal,
            $display:literal,
            $oid:literal,
            $array_oid:literal,
            $size:literal,
            $category:ident;
        )*
    ) => {
        /// A SQL data type, without its modifier.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Type {
            $(#[doc = concat!("`", $display, "`")] $variant,)*
            /// An array of any other type.
            Array(&'static Type),
            /// An enum, composite type, domain or range type.
            User(UserType),
            /// The OID of a user-defined type or of an array of one, as a catalog record has it.
            /// Loading the catalog replaces it with the definition.
            Unresolved(u32),
        }

        impl Type {
            const SCALARS: &[Type] = &[$(Type::$variant),*];

            /// The OID in `pg_type`.
            pub fn oid(self) -> u32 {
                match self {
                    $(Type::$variant => $oid, Type::Array(Type::$variant) => $array_oid,)*
                    Type::User(user) => user.oid(),
                    Type::Array(Type::User(user))
                        if user.oid() == Type::Record.oid() => Type::Array(&Type::Record).oid(),
                    Type::Array(Type::User(user)) => user.oid() + ARRAY_OID_OFFSET,
                    Type::Array(inner) => inner.oid(),
                    Type::Unresolved(oid) => oid,
                }
            }

            /// The name in `pg_type`, such as `int4` or `_int4`.
            pub fn catalog_name(self) -> Cow<'static, str> {
                match self {
                    $(Type::$variant => $name.into(),)*
                    $(Type::Array(Type::$variant) => concat!("_", $name).into(),)*
                    Type::User(user) => user.name().to_string().into(),
                    Type::Array(Type::User(user)) => array_name(&user.name()).into(),
                    Type::Array(inner) => inner.catalog_name(),
                    Type::Unresolved(_) => "".into(),
                }
            }

            /// The size in bytes, or a negative number if it varies.
            pub fn size(self) -> i16 {
                match self.base() {
                    $(Type::$variant => $size,)*
                    ty if ty.is_enum() => 4,
                    _ => -1,
                }
            }

            pub(crate) fn category(self) -> Category {
                match self.base() {
                    $(Type::$variant => Category::$category,)*
                    Type::Array(_) => Category::Array,
                    ty if ty.is_enum() => Category::Enum,
                    ty if ty.subtype().is_some() => Category::Range,
                    Type::User(_) | Type::Unresolved(_) => Category::Composite,
                }
            }
        }

        impl fmt::Display for Type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Type::$variant => f.write_str($display),)*
                    Type::Array(element) => write!(f, "{element}[]"),
                    Type::User(user) => f.write_str(&crate::quote_ident(&user.name())),
                    Type::Unresolved(oid) => write!(f, "{oid}"),
                }
            }
        }
    };
}

types! {
    Unknown: "unknown", "unknown", 705, 0, -2, Unknown;
    Void: "void", "void", 2278, 0, 4, Pseudo;
    Bool: "bool", "boolean", 16, 1000, 1, Boolean;
    Int2: "int2", "smallint", 21, 1005, 2, Number;
    Int4: "int4", "integer", 23, 1007, 4, Number;
    Int8: "int8", "bigint", 20, 1016, 8, Number;
    Float4: "float4", "real", 700, 1021, 4, Number;
    Float8: "float8", "double precision", 701, 1022, 8, Number;
    Numeric: "numeric", "numeric", 1700, 1231, -1, Number;
    Text: "text", "text", 25, 1009, -1, String;
    Varchar: "varchar", "character varying", 1043, 1015, -1, String;
    Bpchar: "bpchar", "character", 1042, 1014, -1, String;
    Name: "name", "name", 19, 1003, 64, String;
    Char: "char", "\"char\"", 18, 1002, 1, Internal;
    Bytea: "bytea", "bytea", 17, 1001, -1, Other;
    Date: "date", "date", 1082, 1182, 4, DateTime;
    Time: "time", "time without time zone", 1083, 1183, 8, DateTime;
    Timestamp: "timestamp", "timestamp without time zone", 1114, 1115, 8, DateTime;
    TimestampTz: "timestamptz", "timestamp with time zone", 1184, 1185, 8, DateTime;
    Interval: "interval", "interval", 1186, 1187, 16, Timespan;
    Uuid: "uuid", "uuid", 2950, 2951, 16, Other;
    Json: "json", "json", 114, 199, -1, Other;
    Jsonb: "jsonb", "jsonb", 3802, 3807, -1, Other;
    Oid: "oid", "oid", 26, 1028, 4, Number;
    RegClass: "regclass", "regclass", 2205, 2210, 4, Number;
    RegType: "regtype", "regtype", 2206, 2211, 4, Number;
    RegNamespace: "regnamespace", "regnamespace", 4089, 4090, 4, Number;
    RegProc: "regproc", "regproc", 24, 1008, 4, Number;
    RegRole: "regrole", "regrole", 4096, 4097, 4, Number;
    Int2Vector: "int2vector", "int2vector", 22, 1006, -1, Array;
    OidVector: "oidvector", "oidvector", 30, 1013, -1, Array;
    Record: "record", "record", 2249, 2287, -1, Pseudo;
    RegProcedure: "regprocedure", "regprocedure", 2202, 2207, 4, Number;
    RegConfig: "regconfig", "regconfig", 3734, 3735, 4, Number;
    Inet: "inet", "inet", 869, 1041, -1, Network;
    Cidr: "cidr", "cidr", 650, 651, -1, Network;
    TsVector: "tsvector", "tsvector", 3614, 3643, -1, Other;
    TsQuery: "tsquery", "tsquery", 3615, 3645, -1, Other;
    Int4Range: "int4range", "int4range", 3904, 3905, -1, Range;
    Int8Range: "int8range", "int8range", 3926, 3927, -1, Range;
    NumRange: "numrange", "numrange", 3906, 3907, -1, Range;
    DateRange: "daterange", "daterange", 3912, 3913, -1, Range;
    TsRange: "tsrange", "tsrange", 3908, 3909, -1, Range;
    TsTzRange: "tstzrange", "tstzrange", 3910, 3911, -1, Range;
    Citext: "citext", "citext", 13_500, 13_501, -1, String;
    Hstore: "hstore", "hstore", 13_502, 13_503, -1, Other;
    Bit: "bit", "bit", 1560, 1561, -1, Bits;
    VarBit: "varbit", "bit varying", 1562, 1563, -1, Bits;
    RefCursor: "refcursor", "refcursor", 1790, 2201, -1, Other;
    Point: "point", "point", 600, 1017, 16, Geometric;
    Box: "box", "box", 603, 1020, 32, Geometric;
    Trigger: "trigger", "trigger", 2279, 0, 4, Pseudo;
    AnyElement: "anyelement", "anyelement", 2283, 0, 4, Pseudo;
    AnyArray: "anyarray", "anyarray", 2277, 0, -1, Pseudo;
    AnyNonArray: "anynonarray", "anynonarray", 2776, 0, 4, Pseudo;
    AnyEnum: "anyenum", "anyenum", 3500, 0, 4, Pseudo;
    AnyRange: "anyrange", "anyrange", 3831, 0, -1, Pseudo;
    AnyCompatible: "anycompatible", "anycompatible", 5077, 0, 4, Pseudo;
    AnyCompatibleArray: "anycompatiblearray", "anycompatiblearray", 5078, 0, -1, Pseudo;
    AnyMultirange: "anymultirange", "anymultirange", 4537, 0, -1, Pseudo;
    TimeTz: "timetz", "time with time zone", 1266, 1270, 12, DateTime;
    JsonPath: "jsonpath", "jsonpath", 4072, 4073, -1, Other;
    Money: "money", "money", 790, 791, 8, Number;
    RegOperator: "regoperator", "regoperator", 2204, 2209, 4, Number;
    MacAddr: "macaddr", "macaddr", 829, 1040, 6, Other;
    MacAddr8: "macaddr8", "macaddr8", 774, 775, 8, Other;
    Int4Multirange: "int4multirange", "int4multirange", 4451, 6150, -1, Range;
    Int8Multirange: "int8multirange", "int8multirange", 4536, 6157, -1, Range;
    NumMultirange: "nummultirange", "nummultirange", 4532, 6151, -1, Range;
    DateMultirange: "datemultirange", "datemultirange", 4535, 6155, -1, Range;
    TsMultirange: "tsmultirange", "tsmultirange", 4533, 6152, -1, Range;
    TsTzMultirange: "tstzmultirange", "tstzmultirange", 4534, 6153, -1, Range;
    RegDictionary: "regdictionary", "regdictionary", 3769, 3770, 4, Number;
    Ltree: "ltree", "ltree", 13_504, 13_505, -1, Other;
    Lquery: "lquery", "lquery", 13_506, 13_507, -1, Other;
    LtxtQuery: "ltxtquery", "ltxtquery", 13_508, 13_509, -1, Other;
    Vector: "vector", "vector", 13_510, 13_511, -1, Other;
    HalfVector: "halfvec", "halfvec", 13_515, 13_516, -1, Other;
}

/// The name of an array type, within the 63 bytes of an identifier.
fn array_name(element: &str) -> String {
    format!("_{}", &element[..element.floor_char_boundary(62)])
}

impl Type {
    /// Every type, arrays included.
    pub fn all() -> impl Iterator<Item = Type> {
        Self::SCALARS.iter().copied().chain(
            Self::SCALARS
                .iter()
                .map(Type::Array)
                .filter(|ty| ty.oid() != 0),
        )
    }

    /// Looks up a type by OID.
    pub fn from_oid(oid: u32) -> Option<Type> {
        Self::all().find(|ty| ty.oid() == oid)
    }

    /// Looks up a type by its name in `pg_type`.
    pub fn from_name(name: &str) -> Option<Type> {
        Self::all().find(|ty| ty.catalog_name() == name)
    }

    /// The type of arrays of this type.
    pub fn array(self) -> Result<Type> {
        if let Type::User(user) = self {
            return if matches!(self.base(), Type::Array(_)) {
                Err(Error::unsupported("an array of a domain over an array"))
            } else {
                Ok(user.array())
            };
        }
        let element = Self::SCALARS
            .iter()
            .find(|ty| **ty == self)
            .unwrap_or(&Type::Unknown);
        ensure!(
            Type::Array(element).oid() != 0,
            UNDEFINED_OBJECT,
            "could not find array type for data type {self}"
        );
        Ok(Type::Array(element))
    }

    /// The element type of an array or vector.
    pub fn element(self) -> Option<Type> {
        match self {
            Type::Array(element) => Some(*element),
            Type::Int2Vector => Some(Type::Int2),
            Type::OidVector => Some(Type::Oid),
            _ => None,
        }
    }

    /// The first subscript of an array or vector.
    pub(crate) fn lower_bound(self) -> i64 {
        (!matches!(self, Type::Int2Vector | Type::OidVector)).into()
    }

    /// The type of a range's bounds.
    pub fn subtype(self) -> Option<Type> {
        RANGES
            .iter()
            .find(|(range, ..)| *range == self)
            .map(|(_, subtype, _)| *subtype)
            .or_else(|| self.user_subtype())
    }

    pub(crate) fn range(self) -> Option<Type> {
        RANGES
            .iter()
            .find(|(_, subtype, _)| *subtype == self)
            .map(|(range, ..)| *range)
    }

    /// The type of a multirange's ranges.
    pub fn member_range(self) -> Option<Type> {
        let found = RANGES.iter().find(|(.., multirange)| *multirange == self);
        found.map(|(range, ..)| *range)
    }

    /// The multirange type whose ranges are of this type.
    pub fn multirange(self) -> Option<Type> {
        let found = RANGES.iter().find(|(range, ..)| *range == self);
        found.map(|(.., multirange)| *multirange)
    }

    /// Whether no column can have this type.
    pub fn is_pseudo(self) -> bool {
        let ty = self.element().unwrap_or(self);
        matches!(ty.category(), Category::Pseudo | Category::Unknown)
            || ty.oid() == Type::Record.oid()
    }

    /// Whether it stands for a type that each call of a function determines.
    pub fn is_polymorphic(self) -> bool {
        (Type::AnyElement..=Type::AnyMultirange).contains(&self)
    }

    /// Whether it, or its element, belongs to an extension.
    pub fn is_extension(self) -> bool {
        self.extension().is_some()
    }

    /// The extension to which it, or its element, belongs.
    pub fn extension(self) -> Option<&'static str> {
        match self.element().unwrap_or(self) {
            Type::Citext => Some("citext"),
            Type::Hstore => Some("hstore"),
            Type::Ltree | Type::Lquery | Type::LtxtQuery => Some("ltree"),
            Type::Vector | Type::HalfVector => Some("vector"),
            _ => None,
        }
    }

    /// Whether the first SQL storage format has this type.
    pub fn is_in_first_format(self) -> bool {
        self.element().unwrap_or(self) <= Type::Record
    }

    /// Whether this is `smallint`, `integer` or `bigint`.
    pub fn is_integer(self) -> bool {
        matches!(self, Type::Int2 | Type::Int4 | Type::Int8)
    }

    /// Whether this is `text`, `varchar`, `character` or `name`.
    pub fn is_string(self) -> bool {
        matches!(self, Type::Text | Type::Varchar | Type::Bpchar | Type::Name)
    }

    /// Whether a collation decides the order of it, or of its elements.
    pub fn is_collatable(self) -> bool {
        let ty = self.base().element().unwrap_or(self).base();
        ty.is_string() || ty == Type::Citext
    }

    /// What separates the items of an array in its text.
    pub fn delimiter(self) -> char {
        if self.element().unwrap_or(self).base() == Type::Box {
            ';'
        } else {
            ','
        }
    }

    pub(crate) fn is_geometric(self) -> bool {
        self.category() == Category::Geometric
    }

    pub(crate) fn is_vector(self) -> bool {
        matches!(self, Type::Vector | Type::HalfVector)
    }

    pub(crate) fn is_bits(self) -> bool {
        matches!(self, Type::Bit | Type::VarBit)
    }

    /// Whether values can be compared, and therefore sorted, grouped and indexed.
    pub fn is_ordered(self) -> bool {
        !self.contains(&|ty| {
            ty.is_geometric()
                || matches!(
                    ty,
                    Type::Json | Type::Void | Type::JsonPath | Type::Lquery | Type::LtxtQuery
                )
        })
    }

    /// Whether this is `oid` or one of its aliases.
    pub fn is_oid(self) -> bool {
        matches!(
            self,
            Type::Oid
                | Type::RegClass
                | Type::RegType
                | Type::RegNamespace
                | Type::RegProc
                | Type::RegRole
                | Type::RegProcedure
                | Type::RegOperator
                | Type::RegConfig
                | Type::RegDictionary
        )
    }

    /// Whether overload resolution favors this type within its category.
    pub(crate) fn is_preferred(self) -> bool {
        matches!(
            self,
            Type::Bool
                | Type::Float8
                | Type::Oid
                | Type::Text
                | Type::TimestampTz
                | Type::Interval
                | Type::Inet
                | Type::VarBit
        )
    }

    /// The declared length or precision in a modifier of this type, and the scale of a numeric.
    pub fn decode_typmod(self, typmod: i32) -> Option<(i32, i32)> {
        match self {
            Type::Varchar | Type::Bpchar if typmod >= TYPMOD_OFFSET => {
                Some((typmod - TYPMOD_OFFSET, 0))
            }
            Type::Bit | Type::VarBit | Type::Vector | Type::HalfVector if typmod > 0 => {
                Some((typmod, 0))
            }
            // The scale is a signed 11-bit number.
            Type::Numeric if typmod >= TYPMOD_OFFSET => Some((
                (typmod - TYPMOD_OFFSET) >> 16,
                (typmod - TYPMOD_OFFSET) << 21 >> 21,
            )),
            Type::Time | Type::TimeTz | Type::Timestamp | Type::TimestampTz | Type::Interval
                if typmod >= 0 =>
            {
                Some(((typmod & 0xffff).min(6), 0))
            }
            _ => None,
        }
    }

    /// The SQL spelling of the type with its modifier.
    pub fn format(self, typmod: i32) -> String {
        match (self, self.decode_typmod(typmod)) {
            (Type::Array(element), _) => format!("{}[]", element.format(typmod)),
            (Type::Bpchar, None) => self.catalog_name().into(),
            (Type::Bit, None) => "\"bit\"".into(),
            (_, None) => self.to_string(),
            (Type::Interval, Some((digits, _))) => {
                let fields = match Self::interval_fields(typmod)[..] {
                    [] => String::new(),
                    [only] => format!(" {only}"),
                    [first, .., last] => format!(" {first} to {last}"),
                };
                if typmod & 0xffff == INTERVAL_ALL_DIGITS {
                    format!("interval{fields}")
                } else {
                    format!("interval{fields}({digits})")
                }
            }
            (Type::Numeric, Some((precision, scale))) => format!("numeric({precision},{scale})"),
            (
                Type::Time | Type::TimeTz | Type::Timestamp | Type::TimestampTz,
                Some((digits, _)),
            ) => self.to_string().replacen(' ', &format!("({digits}) "), 1),
            (_, Some((length, _))) => format!("{self}({length})"),
        }
    }

    /// Adds the modifier to the name of an extension's type or array, which may be qualified.
    pub fn add_modifier(self, name: &str, typmod: i32) -> String {
        let element = name.trim_end_matches("[]");
        match self.element().unwrap_or(self).decode_typmod(typmod) {
            Some((length, _)) => format!("{element}({length}){}", &name[element.len()..]),
            None => name.to_owned(),
        }
    }

    /// The fields to which the modifier of an interval restricts it, if any, starting with the
    /// largest.
    pub fn interval_fields(typmod: i32) -> Vec<&'static str> {
        let is_listed = |bit: i32| {
            typmod & INTERVAL_ALL_FIELDS != INTERVAL_ALL_FIELDS && typmod >> 16 & 1 << bit != 0
        };
        INTERVAL_FIELDS
            .iter()
            .filter(|(bit, _)| is_listed(*bit))
            .map(|(_, name)| *name)
            .collect()
    }

    /// Resolves a name in `pg_type` with the modifiers that PostgreSQL's grammar gives it.
    pub fn with_modifiers(name: &str, modifiers: &[i32]) -> Result<(Type, i32)> {
        match (Self::from_name(name), modifiers) {
            (Some(Type::Interval), &[fields @ 1..=0x7fff]) => {
                Ok((Type::Interval, fields << 16 | INTERVAL_ALL_DIGITS))
            }
            (Some(Type::Interval), &[fields @ 1..=0x7fff, digits @ (0..)]) => {
                Ok((Type::Interval, fields << 16 | digits.min(6)))
            }
            (Some(ty), _) => Ok((ty, ty.element().unwrap_or(ty).encode_typmod(modifiers)?)),
            (None, _) if UNSUPPORTED.split(' ').any(|known| known == name) => {
                Err(Error::unsupported(format_args!("type {name}")))
            }
            (None, _) => Err(error!(UNDEFINED_OBJECT, "type \"{name}\" does not exist")),
        }
    }

    /// Parses any SQL spelling of a type into the type and its modifier.
    pub fn parse(sql: &str) -> Result<(Type, i32)> {
        let invalid = || error!(SYNTAX_ERROR, "invalid type name \"{sql}\"");
        let lower = sql.trim().to_ascii_lowercase();
        let array_suffix = lower.find(" array").or_else(|| lower.find('['));

        let mut name = lower[..array_suffix.unwrap_or(lower.len())].to_owned();
        let mut modifiers = Vec::new();
        if let Some((head, rest)) = name.split_once('(') {
            let (list, tail) = rest.split_once(')').ok_or_else(invalid)?;
            modifiers = list
                .split(',')
                .map(|item| item.trim().parse().map_err(|_| invalid()))
                .collect::<Result<_>>()?;
            name = format!("{head} {tail}");
        }
        let (ty, typmod) = Self::resolve(
            &name.split_whitespace().collect::<Vec<_>>().join(" "),
            &modifiers,
        )?;
        Ok((
            if array_suffix.is_some() {
                ty.array()?
            } else {
                ty
            },
            typmod,
        ))
    }

    fn resolve(spelling: &str, modifiers: &[i32]) -> Result<(Type, i32)> {
        let name = match (spelling, modifiers) {
            ("float", [1..=24]) => return Ok((Type::Float4, NO_TYPMOD)),
            ("float", [] | [25..=53]) => return Ok((Type::Float8, NO_TYPMOD)),
            ("float", _) => {
                return Err(error!(
                    INVALID_PARAMETER_VALUE,
                    "precision for type float must be between 1 and 53 bits"
                ));
            }
            ("char" | "character" | "nchar", []) => return Self::resolve("bpchar", &[1]),
            ("char" | "nchar", _) => "bpchar",
            ("char varying", _) => "varchar",
            ("int", _) => "int4",
            ("dec" | "decimal", _) => "numeric",
            _ => spelling
                .trim_start_matches("pg_catalog.")
                .trim_start_matches("\"pg_catalog\".")
                .trim_matches('"'),
        };
        match Self::from_name(name).or_else(|| Self::all().find(|ty| ty.to_string() == spelling)) {
            Some(ty) => Ok((ty, ty.encode_typmod(modifiers)?)),
            None if name.starts_with("interval ")
                || UNSUPPORTED.split(' ').any(|known| known == name) =>
            {
                Err(Error::unsupported(format_args!("type {spelling}")))
            }
            None => Err(error!(UNDEFINED_OBJECT, "type \"{name}\" does not exist")),
        }
    }

    fn encode_typmod(self, modifiers: &[i32]) -> Result<i32> {
        match (self, modifiers) {
            (_, []) => Ok(NO_TYPMOD),
            (Type::Varchar | Type::Bpchar, [length @ 1..=MAX_DECLARED_LENGTH]) => {
                Ok(length + TYPMOD_OFFSET)
            }
            (Type::Bit | Type::VarBit, &[length @ 1..=MAX_DECLARED_LENGTH]) => Ok(length),
            (Type::Varchar | Type::Bpchar | Type::Bit | Type::VarBit, _) => Err(error!(
                INVALID_PARAMETER_VALUE,
                "length for type {self} must be between 1 and {MAX_DECLARED_LENGTH}"
            )),
            (Type::Vector | Type::HalfVector, _) => crate::vector::encode_typmod(modifiers),
            (Type::Numeric, &[precision]) => self.encode_typmod(&[precision, 0]),
            (Type::Numeric, [precision @ 1..=1000, scale @ -1000..=1000]) => {
                Ok(((precision << 16) | (scale & 0x7ff)) + TYPMOD_OFFSET)
            }
            (Type::Numeric, _) => Err(error!(
                INVALID_PARAMETER_VALUE,
                "NUMERIC precision must be between 1 and 1000, and scale between -1000 and 1000"
            )),
            (
                Type::Time | Type::TimeTz | Type::Timestamp | Type::TimestampTz,
                &[digits @ (0..)],
            ) => Ok(digits.min(6)),
            (Type::Interval, &[digits @ (0..)]) => Ok(INTERVAL_ALL_FIELDS | digits.min(6)),
            _ => Err(error!(
                SYNTAX_ERROR,
                "invalid type modifier for type {self}"
            )),
        }
    }
}

impl Serialize for Type {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.is_user_defined() {
            serializer.serialize_str(&format!("#{}", self.oid()))
        } else {
            serializer.serialize_str(&self.catalog_name())
        }
    }
}

impl<'de> Deserialize<'de> for Type {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        if let Some(Ok(oid)) = name.strip_prefix('#').map(str::parse::<u32>) {
            return Ok(Type::Unresolved(oid));
        }
        Type::from_name(&name)
            .ok_or_else(|| serde::de::Error::custom(format_args!("unknown type {name}")))
    }
}
