//! `GRANT` and `REVOKE` on built-in objects and run-time parameters.

use sql_planner::acl::AccessList;
use sql_planner::binder::bind_type;
use sql_planner::metadata::Oid;
use sql_planner::objects::{Builtin, BuiltinKind, Definition, Object};
use sql_syntax::ast::{self, Node};
use sql_types::{
    ANY_OID, EXTENSIONS, Resolution, Result, Signature, Type, extension_signatures, resolve_call,
    signatures, signatures_named,
};

use super::Editor;
use super::grants::{apply, check_size, requested};
use crate::foundation::names::is_system_schema;
use crate::foundation::settings::is_parameter_name;
use crate::syntax::{Name, text};

impl Editor {
    pub(super) async fn grant_on_builtin(
        &mut self,
        statement: &ast::GrantStmt,
        builtin: Builtin,
        grantees: &[String],
    ) -> Result<()> {
        self.context.check_interrupt()?;
        let catalog = self.catalog();
        let table = match builtin.kind {
            BuiltinKind::Relation(oid) => self.context.relations().by_oid(oid),
            _ => None,
        };
        let old = catalog.objects().builtin_access_list(&builtin);
        let mut list = old.clone();
        let mut requested = requested(statement, list.all, table.as_deref())?;
        let label = format!("{} {}", builtin.noun(), builtin.name);
        let grantor = self.choose_grantor(&label, &list, &mut requested, statement)?;
        apply(statement, &mut list, grantor, grantees, &requested)?;
        check_size(&list)?;
        if list == old {
            return Ok(());
        }
        let mut record = match catalog.objects().builtin(&builtin) {
            Some(known) if is_unchanged(&builtin, &list) => {
                return self.drop_all(vec![known.oid], false).await;
            }
            Some(known) => Object::clone(known),
            None => {
                let name = builtin.name.clone();
                let definition = Definition::Builtin(builtin);
                self.new_object("", &name, None, definition).await?
            }
        };
        list.store_in(&mut record);
        self.save_object(record).await
    }

    /// What one of the items after `ON` stands for. `None` if it is not built in.
    pub(super) fn builtin_targets(
        &self,
        statement: &ast::GrantStmt,
        object: &Node,
    ) -> Result<Option<Vec<Builtin>>> {
        let kind = statement.objtype.trim_start_matches("OBJECT_");
        if statement.targtype == "ACL_TARGET_ALL_IN_SCHEMA" {
            let schema = text(object)?;
            return Ok(is_system_schema(&schema).then(|| self.builtins_in(&schema, kind)));
        }
        let found = match kind {
            "TABLE" => {
                let name = Name::of(object)?;
                let table = self.context.resolve(name.schema.as_deref(), &name.name);
                let system = table.filter(|table| is_system_schema(&table.schema));
                system.map(|table| Builtin::relation(&table))
            }
            "SCHEMA" => {
                let name = text(object)?;
                is_system_schema(&name).then(|| Builtin::new(BuiltinKind::Schema, &name))
            }
            "FUNCTION" | "ROUTINE" => self.builtin_function(object)?,
            "TYPE" => self.builtin_type(object)?,
            "LANGUAGE" => Some(language(&text(object)?)?),
            "TABLESPACE" => Some(tablespace(&text(object)?)?),
            "PARAMETER_ACL" => {
                let name = text(object)?;
                ensure!(
                    is_parameter_name(&name) || !statement.is_grant,
                    INVALID_NAME,
                    "invalid parameter name \"{name}\""
                );
                Some(Builtin::parameter(&name))
            }
            _ => None,
        };
        Ok(found.map(|builtin| vec![builtin]))
    }

    /// The functions of extensions that `ALL FUNCTIONS` or `ALL ROUTINES IN SCHEMA` covers.
    pub(super) fn extension_functions_in(
        &self,
        statement: &ast::GrantStmt,
        object: &Node,
    ) -> Result<Vec<Builtin>> {
        let has_functions = matches!(&*statement.objtype, "OBJECT_FUNCTION" | "OBJECT_ROUTINE");
        if statement.targtype != "ACL_TARGET_ALL_IN_SCHEMA" || !has_functions {
            return Ok(Vec::new());
        }
        let schema = text(object)?;
        let objects = self.context.catalog().objects();
        let mut functions = Vec::new();
        for (name, _) in EXTENSIONS {
            if objects
                .extension(name)
                .is_some_and(|own| own.schema == schema)
            {
                let signatures = extension_signatures(name);
                functions.extend(signatures.map(|own| Builtin::of_signature(own, Some(name))));
            }
        }
        Ok(functions)
    }

