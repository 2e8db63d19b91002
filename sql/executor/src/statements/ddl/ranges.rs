//! User-defined range types. All are continuous, and order their bounds as the subtype does.

use sql_planner::binder::bind_type;
use sql_planner::objects::Definition;
use sql_syntax::ast::{self, Node};
use sql_types::{Error, Result, Type};

use super::Editor;
use super::text_search::names;
use crate::syntax::{Name, reject, text};

impl Editor {
    pub(super) async fn create_range(&mut self, create: &ast::CreateRangeStmt) -> Result<()> {
        let mut subtype = None;
        let mut collation = self.catalog().locale().collation;
        for option in &create.params {
            match option.defname.as_str() {
                "subtype" => subtype = Some(self.subtype(&option.arg)?),
                "collation" => {
                    collation = self
                        .declared_collation(&names(&option.arg)?)?
                        .unwrap_or(collation);
                }
                // The first only guides PostgreSQL's planner. Every dump has the second.
                "subtype_diff" | "multirange_type_name" => {}
                name @ ("canonical" | "subtype_opclass") => {
                    return Err(Error::unsupported(format_args!("a range type with {name}")));
                }
                name => bail!(SYNTAX_ERROR, "type attribute \"{name}\" not recognized"),
            }
        }
        let Some(subtype) = subtype else {
            bail!(SYNTAX_ERROR, "type attribute \"subtype\" is required");
        };
        reject(&[(
            subtype.is_collatable() && !collation.is_bytewise(),
            "a range type with a linguistic collation",
        )])?;
        let name = Name::from_parts(&create.type_name)?;
        let object = self.new_type(&name, Definition::Range(subtype)).await?;
        self.save_under_new_name(object).await
    }

    fn subtype(&self, name: &Node) -> Result<Type> {
        let (ty, _) = match name {
            Node::TypeName(name) => bind_type(name, &*self.context)?,
            _ => bind_type(&*sql_syntax::parse_type(&text(name)?)?, &*self.context)?,
        };
        ensure!(
            !ty.is_pseudo(),
            DATATYPE_MISMATCH,
            "range subtype cannot be {ty}"
        );
        ensure!(
            ty.is_ordered(),
            UNDEFINED_OBJECT,
            "data type {ty} has no default operator class for access method \"btree\""
        );
        reject(&[(
            ty.is_user_defined() || ty.is_extension(),
            "a range of a type that is not built in",
        )])?;
        Ok(ty)
    }
}
