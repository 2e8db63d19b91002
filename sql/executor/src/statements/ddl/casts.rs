//! User-defined casts, which call a function or go through text.

use sql_planner::binder::bind_type;
use sql_planner::objects::{Cast, Definition, Object, RoutineKind};
use sql_syntax::ast::{self, Node};
use sql_types::{CastContext, Error, Result, Type, can_cast, cast_is_noop};

use super::Editor;
use crate::catalog::stored::type_reference;

impl Editor {
    pub(super) async fn create_cast(&mut self, create: &ast::CreateCastStmt) -> Result<()> {
        let (source, _) = bind_type(&create.sourcetype, &*self.context)?;
        let (target, _) = bind_type(&create.targettype, &*self.context)?;
        ensure!(
            !source.is_pseudo() && !target.is_pseudo(),
            WRONG_OBJECT_TYPE,
            "a cast cannot have a pseudo-type"
        );
        self.require_cast_owner(source, target)?;
        ensure!(
            source != target,
            INVALID_OBJECT_DEFINITION,
            "source data type and target data type are the same"
        );
        let function = match &create.func {
            Some(name) => Some(self.cast_function(name, source, target)?),
            None if create.inout => None,
            None => {
                return Err(Error::unsupported("a cast WITHOUT FUNCTION")
                    .with_hint("WITH INOUT converts the value through its text."));
            }
        };
        ensure!(
            !has_builtin_cast(source, target)
                && self.catalog().objects().cast(source, target).is_none(),
            DUPLICATE_OBJECT,
            "cast from type {source} to type {target} already exists"
        );
        let context = match create.context.as_str() {
            "COERCION_IMPLICIT" => 'i',
            "COERCION_ASSIGNMENT" => 'a',
            _ => 'e',
        };
        let definition = Definition::Cast(Cast {
            source,
            target,
            context,
            function,
        });
        let name = Cast::name(source, target);
        let object = self.new_object("", &name, None, definition).await?;
        self.save_object(object).await
    }

    fn cast_function(&self, name: &ast::ObjectWithArgs, source: Type, target: Type) -> Result<u32> {
        let object = self.find_routine("FUNCTION", name)?;
        let fits = object.routine().is_some_and(|routine| {
            let takes_source = matches!(
                routine.signature()[..],
                [only] if cast_is_noop(source.base(), only.base())
            );
            let returns_target = cast_is_noop(routine.result.base(), target.base());
            let is_scalar = routine.kind == RoutineKind::Function && !routine.returns_set;
            takes_source && returns_target && is_scalar
        });
        ensure!(
            fits,
            INVALID_OBJECT_DEFINITION,
            "the function of this cast must take only {source} and return {target}"
        );
        self.require_execute(&object)?;
        Ok(object.oid)
    }

    /// `types` is the list of its source and target.
    pub(super) fn owned_cast(&self, types: &Node) -> Result<Object> {
        let [Node::TypeName(source), Node::TypeName(target)] = types.items() else {
            return Err(types.unsupported());
        };
        let (source, _) = bind_type(source, &*self.context)?;
        let (target, _) = bind_type(target, &*self.context)?;
        let objects = self.context.catalog().objects();
        let found = objects.cast(source, target);
        let Some(object) = found.and_then(|(oid, _)| objects.get(oid)) else {
            bail!(
                UNDEFINED_OBJECT,
                "cast from type {source} to type {target} does not exist"
            );
        };
        self.require_cast_owner(source, target)?;
        Ok(Object::clone(object))
    }

    /// A cast changes the statements of every user, so only a superuser may add one between
    /// built-in types.
    fn require_cast_owner(&self, source: Type, target: Type) -> Result<()> {
        let owns = |ty| {
            let list = type_reference(ty).and_then(|oid| self.context.catalog().access_list(oid));
            list.is_some_and(|list| self.context.acts_as(&list.owner))
        };
        ensure!(
            self.context.is_superuser() || owns(source) || owns(target),
            INSUFFICIENT_PRIVILEGE,
            "must be owner of type {source} or type {target}"
        );
        Ok(())
    }
}

/// A user's cast can replace those that every type has to and from text, and those of arrays.
fn has_builtin_cast(source: Type, target: Type) -> bool {
    let is_generic = |ty: Type| ty.is_string() || ty.element().is_some();
    let context = if is_generic(source) || is_generic(target) {
        CastContext::Implicit
    } else {
        CastContext::Explicit
    };
    can_cast(source, target, context)
}
