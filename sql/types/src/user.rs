//! Enums, composite types and domains.
//!
//! A [`Type`] is `Copy` and has no lifetime, so each distinct definition is kept until the process
//! ends. Altering a type makes a new one that compares equal to the old.

use std::collections::HashMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{LazyLock, PoisonError, RwLock};

use crate::error::{ensure, error};
use crate::internal::{Datum, Field, NO_TYPMOD, Result, Type};

/// The OID of an array type is that of its user-defined element plus this.
pub const ARRAY_OID_OFFSET: u32 = 1 << 30;
const DEFINITION_BYTES_MAX: usize = 256 << 20;

/// One version of a user-defined type.
pub struct UserType {
    /// A table's row type has the OID of the table. The result of a function with several columns
    /// has that of `record`.
    pub oid: u32,
    /// The name without its schema.
    pub name: String,
    /// What its values are.
    pub kind: UserKind,
    pub(crate) array_name: String,
    number: usize,
}

/// The structure of a user-defined type.
#[derive(Debug)]
pub enum UserKind {
    /// Labels in ascending order. A value is the number beside its label, which never changes.
    Enum(Vec<(String, f64)>),
    /// `None` for a dropped attribute.
    Composite(Vec<Option<Attribute>>),
    /// The underlying type and its modifier. Only declarations have a domain type; expressions have
    /// its [base](Type::base).
    Domain(Type, i32),
    /// Read from a catalog record, and not yet looked up.
    Unresolved,
}

/// A field of a composite type.
#[derive(Clone, Debug)]
pub struct Attribute {
    /// The name.
    pub name: String,
    /// The declared type.
    pub ty: Type,
    /// Its modifier.
    pub typmod: i32,
}

#[derive(Default)]
struct Definitions {
    by_content: HashMap<String, Type>,
    by_number: Vec<&'static Type>,
    bytes: usize,
}

static DEFINITIONS: LazyLock<RwLock<Definitions>> = LazyLock::new(RwLock::default);

impl UserType {
    fn identity(&self) -> (u32, usize) {
        (
            self.oid,
            if self.oid == Type::Record.oid() {
                self.number
            } else {
                0
            },
        )
    }

    pub(crate) fn array(&self) -> Type {
        Type::Array(
            DEFINITIONS
                .read()
                .unwrap_or_else(PoisonError::into_inner)
                .by_number[self.number],
        )
    }
}

impl PartialEq for UserType {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for UserType {}

impl PartialOrd for UserType {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for UserType {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.identity().cmp(&other.identity())
    }
}

impl Hash for UserType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.oid.hash(state);
    }
}

impl fmt::Debug for UserType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.name, self.number)
    }
}

#[doc(hidden)]
impl Type {
    /// The type with this definition.
    pub fn define(oid: u32, name: &str, kind: UserKind) -> Type {
        let content = format!("{oid} {name:?} {kind:?}");
        let definitions = &mut *DEFINITIONS.write().unwrap_or_else(PoisonError::into_inner);
        *definitions
            .by_content
            .entry(content)
            .or_insert_with_key(|content| {
                let number = definitions.by_number.len();
                let array_name = format!("_{}", &name[..name.floor_char_boundary(62)]);
                let ty = Type::User(Box::leak(Box::new(UserType {
                    oid,
                    name: name.to_owned(),
                    kind,
                    array_name,
                    number,
                })));
                definitions.bytes += size_of::<UserType>() + 3 * content.len();
                definitions.by_number.push(Box::leak(Box::new(ty)));
                ty
            })
    }

    /// Statements call this before they make new definitions. Loading a catalog does not.
    pub fn check_capacity() -> Result<()> {
        let fits = DEFINITIONS
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .bytes
            < DEFINITION_BYTES_MAX;
        ensure!(
            fits,
            PROGRAM_LIMIT_EXCEEDED,
            "the type definitions used since the server started exceed {} MiB",
            DEFINITION_BYTES_MAX >> 20
        );
        Ok(())
    }

    /// An anonymous record whose fields are known.
    pub fn record_of(fields: impl IntoIterator<Item = (String, Type)>) -> Type {
        let attributes = fields.into_iter().map(|(name, ty)| {
            Some(Attribute {
                name,
                ty,
                typmod: NO_TYPMOD,
            })
        });
        Type::define(
            Type::Record.oid(),
            "record",
            UserKind::Composite(attributes.collect()),
        )
    }

