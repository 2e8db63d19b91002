//! The released API, in terms of the [internal](crate::internal) one. The server uses none of it.
//!
//! The released [`Datum`](crate::Datum) cannot get a variant. It therefore has an internal
//! counterpart, and so has each type that holds or takes one. A released function converts its
//! arguments, calls its counterpart and converts the result. The other SQL crates do the same, with
//! the trait that is defined here.

pub(crate) mod datum;
pub mod encoding;
pub(crate) mod env;
pub(crate) mod function;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

pub use self::env::EnvAdapter;
use crate::internal::TypeArena;
use crate::{Budget, Datum, Result, Type};

/// A released type that converts to its internal counterpart and back, without loss.
pub trait Released: Sized {
    type Internal;

    fn to_internal(&self) -> Self::Internal;

    fn from_internal(internal: &Self::Internal) -> Self;
}

pub fn all_to_internal<T: Released>(items: &[T]) -> Vec<T::Internal> {
    items.iter().map(T::to_internal).collect()
}

pub fn all_from_internal<T: Released>(items: &[T::Internal]) -> Vec<T> {
    items.iter().map(T::from_internal).collect()
}

/// A program may hold a copy of a type for ever, so one that it has seen is never freed.
impl Released for Type {
    type Internal = Type;

    fn to_internal(&self) -> Type {
        *self
    }

    fn from_internal(internal: &Type) -> Type {
        TypeArena::permanent().keep([*internal]);
        *internal
    }
}

macro_rules! unchanged {
    ($($ty:ty),*) => {$(
        impl Released for $ty {
            type Internal = Self;

            fn to_internal(&self) -> Self {
                Clone::clone(self)
            }

            fn from_internal(internal: &Self) -> Self {
                Clone::clone(internal)
            }
        }
    )*};
}

unchanged!(bool, i32, u32, usize, String, Arc<str>);

impl<T: Released> Released for Vec<T> {
    type Internal = Vec<T::Internal>;

    fn to_internal(&self) -> Self::Internal {
        all_to_internal(self)
    }

    fn from_internal(internal: &Self::Internal) -> Self {
        all_from_internal(internal)
    }
}

impl<T: Released> Released for Option<T> {
    type Internal = Option<T::Internal>;

    fn to_internal(&self) -> Self::Internal {
        self.as_ref().map(T::to_internal)
    }

    fn from_internal(internal: &Self::Internal) -> Self {
        internal.as_ref().map(T::from_internal)
    }
}

impl<T: Released> Released for Box<T> {
    type Internal = Box<T::Internal>;

    fn to_internal(&self) -> Self::Internal {
        Box::new(T::to_internal(self))
    }

    fn from_internal(internal: &Self::Internal) -> Self {
        Box::new(T::from_internal(internal))
    }
}

impl<T: Released> Released for Arc<T> {
    type Internal = Arc<T::Internal>;

    fn to_internal(&self) -> Self::Internal {
        Arc::new(T::to_internal(self))
    }

    fn from_internal(internal: &Self::Internal) -> Self {
        Arc::new(T::from_internal(internal))
    }
}

impl<T: Released> Released for [T; 2] {
    type Internal = [T::Internal; 2];

    fn to_internal(&self) -> Self::Internal {
        self.each_ref().map(T::to_internal)
    }

    fn from_internal(internal: &Self::Internal) -> Self {
        internal.each_ref().map(T::from_internal)
    }
}

impl<A: Released, B: Released> Released for (A, B) {
    type Internal = (A::Internal, B::Internal);

    fn to_internal(&self) -> Self::Internal {
        (self.0.to_internal(), self.1.to_internal())
    }

    fn from_internal(internal: &Self::Internal) -> Self {
        (A::from_internal(&internal.0), B::from_internal(&internal.1))
    }
}

impl Type {
    /// The name in `pg_type`, such as `int4` or `_int4`. That of a user-defined type stays in
    /// memory until the process ends.
    pub fn name(self) -> &'static str {
        static NAMES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
        let name = match self.catalog_name() {
            Cow::Borrowed(builtin) => return builtin,
            Cow::Owned(name) => name,
        };
        let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(&known) = names.get(name.as_str()) {
            return known;
        }
        let name: &'static str = name.leak();
        names.insert(name);
        name
    }
}

impl Budget {
    /// Reserves the size of a row.
    pub fn charge(&mut self, row: &[Datum]) -> Result<()> {
        self.charge_row(&all_to_internal(row))
    }

    /// Releases the size of a row, or what is left of the reservation.
    pub fn release(&mut self, row: &[Datum]) {
        self.release_row(&all_to_internal(row));
    }
}
