//! What all objects other than schemas and relations have in common: lookup, renaming, ownership,
//! comments and `DROP`. Also extensions.

use sql_planner::objects::{Definition, Object, RoutineKind};
use sql_syntax::ast::{self, DropBehavior, Node};
use sql_types::{EXTENSIONS, Error, Result, Type};

use super::text_search::names;
use super::{Editor, find_constraint};
use crate::syntax::{Name, ObjectKind, Role, text};

/// Part of every database.
const PLPGSQL: &str = "plpgsql";

pub(super) fn noun(object: &Object) -> &'static str {
    match &object.definition {
        Definition::Routine(routine) => match routine.kind {
            RoutineKind::Function => "function",
            RoutineKind::Procedure => "procedure",
            RoutineKind::Aggregate(_) => "aggregate",
        },
        Definition::Trigger(_) => "trigger",
        Definition::Policy(_) => "policy",
        Definition::Role(_) => "role",
        Definition::Extension => "extension",
        Definition::Operator(_) => "operator",
        Definition::Cast(_) => "cast",
        Definition::Collation(_) => "collation",
        Definition::SearchConfiguration(_) => "text search configuration",
        Definition::Dictionary(_) => "text search dictionary",
        Definition::Database => "database",
        Definition::Options(_) => "options",
        Definition::DefaultGrants(..) => "default privileges",
        Definition::Builtin(builtin) => builtin.noun(),
        Definition::Enum(_)
        | Definition::Composite(_)
        | Definition::Domain(..)
        | Definition::Range(_) => "type",
    }
}

/// The name, with the signature of a routine.
pub(super) fn label(object: &Object) -> String {
    if let Some(cast) = object.cast() {
        return format!("from {} to {}", cast.source, cast.target);
    }
    object.routine().map_or_else(
        || object.name.clone(),
        |routine| call_label(&object.name, &routine.signature()),
    )
}

pub(super) fn call_label(name: &str, types: &[Type]) -> String {
    format!(
        "{name}({})",
        types
            .iter()
            .map(Type::to_string)
            .collect::<Vec<_>>()
            .join(", ")
    )
}

impl Editor {
    pub(super) async fn apply_to_object(&mut self, tree: &Node) -> Result<()> {
        match tree {
            Node::CreateFunctionStmt(create) => self.create_routine(create).await,
            Node::DefineStmt(create) => match create.kind.as_str() {
                "OBJECT_COLLATION" => self.create_collation(create).await,
                "OBJECT_OPERATOR" => self.create_operator(create).await,
                "OBJECT_TSCONFIGURATION" => self.create_search_configuration(create).await,
                "OBJECT_TSDICTIONARY" => self.create_dictionary(create).await,
                _ => self.create_aggregate(create).await,
            },
            Node::CreateCastStmt(create) => self.create_cast(create).await,
            Node::AlterTsConfigurationStmt(change) => self.alter_search_configuration(change).await,
            Node::AlterTsDictionaryStmt(change) => self.alter_dictionary(change).await,
            Node::AlterFunctionStmt(change) => self.alter_routine(change).await,
            Node::CreateEnumStmt(create) => self.create_enum(create).await,
            Node::CreateRangeStmt(create) => self.create_range(create).await,
            Node::AlterEnumStmt(change) => self.alter_enum(change).await,
            Node::CompositeTypeStmt(create) => self.create_composite(create).await,
            Node::AlterTableStmt(change) => self.alter_composite(change).await,
            Node::CreateDomainStmt(create) => self.create_domain(create).await,
            Node::AlterDomainStmt(change) => self.alter_domain(change).await,
            Node::CreateTrigStmt(create) => self.create_trigger(create).await,
            Node::CreatePolicyStmt(create) => self.create_policy(create).await,
            Node::AlterPolicyStmt(change) => self.alter_policy(change).await,
            Node::CreateRoleStmt(create) => self.create_role(create).await,
            Node::AlterRoleStmt(change) => self.alter_role(change).await,
            Node::DropRoleStmt(drop) => self.drop_roles(drop).await,
            Node::GrantRoleStmt(grant) => self.grant_roles(grant).await,
            Node::CreateExtensionStmt(create) => self.create_extension(create).await,
            Node::GrantStmt(grant) => self.grant(grant).await,
            Node::AlterExtensionStmt(update) => self.update_extension(update).await,
            Node::DropOwnedStmt(drop) => self.drop_owned(drop).await,
            Node::ReassignOwnedStmt(change) => self.reassign_owned(change).await,
            Node::AlterRoleSetStmt(change) => self.alter_role_settings(change).await,
            Node::AlterDatabaseSetStmt(change) => self.alter_database_settings(change).await,
            Node::AlterDatabaseStmt(change) => self.alter_database(change).await,
            Node::AlterOwnerStmt(change) if change.object_type == "OBJECT_DATABASE" => {
                self.set_database_owner(change).await
            }
            Node::AlterDefaultPrivilegesStmt(change) => self.alter_default_grants(change).await,
            Node::CommentStmt(comment) => self.comment_on_object(comment).await,
            Node::RenameStmt(rename) => self.rename_object(rename).await,
            Node::DropStmt(drop) => self.drop_named(drop).await,
            Node::AlterOwnerStmt(change) => {
                let object = self
                    .owned_of_kind(&change.object_type, &change.object)
                    .await?;
                let owner = self
                    .context
                    .new_owner(&Role::from(&change.newowner))
                    .await?;
                self.set_owner(object.oid, &owner).await
            }
            Node::AlterObjectSchemaStmt(change) => {
                let object = self
                    .owned_of_kind(&change.object_type, &change.object)
                    .await?;
                self.require_movable(&object.schema, &change.newschema)?;
                if object.schema == change.newschema {
                    Ok(())
                } else {
                    self.save_under_new_name(Object {
                        schema: change.newschema.clone(),
                        ..object
                    })
                    .await
                }
            }
            _ => Err(tree.unsupported()),
        }
    }