    /// The system schemas have neither sequences nor procedures.
    fn builtins_in(&self, schema: &str, kind: &str) -> Vec<Builtin> {
        match kind {
            "TABLE" => {
                let engine = &self.context.session().instance.engine;
                let tables = engine.system_tables(schema);
                tables.iter().map(|own| Builtin::relation(own)).collect()
            }
            "FUNCTION" | "ROUTINE" if schema == "pg_catalog" => signatures()
                .filter(is_catalog_function)
                .map(|signature| Builtin::of_signature(signature, None))
                .collect(),
            _ => Vec::new(),
        }
    }

    /// That includes the functions of extensions.
    fn builtin_function(&self, object: &Node) -> Result<Option<Builtin>> {
        let Node::ObjectWithArgs(function) = object else {
            return Ok(None);
        };
        if self.find_routine("ROUTINE", function).is_ok() {
            return Ok(None);
        }
        let (qualifier, name) = function.objname.split()?;
        let objects = self.context.catalog().objects();
        let is_visible = |extension: Option<&str>| match extension {
            Some(extension) => objects
                .extension(extension)
                .is_some_and(|own| qualifier.is_none_or(|schema| own.schema == schema)),
            None => qualifier.is_none_or(is_system_schema),
        };
        let type_oids = self.argument_oids(function)?;
        let mut matching = signatures_named(name);
        matching.retain(|(signature, extension)| {
            is_visible(*extension)
                && (function.args_unspecified || signature.parameters == type_oids)
        });
        ensure!(
            matching.len() <= 1 || !function.args_unspecified,
            AMBIGUOUS_FUNCTION,
            "function name \"{name}\" is not unique"
        );
        if let Some((signature, extension)) = matching.into_iter().next() {
            return Ok(Some(Builtin::of_signature(signature, extension)));
        }
        // One function here may stand for several of PostgreSQL's.
        let types = self.argument_types(function)?;
        Ok(match resolve_call(name, &types, &is_visible, &[]) {
            Ok(Resolution::Builtin(function)) => Some(Builtin::function(&function)),
            _ => None,
        })
    }

    /// Only a built-in function can take the pseudo-type `"any"`.
    fn argument_oids(&self, function: &ast::ObjectWithArgs) -> Result<Vec<Oid>> {
        let mut oids = Vec::new();
        for argument in &function.objargs {
            match argument {
                Node::TypeName(ty) if ty.names.name() == "any" => oids.push(ANY_OID),
                Node::TypeName(ty) => oids.push(bind_type(ty, &*self.context)?.0.oid()),
                _ => {}
            }
        }
        Ok(oids)
    }

    fn builtin_type(&self, object: &Node) -> Result<Option<Builtin>> {
        let Some(names) = ast::Names::of(object.items()) else {
            return Ok(None);
        };
        let name = ast::TypeName {
            names,
            ..ast::TypeName::default()
        };
        let found = bind_type(&name, &*self.context).ok();
        let Some((ty, _)) = found.filter(|(ty, _)| !ty.is_user_defined()) else {
            return Ok(None);
        };
        ensure!(
            ty.element().is_none(),
            INVALID_GRANT_OPERATION,
            "cannot set privileges of array types"
        );
        Ok(Some(Builtin::of_type(ty)))
    }
}

/// It is neither an operator nor a part of an extension.
fn is_catalog_function(signature: &Signature) -> bool {
    let mut types = signature
        .parameters
        .iter()
        .filter_map(|oid| Type::from_oid(*oid));
    signature.name.starts_with(char::is_alphabetic) && !types.any(Type::is_extension)
}

/// Whether a list needs no record.
fn is_unchanged(builtin: &Builtin, list: &AccessList) -> bool {
    let has_columns = list.entries().iter().any(|entry| entry.column.is_some());
    list.is_initial(builtin.public_privileges()) && !has_columns
}

fn language(name: &str) -> Result<Builtin> {
    match name {
        "sql" | "plpgsql" | "wasm" => Ok(Builtin::new(BuiltinKind::Language, name)),
        "c" | "internal" => bail!(WRONG_OBJECT_TYPE, "language \"{name}\" is not trusted"),
        _ => bail!(UNDEFINED_OBJECT, "language \"{name}\" does not exist"),
    }
}

fn tablespace(name: &str) -> Result<Builtin> {
    ensure!(
        name == "pg_default",
        UNDEFINED_OBJECT,
        "tablespace \"{name}\" does not exist"
    );
    Ok(Builtin::new(BuiltinKind::Tablespace, name))
}
