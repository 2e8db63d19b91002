//! Reads the library's JSON. A node is an object whose only key is its kind, and a field with its
//! default value is left out.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::marker::PhantomData;

use serde::de::{
    Deserialize, DeserializeOwned, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor,
};
use sql_types::{Error, Result, sqlstate};

use crate::ast::{Location, Names, Node, Value};
use crate::database;

/// The deepest nesting of nodes. Everything that walks a tree recurses.
const MAX_DEPTH: usize = 4000;
/// Fields that do not affect the meaning of a statement.
const IGNORED: &[&str] = &[
    "location",
    "arg_location",
    "payload_location",
    "compression",
    "defaction",
    "initially_valid",
    "is_local",
    "jumble_args",
    "list_end",
    "list_start",
    "rexpr_list_end",
    "rexpr_list_start",
    "typemod",
    "version",
];
/// The names under which fields that are not declared are refused.
const CLAUSES: &[(&str, &str)] = &[
    ("constrrel", "FROM in a constraint trigger"),
    ("of_typename", "a typed table"),
    ("opclassopts", "a parameter of an operator class"),
    ("returning_clause", "RETURNING in MERGE"),
];

thread_local! {
    static DEPTH: Cell<usize> = const { Cell::new(0) };
    /// The cause of a failure, since a `serde` error holds only text.
    static FAILURE: RefCell<Option<Error>> = const { RefCell::new(None) };
}

pub(crate) fn too_deep() -> Error {
    Error::new(
        sqlstate::STATEMENT_TOO_COMPLEX,
        "statement is too complex: it is nested too deeply",
    )
}

pub(crate) fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    deserializer.disable_recursion_limit();
    DEPTH.set(0);
    T::deserialize(&mut deserializer).map_err(|cause| {
        FAILURE
            .take()
            .unwrap_or_else(|| Error::internal(format!("bad syntax tree: {cause}")))
    })
}

fn fail<T, E: serde::de::Error>(error: Error) -> Result<T, E> {
    FAILURE.set(Some(error));
    Err(E::custom("refused"))
}

/// Compares a name of the library with one of ours. They differ in case and underscores.
pub(crate) fn is_named(key: &str, name: &str) -> bool {
    fn letters(text: &str) -> impl Iterator<Item = u8> {
        text.trim_start_matches("r#")
            .bytes()
            .filter(|byte| *byte != b'_')
            .map(|byte| byte.to_ascii_lowercase())
    }
    letters(key).eq(letters(name))
}

/// A type that is read from an object, key by key.
pub(crate) trait Fields: Default + 'static {
    /// Returns false if the key is unknown.
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<bool, A::Error>;
}

pub(crate) fn object<'de, T: Fields, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    if DEPTH.replace(DEPTH.get() + 1) == MAX_DEPTH {
        return fail(too_deep());
    }
    let value = deserializer.deserialize_map(Object(PhantomData));
    DEPTH.set(DEPTH.get() - 1);
    value
}

struct Object<T>(PhantomData<T>);

impl<'de, T: Fields> Visitor<'de> for Object<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a node")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<T, A::Error> {
        let mut value = T::default();
        while let Some(key) = map.next_key::<&str>()? {
            if value.read(key, &mut map)? {
                continue;
            } else if key == "catalogname" {
                database::require_current(&map.next_value::<String>()?).or_else(fail)?;
                continue;
            } else if !IGNORED.contains(&key) {
                return fail(unsupported_clause(key));
            }
            map.next_value::<IgnoredAny>()?;
        }
        database::remove_qualifiers(&mut value).or_else(fail)?;
        Ok(value)
    }
}

fn unsupported_clause(key: &str) -> Error {
    match CLAUSES.iter().find(|(field, _)| is_named(key, field)) {
        Some((_, clause)) => Error::unsupported(clause),
        None => Error::unsupported(format_args!("the clause \"{key}\"")),
    }
}

