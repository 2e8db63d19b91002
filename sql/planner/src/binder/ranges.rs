//! The constructors of user-defined range types, which have the names of their types.

use sql_syntax::ast;
use sql_types::{CastContext, Error, Result, Type, can_cast, sqlstate};

use super::fields::typed_call;
use super::{Binder, bind_type};
use crate::Expr;
use crate::definition::OID_SCHEMA;

impl Binder<'_> {
    /// `None` unless the call has the name of such a type, and the arguments of its constructor.
    pub(super) fn range_constructor(&mut self, call: &ast::FuncCall) -> Result<Option<Expr>> {
        let Some((range, subtype)) = self.constructed_range(call)? else {
            return Ok(None);
        };
        let given = self.exprs(&call.args)?;
        let mut args = Vec::new();
        for (value, ty) in given.into_iter().zip([subtype, subtype, Type::Text]) {
            if !can_cast(value.ty, ty, CastContext::Implicit) {
                return Err(Error::new(
                    sqlstate::UNDEFINED_FUNCTION,
                    format!("function {range} takes {ty}, not {}", value.ty),
                ));
            }
            args.push(self.coerce(value, ty)?);
        }
        self.note(|notes| _ = notes.callees.insert(call.location.0, (range.oid(), false)));
        typed_call("range_construct", args, range).map(Some)
    }

    fn constructed_range(&self, call: &ast::FuncCall) -> Result<Option<(Type, Type)>> {
        let (qualifier, name) = call.funcname.split()?;
        let objects = self.catalog.objects();
        let stored = name.parse().ok().filter(|_| qualifier == Some(OID_SCHEMA));
        let mut candidates = objects
            .named(name)
            .chain(stored.and_then(|oid| objects.get(oid)));
        if !matches!(call.args.len(), 2 | 3) || candidates.all(|own| own.subtype().is_none()) {
            return Ok(None);
        }
        let name = ast::TypeName {
            names: call.funcname.clone(),
            ..ast::TypeName::default()
        };
        // The type may be outside the search path, and a function of its name inside.
        let found = bind_type(&name, self.catalog).ok();
        Ok(found.and_then(|(range, _)| Some((range, range.subtype()?))))
    }
}
