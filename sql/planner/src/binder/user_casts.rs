//! Applies the casts that users have defined.

use sql_types::{CastContext, NO_TYPMOD, Result, Type, can_cast};

use super::Binder;
use crate::Expr;

impl Binder<'_> {
    /// Converts a value with a user-defined cast, if one is allowed in `context`. Otherwise it
    /// returns the value unchanged.
    pub(super) fn apply_user_cast(
        &mut self,
        value: Expr,
        ty: Type,
        context: CastContext,
    ) -> Result<Expr> {
        let target = ty.base();
        let catalog = self.catalog;
        let found = catalog.objects().cast(value.ty.base(), target);
        let Some((oid, cast)) = found.filter(|(_, cast)| cast.context() <= context) else {
            return Ok(value);
        };
        // A cast that replaces a built-in one must not change the definitions from before it.
        let is_later = self.is_stored && !self.stored_casts.contains(&oid);
        if is_later && can_cast(value.ty, target, context) {
            return Ok(value);
        }
        let location = value.location;
        if context != CastContext::Explicit {
            self.note_cast(location, value.ty, target);
        }
        self.note(|notes| _ = notes.user_casts.insert(oid));
        // A stored definition shows the cast, and not the conversions that implement it.
        let notes = self.notes.take();
        let converted = match cast.function {
            Some(function) => self.call_by_oid(function, None, vec![value]),
            None => self
                .build_cast(value, Type::Text, NO_TYPMOD, false)
                .and_then(|text| self.build_cast(text, target, NO_TYPMOD, false)),
        };
        self.notes = notes;
        converted
    }
}