    /// Finds the object that a statement names, which the user must own. `kind` is PostgreSQL's
    /// `ObjectType`.
    pub(super) async fn owned_of_kind(&self, kind: &str, object: &Node) -> Result<Object> {
        let catalog = self.catalog();
        match (kind.trim_start_matches("OBJECT_"), object) {
            (kind @ ("TYPE" | "DOMAIN"), _) | (kind, Node::ObjectWithArgs(_)) => {
                self.require_owner(&self.find_of_kind(kind, object)?)
            }
            (kind @ ("TRIGGER" | "POLICY"), _) => Name::with_member(object)
                .and_then(|(table, name)| self.owned_member(&kind.to_lowercase(), &table, &name)),
            ("COLLATION", _) => self.owned_collation(&names(object)?),
            ("CAST", _) => self.owned_cast(object),
            ("TSCONFIGURATION", _) => self.owned_search_object(&names(object)?, Type::RegConfig),
            ("TSDICTIONARY", _) => self.owned_search_object(&names(object)?, Type::RegDictionary),
            ("ROLE", _) => self.role(&Role::Named(text(object)?)).await,
            ("EXTENSION", _) => {
                let name = text(object)?;
                self.require_owner(catalog.objects().extension(&name).ok_or_else(|| {
                    error!(UNDEFINED_OBJECT, "extension \"{name}\" does not exist")
                })?)
            }
            _ => {
                let database = catalog.database();
                if text(object)? != database.name {
                    return Err(Error::unsupported(
                        "changing a database other than the current one",
                    ));
                }
                let is_owner = self.context.acts_as(catalog.database_owner());
                ensure!(
                    is_owner,
                    INSUFFICIENT_PRIVILEGE,
                    "must be owner of database {}",
                    database.name
                );
                self.database_object().await
            }
        }
    }

    /// Finds a routine or type of any owner.
    pub(super) fn find_of_kind(&self, kind: &str, object: &Node) -> Result<Object> {
        let name = match object {
            Node::ObjectWithArgs(name) if kind == "OPERATOR" => return self.find_operator(name),
            Node::ObjectWithArgs(routine) => return self.find_routine(kind, routine),
            Node::TypeName(name) => Name::from_parts(&name.names)?,
            _ => Name::of(object)?,
        };
        let found = self.find_type(&name)?;
        ensure!(
            kind == "TYPE" || found.domain().is_some(),
            WRONG_OBJECT_TYPE,
            "\"{}\" is not a domain",
            found.name
        );
        Ok(found)
    }

    /// The object that holds the database's privileges. If there is none, it is a new one that has
    /// yet to be saved.
    pub(super) async fn database_object(&self) -> Result<Object> {
        let catalog = self.catalog();
        if let Some(known) = catalog.objects().database() {
            return Ok(Object::clone(known));
        }
        let owner = catalog.database_owner().to_owned();
        let grants = catalog.objects().database_grants().clone();
        Ok(Object {
            owner,
            grants,
            ..self.new_object("", "", None, Definition::Database).await?
        })
    }