/// Declares structs with the fields of the library's nodes, and a variant of `Node` for each one
/// after the semicolon.
macro_rules! nodes {
    ($($part:ident $part_fields:tt)* ; $($name:ident $fields:tt)*) => {
        $(nodes!(@struct $part $part_fields);)*
        $(nodes!(@struct $name $fields);)*

        /// An expression, `FROM` item, statement or option value.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub enum Node {
            /// An omitted child.
            #[default]
            None,
            Const(Box<Value>, Location),
            /// A word or string outside an expression.
            String(String),
            /// A number outside an expression, as written.
            Number(String),
            Boolean(bool),
            Star,
            List(Vec<Node>),
            /// A kind that is not implemented.
            Other(String),
            $($name(Box<$name>),)*
        }

        impl Walk for Node {
            fn walk(&self, visit: &mut dyn FnMut(&Node)) {
                visit(self);
                match self {
                    Node::List(items) => items.walk(visit),
                    $(Node::$name(node) => node.walk(visit),)*
                    _ => {}
                }
            }
        }

        impl $crate::decode::Fields for Node {
            fn read<'de, A: serde::de::MapAccess<'de>>(
                &mut self, kind: &str, map: &mut A
            ) -> Result<bool, A::Error> {
                *self = match $crate::decode::leaf(kind, map)? {
                    Some(leaf) => leaf,
                    $(
                        None
                            if $crate::decode::is_named(
                                kind, stringify!($name)
                            ) => Node::$name(map.next_value()?),
                    )*
                    None => map.next_value::<serde::de::IgnoredAny>().map(
                        |_| Node::Other(kind.to_owned())
                    )?,
                };
                Ok(true)
            }
        }
    };
    (@struct $name:ident { $($field:ident: $ty:ty),* $(,)? }) => {
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            $(pub $field: $ty),*
        }

        impl Walk for $name {
            fn walk(&self, visit: &mut dyn FnMut(&Node)) {
                $(self.$field.walk(visit);)*
            }
        }

        impl $crate::decode::Fields for $name {
            fn read<'de, A: serde::de::MapAccess<'de>>(
                &mut self, key: &str, map: &mut A
            ) -> Result<bool, A::Error> {
                // A field that the library declares as any node names the kind.
                if key.starts_with(char::is_uppercase)
                    && $crate::decode::is_named(key, stringify!($name)) {
                    *self = map.next_value()?;
                } $(else if $crate::decode::is_named(key, stringify!($field)) {
                    self.$field = map.next_value()?;
                })* else {
                    return Ok(false);
                }
                Ok(true)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::decode::object(deserializer)
            }
        }
    };
}

/// Declares enums with the library's names for their values. The first is the default.
macro_rules! choices {
    (
        $(
            $name:ident {
                $first:ident: $first_text:literal $(, $variant:ident: $text:literal)* $(,)?
            }
        )*
    ) => {$(
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
        pub enum $name {
            #[default]
            #[serde(rename = $first_text)]
            $first,
            $(#[serde(rename = $text)] $variant),*
        }

        impl Walk for $name {}
    )*};
}

pub(crate) use {choices, nodes};

/// The body of a constant or list. Zero and false are left out.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Leaf {
    ival: i32,
    boolval: bool,
    #[serde(alias = "fval", alias = "bsval")]
    sval: String,
    items: Vec<Node>,
}

#[derive(Default)]
struct Constant(Value, Location);

impl Fields for Constant {
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<bool, A::Error> {
        match key {
            "ival" => self.0 = Value::Integer(map.next_value::<Leaf>()?.ival),
            "fval" => self.0 = Value::Number(map.next_value::<Leaf>()?.sval),
            "sval" => self.0 = Value::String(map.next_value::<Leaf>()?.sval),
            "bsval" => self.0 = Value::Bits(map.next_value::<Leaf>()?.sval),
            "boolval" => self.0 = Value::Boolean(map.next_value::<Leaf>()?.boolval),
            "isnull" => self.0 = map.next_value::<bool>().map(|_| Value::Null)?,
            "location" => self.1 = map.next_value()?,
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl<'de> Deserialize<'de> for Constant {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        object(deserializer)
    }
}

/// Reads a node that has no struct, if it is one.
pub(crate) fn leaf<'de, A: MapAccess<'de>>(
    kind: &str,
    map: &mut A,
) -> Result<Option<Node>, A::Error> {
    let convert: fn(Leaf) -> Node = match kind {
        "A_Const" => {
            return map
                .next_value()
                .map(|Constant(value, location)| Some(Node::Const(Box::new(value), location)));
        }
        "String" => |leaf| Node::String(leaf.sval),
        "List" => |leaf| Node::List(leaf.items),
        "Integer" => |leaf| Node::Number(leaf.ival.to_string()),
        "Float" => |leaf| Node::Number(leaf.sval),
        "Boolean" => |leaf| Node::Boolean(leaf.boolval),
        "A_Star" => |_| Node::Star,
        _ => return Ok(None),
    };
    map.next_value().map(convert).map(Some)
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        object(deserializer)
    }
}

impl<'de> Deserialize<'de> for Names {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Names::of(&Vec::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("expected names"))
    }
}
