//! The field names that mark a table as a special reply type, such as `{err=…}` and `{map=…}`.
//!
//! The conversion functions hold these strings as upvalues, because creating a Lua string costs an
//! interning lookup.

use crate::lua::{Lua, upvalue};

/// A field name. The discriminant is the index of its upvalue. Upvalue 1 is a pointer whose meaning
/// depends on the function.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Err = 2,
    Ok,
    Double,
    BigNumber,
    Verbatim,
    Map,
    Set,
    Format,
    String,
    IgnoreErrorStats,
}

/// The first upvalue index after the names.
pub(crate) const FIRST_FREE_UPVALUE: i32 = Field::IgnoreErrorStats as i32 + 1;

const NAMES: [&str; 10] = [
    "err",
    "ok",
    "double",
    "big_number",
    "verbatim_string",
    "map",
    "set",
    "format",
    "string",
    "ignore_error_stats_update",
];

/// Pushes all names, to become upvalues 2 onward, and returns their count.
pub(crate) fn push_names(lua: Lua) -> i32 {
    for name in NAMES {
        lua.push_bytes(name.as_bytes());
    }
    NAMES.len() as i32
}

impl Field {
    /// Pushes the name. The running function must have the name upvalues.
    #[inline]
    pub(crate) fn push(self, lua: Lua) {
        lua.push_copy(upvalue(self as i32));
    }

    /// Pushes this field of the table at `index`.
    #[inline]
    pub(crate) fn get(self, lua: Lua, index: i32) {
        let table = lua.absolute(index);
        self.push(lua);
        lua.raw_get(table);
    }
}