    pub(super) fn require_owner(&self, object: &Object) -> Result<Object> {
        ensure!(
            self.context.acts_as(&object.owner),
            INSUFFICIENT_PRIVILEGE,
            "must be owner of {} {}",
            noun(object),
            object.name
        );
        Ok(object.clone())
    }

    /// A trigger or policy.
    pub(super) fn owned_member(&self, kind: &str, table: &Name, name: &str) -> Result<Object> {
        let (table, _) = self.owned(table, &[ObjectKind::Table, ObjectKind::View])?;
        let found = self
            .context
            .catalog()
            .objects()
            .of_relation(table.oid)
            .find(|object| noun(object) == kind && object.name == name);
        found.map(|object| Object::clone(object)).ok_or_else(|| {
            error!(
                UNDEFINED_OBJECT,
                "{kind} \"{name}\" for table \"{}\" does not exist", table.name
            )
        })
    }

    /// Saves an object that is new or has been renamed or moved.
    pub(super) async fn save_under_new_name(&mut self, mut object: Object) -> Result<()> {
        let catalog = self.catalog();
        let siblings: Vec<_> = match object.relation {
            Some(relation) => catalog.objects().of_relation(relation).collect(),
            None => catalog.objects().named(&object.name).collect(),
        };
        let mut same_name = siblings
            .into_iter()
            .filter(|other| other.name == object.name && other.schema == object.schema);
        if let Some(routine) = object.routine() {
            let is_taken = same_name.any(|other| {
                other
                    .routine()
                    .is_some_and(|other| other.signature() == routine.signature())
            });
            ensure!(
                !is_taken,
                DUPLICATE_FUNCTION,
                "function \"{}\" already exists with same argument types",
                object.name
            );
        } else if let Some(types) = catalog.objects().operands(&object) {
            ensure!(
                !same_name.any(|other| catalog.objects().operands(other).as_ref() == Some(&types)),
                DUPLICATE_FUNCTION,
                "operator {} already exists",
                object.name
            );
        } else if object.is_type() {
            if catalog.objects().get(object.oid).is_none() {
                self.default_access_list(&object.owner, 'T', &object.schema)
                    .store_in(&mut object);
            }
            self.require_unused_type_name(&object.schema, &object.name)?;
            ensure!(
                catalog.name_owner(&object.schema, &object.name).is_none(),
                DUPLICATE_OBJECT,
                "type \"{}\" already exists",
                object.name
            );
        } else {
            ensure!(
                !same_name.any(|other| noun(other) == noun(&object)),
                DUPLICATE_OBJECT,
                "{} \"{}\" already exists",
                noun(&object),
                object.name
            );
        }
        if let Definition::Composite(table) = &mut object.definition {
            table.oid = object.oid;
            table.schema = object.schema.clone();
            table.name = object.name.clone();
        }
        self.save_object(object).await
    }

    async fn rename_object(&mut self, rename: &ast::RenameStmt) -> Result<()> {
        let ast::RenameStmt {
            rename_type,
            relation,
            object,
            subname,
            newname,
            ..
        } = rename;
        let found = match (
            rename_type.trim_start_matches("OBJECT_"),
            relation.as_ref().map(Name::from),
        ) {
            ("ROLE", _) => return self.rename_role(subname, newname).await,
            ("ATTRIBUTE", Some(name)) => {
                return self.rename_attribute(&name, subname, newname).await;
            }
            ("DOMCONSTRAINT", _) => {
                return self
                    .rename_domain_constraint(object, subname, newname)
                    .await;
            }
            (kind, Some(table)) => self.owned_member(&kind.to_lowercase(), &table, subname),
            (kind, None) => self.owned_of_kind(kind, object).await,
        };
        match self.skip_if(rename.missing_ok, found)? {
            Some(object) => {
                self.save_under_new_name(Object {
                    name: newname.clone(),
                    ..object
                })
                .await
            }
            None => Ok(()),
        }
    }

