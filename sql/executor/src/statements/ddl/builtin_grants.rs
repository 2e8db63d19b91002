//! `GRANT` and `REVOKE` on built-in objects.
//!
//! Their privileges are fixed: every role has the same ones. A statement that agrees with those
//! succeeds and stores nothing, and one that would change them is refused.

use sql_planner::acl::{PUBLIC, SCHEMA_PRIVILEGES, TABLE_PRIVILEGES};
use sql_planner::binder::bind_type;
use sql_planner::metadata::Privilege::{self, Create, Execute, Select, Usage};
use sql_syntax::ast::{self, Node};
use sql_types::internal::{Result, resolve_call};

use super::Editor;
use super::grants::requested;
use crate::foundation::names::is_system_schema;
use crate::syntax::{Name, text};

impl Editor {
    /// Returns false if `object`, one of the items after `ON`, is not built in.
    pub(super) fn grant_on_builtin(
        &self,
        statement: &ast::GrantStmt,
        object: &Node,
        grantees: &[String],
    ) -> Result<bool> {
        let kind = statement.objtype.trim_start_matches("OBJECT_");
        let is_whole_schema = statement.targtype == "ACL_TARGET_ALL_IN_SCHEMA";
        let mut table = None;
        let (all, public): (&[Privilege], &[Privilege]) = match kind {
            _ if is_whole_schema && !is_system_schema(&text(object)?) => return Ok(false),
            "TABLE" if is_whole_schema => (TABLE_PRIVILEGES, &[Select]),
            // The system schemas have no sequences.
            "SEQUENCE" => return Ok(is_whole_schema),
            _ if is_whole_schema => (&[Execute], &[Execute]),
            "TABLE" => {
                let name = Name::of(object)?;
                table = self.context.resolve(name.schema.as_deref(), &name.name);
                match table.as_ref().filter(|own| is_system_schema(&own.schema)) {
                    None => return Ok(false),
                    Some(own) if self.context.has_privilege(PUBLIC, own, Select) => {
                        (TABLE_PRIVILEGES, &[Select])
                    }
                    Some(_) => (TABLE_PRIVILEGES, &[]),
                }
            }
            "SCHEMA" if is_system_schema(&text(object)?) => (SCHEMA_PRIVILEGES, &[Usage]),
            "FUNCTION" | "ROUTINE" if self.is_builtin_function(object)? => (&[Execute], &[Execute]),
            "TYPE" if self.is_builtin_type(object) => (&[Usage], &[Usage]),
            "LANGUAGE" => {
                require_listed("language", object, &["sql", "plpgsql", "wasm"])?;
                (&[Usage], &[Usage])
            }
            "TABLESPACE" => {
                require_listed("tablespace", object, &["pg_default"])?;
                (&[Create], &[Create])
            }
            _ => return Ok(false),
        };
        let requested = requested(statement, all, table.as_deref())?;
        let mut is_public = requested.iter().map(|(own, _)| public.contains(own));
        let noun = kind.to_lowercase();
        if statement.is_grant {
            ensure!(
                is_public.all(|is_held| is_held),
                FEATURE_NOT_SUPPORTED,
                "granting more on a built-in {noun} than PUBLIC has is not supported"
            );
        } else if grantees.iter().any(|name| name == PUBLIC) && !statement.grant_option {
            ensure!(
                !is_public.any(|is_held| is_held),
                FEATURE_NOT_SUPPORTED,
                "revoking a privilege on a built-in {noun} from PUBLIC is not supported"
            );
        }
        Ok(true)
    }

    /// That includes the functions of extensions.
    fn is_builtin_function(&self, object: &Node) -> Result<bool> {
        let Node::ObjectWithArgs(function) = object else {
            return Ok(false);
        };
        if self.find_routine("ROUTINE", function).is_ok() {
            return Ok(false);
        }
        let (qualifier, name) = function.objname.split()?;
        let objects = self.context.catalog().objects();
        let is_visible = |extension: Option<&str>| match extension {
            Some(extension) => objects
                .extension(extension)
                .is_some_and(|own| qualifier.is_none_or(|schema| own.schema == schema)),
            None => qualifier.is_none_or(is_system_schema),
        };
        let types = self.argument_types(function)?;
        Ok(resolve_call(name, &types, &is_visible, &[]).is_ok())
    }

    fn is_builtin_type(&self, object: &Node) -> bool {
        let Some(names) = ast::Names::of(object.items()) else {
            return false;
        };
        let name = ast::TypeName {
            names,
            ..ast::TypeName::default()
        };
        bind_type(&name, &*self.context).is_ok_and(|(ty, _)| !ty.is_user_defined())
    }
}

fn require_listed(noun: &str, object: &Node, names: &[&str]) -> Result<()> {
    let name = text(object)?;
    ensure!(
        names.contains(&name.as_str()),
        UNDEFINED_OBJECT,
        "{noun} \"{name}\" does not exist"
    );
    Ok(())
}
