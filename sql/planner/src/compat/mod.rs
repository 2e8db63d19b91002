//! The released API, in terms of the [internal](crate::internal) one. The server uses none of it.
//!
//! The released values, columns and plans are exhaustive, and cannot hold all that the server
//! needs. They are declared here as 0.2.0 had them. A released function converts its arguments,
//! calls its internal counterpart and converts the result. A program may pass a converted plan
//! back, so no conversion may lose anything.

/// Converts structs whose counterparts have the same fields.
macro_rules! same_fields {
    ($($name:ident { $($field:ident),* })*) => {$(
        impl Released for $name {
            type Internal = internal::$name;

            fn to_internal(&self) -> internal::$name {
                internal::$name { $($field: self.$field.to_internal()),* }
            }

            fn from_internal(value: &internal::$name) -> Self {
                Self { $($field: Released::from_internal(&value.$field)),* }
            }
        }
    )*};
}

/// Converts an enum whose counterpart has the listed variants too. The two lists of match arms
/// convert any others.
macro_rules! same_variants {
    (
        $name:ident { $($variant:ident $(($($item:ident),*))?),* }
        $(
            to_internal { $($released:pat => $to:expr),* }
            from_internal { $($internal:pat => $from:expr),* }
        )?
    ) => {
        impl Released for $name {
            type Internal = internal::$name;

            fn to_internal(&self) -> internal::$name {
                match self {
                    $(Self::$variant $(($($item),*))? => {
                        internal::$name::$variant $(($($item.to_internal()),*))?
                    })*
                    $($($released => $to,)*)?
                }
            }

            fn from_internal(value: &internal::$name) -> Self {
                match value {
                    $(internal::$name::$variant $(($($item),*))? => {
                        Self::$variant $(($(Released::from_internal($item)),*))?
                    })*
                    $($($internal => $from,)*)?
                }
            }
        }
    };
}

pub(crate) mod evaluation;
pub(crate) mod expr;
pub(crate) mod plan;
pub mod schema;
pub(crate) mod statement;
pub(crate) mod syntax;

use sql_types::compat::Released;

use crate::internal::{self, Access, Comparison, JoinKind, OutputColumn, SetKind};

macro_rules! unchanged {
    ($($ty:ty),*) => {$(
        impl Released for $ty {
            type Internal = Self;

            fn to_internal(&self) -> Self {
                Clone::clone(self)
            }

            fn from_internal(value: &Self) -> Self {
                Clone::clone(value)
            }
        }
    )*};
}

unchanged!(Access, Comparison, JoinKind, SetKind);

impl Released for OutputColumn {
    type Internal = internal::OutputColumn;

    fn to_internal(&self) -> Self {
        self.clone()
    }

    fn from_internal(column: &Self) -> Self {
        Self {
            ty: Released::from_internal(&column.ty),
            ..column.clone()
        }
    }
}