    async fn drop_named(&mut self, drop: &ast::DropStmt) -> Result<()> {
        let mut to_drop = Vec::new();
        for object in &drop.objects {
            if is_plpgsql(&drop.remove_type, object) {
                return Err(Error::unsupported(format_args!(
                    "dropping the extension {PLPGSQL}"
                )));
            }
            let found = self.owned_of_kind(&drop.remove_type, object).await;
            to_drop.extend(
                self.skip_if(drop.missing_ok, found)?
                    .map(|object| object.oid),
            );
        }
        self.drop_all(to_drop, drop.behavior == DropBehavior::Cascade)
            .await
    }

    async fn comment_on_object(&mut self, statement: &ast::CommentStmt) -> Result<()> {
        let comment = Some(statement.comment.clone()).filter(|text| !text.is_empty());
        let set = |comments: &mut std::collections::BTreeMap<_, _>, oid| {
            _ = if let Some(text) = &comment {
                comments.insert(oid, text.clone())
            } else {
                comments.remove(&oid)
            }
        };
        match (statement.objtype.as_str(), statement.object.items()) {
            (kind, _) if is_plpgsql(kind, &statement.object) => Ok(()),
            ("OBJECT_TABCONSTRAINT", _) => {
                let (table, name) = Name::with_member(&statement.object)?;
                let (table, _) = self.owned(&table, &[ObjectKind::Table])?;
                let oid = find_constraint(&table, &name)?.oid;
                self.update_options(table.oid, |options| {
                    set(&mut options.constraint_comments, oid)
                })
                .await
            }
            ("OBJECT_DOMCONSTRAINT", [domain, name]) => {
                let mut object = self.owned_of_kind("DOMAIN", domain).await?;
                if let Definition::Domain(table, comments) = &mut object.definition {
                    set(comments, find_constraint(table, &text(name)?)?.oid);
                }
                self.save_object(object).await
            }
            (kind, _) => {
                self.save_object(Object {
                    comment,
                    ..self.owned_of_kind(kind, &statement.object).await?
                })
                .await
            }
        }
    }

    /// Each extension has only one version.
    async fn update_extension(&self, update: &ast::AlterExtensionStmt) -> Result<()> {
        let name = &update.extname;
        if name != PLPGSQL {
            self.owned_of_kind("EXTENSION", &Node::String(name.clone()))
                .await?;
        }
        let version = EXTENSIONS
            .iter()
            .find(|(known, _)| known == name)
            .map_or("1.0", |(_, version)| version);
        for option in &update.options {
            ensure!(
                text(&option.arg)? == version,
                FEATURE_NOT_SUPPORTED,
                "a version of {name} other than {version} is not supported"
            );
        }
        self.notice(format!(
            "version \"{version}\" of extension \"{name}\" is already installed"
        ));
        Ok(())
    }

    async fn create_extension(&mut self, create: &ast::CreateExtensionStmt) -> Result<()> {
        let name = create.extname.as_str();
        let is_new = name != PLPGSQL && self.catalog().objects().extension(name).is_none();
        if self
            .skip_if(
                create.if_not_exists,
                is_new
                    .ok_or_else(|| error!(DUPLICATE_OBJECT, "extension \"{name}\" already exists")),
            )?
            .is_none()
        {
            return Ok(());
        }
        let Some((_, version)) = EXTENSIONS.iter().find(|(known, _)| *known == name) else {
            let available = Vec::from_iter(EXTENSIONS.iter().map(|(name, _)| *name)).join(", ");
            return Err(error!(
                FEATURE_NOT_SUPPORTED,
                "extension \"{name}\" is not available"
            )
            .with_hint(format!("The available extensions are {available}.")));
        };
        self.context
            .require_database_privilege(sql_planner::metadata::Privilege::Create)?;
        let mut schema = None;
        for option in &create.options {
            match option.defname.as_str() {
                "schema" => schema = Some(text(&option.arg)?),
                "new_version" if text(&option.arg)? != *version => {
                    return Err(Error::unsupported(format!(
                        "a version of {name} other than {version}"
                    )));
                }
                _ => {}
            }
        }
        let schema = self
            .creation_schema(&Name {
                schema,
                name: name.to_owned(),
            })
            .await?;
        self.require_movable("", &schema)?;
        self.save_object(
            self.new_object(&schema, name, None, Definition::Extension)
                .await?,
        )
        .await
    }
}

fn is_plpgsql(kind: &str, object: &Node) -> bool {
    kind == "OBJECT_EXTENSION" && matches!(object, Node::String(name) if name == PLPGSQL)
}
