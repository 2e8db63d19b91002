//! User-defined operators. Each is another name for a function with one or two parameters.

use sql_planner::binder::bind_type;
use sql_planner::objects::{Definition, Object, RoutineKind};
use sql_syntax::ast::{self, Node};
use sql_types::{Error, Result, Type};

use super::Editor;
use super::objects::call_label;
use crate::syntax::{Name, text};

/// These only guide PostgreSQL's planner.
const HINTS: [&str; 6] = [
    "commutator",
    "negator",
    "restrict",
    "join",
    "hashes",
    "merges",
];

impl Editor {
    pub(super) async fn create_operator(&mut self, create: &ast::DefineStmt) -> Result<()> {
        let mut operands = [None, None];
        let mut function = None;
        for option in &create.definition {
            match (option.defname.as_str(), &option.arg) {
                (side @ ("leftarg" | "rightarg"), Node::TypeName(name)) => {
                    let (ty, _) = bind_type(name, &*self.context)?;
                    operands[usize::from(side == "rightarg")] = Some(ty);
                }
                ("function" | "procedure", Node::TypeName(name)) => {
                    function = Some(name.names.clone())
                }
                ("function" | "procedure", name) => function = Some(ast::Names(vec![text(name)?])),
                (hint, _) if HINTS.contains(&hint) => {}
                (other, _) => {
                    return Err(Error::unsupported(format!("the operator option {other}")));
                }
            }
        }
        let (Some(function), Some(_)) = (function, operands[1]) else {
            bail!(
                INVALID_FUNCTION_DEFINITION,
                "an operator needs a function and a right argument type"
            );
        };
        let types = Vec::from_iter(operands.into_iter().flatten());
        let callee = self.operator_function(&function, &types)?;
        let name = Name::from_parts(&create.defnames)?;
        let schema = self.creation_schema(&name).await?;
        let operator = self
            .new_object(&schema, &name.name, None, Definition::Operator(callee))
            .await?;
        self.save_under_new_name(operator).await
    }

    fn operator_function(&self, names: &ast::Names, types: &[Type]) -> Result<u32> {
        let mut routines = self.routines_named(names)?.into_iter();
        let found =
            routines.find(|(_, own)| own.kind == RoutineKind::Function && own.signature() == types);
        let Some((object, _)) = found else {
            let label = call_label(&names.join("."), types);
            return Err(
                error!(UNDEFINED_FUNCTION, "function {label} does not exist")
                    .with_hint("An operator needs a user-defined function."),
            );
        };
        self.require_execute(object)?;
        Ok(object.oid)
    }

    pub(super) fn find_operator(&self, name: &ast::ObjectWithArgs) -> Result<Object> {
        let types = self.argument_types(name)?;
        let (qualifier, symbol) = name.objname.split()?;
        let objects = self.context.catalog().objects();
        for schema in sql_planner::Catalog::schemas(&*self.context, qualifier)? {
            let fits = |own: &Object| {
                own.schema == schema && objects.operands(own).as_ref() == Some(&types)
            };
            if let Some(found) = objects.named(symbol).find(|own| fits(own)) {
                return Ok(Object::clone(found));
            }
        }
        bail!(
            UNDEFINED_FUNCTION,
            "operator does not exist: {}",
            call_label(symbol, &types)
        )
    }
}