    /// The definition of this type or of its elements, if a user made it.
    pub fn user_type(self) -> Option<&'static UserType> {
        match self {
            Type::User(user) | Type::Array(&Type::User(user)) => Some(user),
            _ => None,
        }
    }

    /// Differs between the versions of a user-defined type, which compare equal.
    pub fn version(self) -> Option<usize> {
        self.user_type().map(|user| user.number)
    }

    /// A negative number that stands for a user-defined type within this process, or else the OID.
    pub(crate) fn transient_id(self) -> i64 {
        self.version().map_or(self.oid().into(), |number| {
            -1 - 2 * number as i64 - i64::from(matches!(self, Type::Array(_)))
        })
    }

    pub(crate) fn from_transient_id(id: i64) -> Option<Type> {
        let Ok(code) = usize::try_from(!id) else {
            return Type::from_oid(id.try_into().ok()?);
        };
        let ty = **DEFINITIONS
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .by_number
            .get(code / 2)?;
        if code % 2 == 0 {
            Some(ty)
        } else {
            ty.array().ok()
        }
    }

    /// The type without domains.
    pub fn base(self) -> Type {
        self.base_with(NO_TYPMOD).0
    }

    /// The type without domains, and the modifier that applies to it.
    pub fn base_with(self, typmod: i32) -> (Type, i32) {
        let Some(&UserType {
            kind: UserKind::Domain(inner, own),
            ..
        }) = self.user_type()
        else {
            return (self, typmod);
        };
        let (base, typmod) = inner.base_with(own);
        (
            if matches!(self, Type::Array(_)) {
                base.array().unwrap_or(base)
            } else {
                base
            },
            typmod,
        )
    }

    /// The fields of a composite type.
    pub fn attributes(self) -> Option<impl Iterator<Item = &'static Attribute> + Clone> {
        if let Type::User(UserType {
            kind: UserKind::Composite(attributes),
            ..
        }) = self
        {
            Some(attributes.iter().flatten())
        } else {
            None
        }
    }

    /// The labels of an enum, each with its value.
    pub fn labels(self) -> Option<&'static [(String, f64)]> {
        if let Type::User(UserType {
            kind: UserKind::Enum(labels),
            ..
        }) = self
        {
            Some(labels)
        } else {
            None
        }
    }

    /// Whether values are rows.
    pub fn is_row(self) -> bool {
        self == Type::Record || self.attributes().is_some()
    }

    /// Whether `test` holds for this type or for any from which it is built.
    pub fn contains(self, test: &dyn Fn(Type) -> bool) -> bool {
        test(self)
            || match self {
                Type::Array(element) => element.contains(test),
                Type::User(UserType {
                    kind: UserKind::Domain(inner, _),
                    ..
                }) => inner.contains(test),
                _ => self
                    .attributes()
                    .is_some_and(|mut fields| fields.any(|field| field.ty.contains(test))),
            }
    }

    /// Whether a value may have to meet the constraints of a domain.
    pub fn has_domain(self) -> bool {
        self.user_type().is_some() && self.contains(&|ty| ty.base() != ty)
    }

    /// Builds a value of a composite type. Missing fields are NULL.
    pub fn compose(self, values: impl IntoIterator<Item = Datum>) -> Datum {
        let fields = self
            .attributes()
            .into_iter()
            .flatten()
            .zip(values.into_iter().chain(std::iter::repeat(Datum::Null)));
        Datum::Record(
            fields
                .map(|(field, value)| Field {
                    name: field.name.as_str().into(),
                    ty: field.ty.base(),
                    value,
                })
                .collect(),
        )
    }

    pub(crate) fn parse_label(self, text: &str) -> Result<Datum> {
        let found = self
            .labels()
            .unwrap_or_default()
            .iter()
            .find(|(label, _)| label == text);
        found.map(|(_, order)| Datum::Float(*order)).ok_or_else(|| {
            error!(
                INVALID_TEXT_REPRESENTATION,
                "invalid input value for enum {self}: \"{text}\""
            )
        })
    }

    /// The label of an enum's value.
    pub fn label(self, order: f64) -> Option<&'static str> {
        let labels = self.labels()?;
        labels
            .binary_search_by(|(_, own)| own.total_cmp(&order))
            .ok()
            .map(|position| labels[position].0.as_str())
    }

    /// In a table, a composite value is an array with one item for each attribute, so that altering
    /// its type does not change it.
    pub fn to_stored(self, value: &Datum) -> Datum {
        match (self.base(), value) {
            (
                Type::User(UserType {
                    kind: UserKind::Composite(attributes),
                    ..
                }),
                Datum::Record(fields),
            ) => {
                let mut fields = fields.iter();
                Datum::Array(
                    attributes
                        .iter()
                        .map(|slot| {
                            slot.as_ref()
                                .and_then(|own| Some(own.ty.to_stored(&fields.next()?.value)))
                                .into()
                        })
                        .collect(),
                )
            }
            (Type::Array(element @ Type::User(_)), _) => value
                .map_items(|item| Ok(element.to_stored(item)))
                .unwrap_or_default(),
            _ => value.clone(),
        }
    }

    /// The inverse of [`Type::to_stored`].
    pub fn restore(self, value: &Datum) -> Datum {
        match (self.base(), value) {
            (
                ty @ Type::User(UserType {
                    kind: UserKind::Composite(attributes),
                    ..
                }),
                Datum::Array(items),
            ) => ty.compose(
                attributes
                    .iter()
                    .zip(items.iter())
                    .filter_map(|(slot, item)| Some(slot.as_ref()?.ty.restore(item))),
            ),
            (Type::Array(element @ Type::User(_)), _) => value
                .map_items(|item| Ok(element.restore(item)))
                .unwrap_or_default(),
            _ => value.clone(),
        }
    }
}
