//! Enums and composite types.

use std::cell::Cell;

use sql_planner::binder::bind_type;
use sql_planner::metadata::{Column, Oid, Table};
use sql_planner::objects::{Definition, Object};
use sql_syntax::ast::{self, Node};
use sql_types::{Error, Result, Type};

use super::columns::{push_column, require_storable, require_unused_column_name};
use super::{Editor, column_position};
use crate::catalog::stored;
use crate::foundation::names::NAME_BYTES_MAX;
use crate::syntax::{self, Name};

const LABELS_MAX: usize = 10_000;
/// Of one type, with those of its fields' types.
const FIELDS_MAX: usize = 10_000;

impl Editor {
    pub(super) fn owned_type(&self, name: &Name) -> Result<Object> {
        self.require_owner(&self.find_type(name)?)
    }

    pub(super) fn find_type(&self, name: &Name) -> Result<Object> {
        let names = ast::Names(name.schema.iter().chain([&name.name]).cloned().collect());
        let (ty, _) = bind_type(
            &ast::TypeName {
                names,
                location: ast::Location::UNKNOWN,
                ..Default::default()
            },
            &*self.context,
        )?;
        let found = self.context.catalog().objects().get(ty.oid());
        found.map(|object| Object::clone(object)).ok_or_else(|| {
            error!(
                WRONG_OBJECT_TYPE,
                "type {ty} is built in or belongs to another object"
            )
        })
    }

    pub(super) fn require_unused_type_name(&self, schema: &str, name: &str) -> Result<()> {
        let is_taken = self
            .catalog()
            .objects()
            .named(name)
            .any(|object| object.is_type() && object.schema == schema);
        ensure!(
            !is_taken,
            DUPLICATE_OBJECT,
            "type \"{name}\" already exists"
        );
        Ok(())
    }

    pub(super) async fn new_type(&mut self, name: &Name, definition: Definition) -> Result<Object> {
        let schema = self.creation_schema(name).await?;
        self.new_object(&schema, &name.name, None, definition).await
    }

    /// The stored relations with a column whose values contain those of a type, and the positions
    /// of those columns.
    pub(super) fn columns_containing(&self, oid: Oid) -> Vec<(Oid, usize)> {
        let contains = |ty: Type| {
            ty.user_type().is_some()
                && ty.contains(&|part| part.user_type().is_some_and(|user| user.oid() == oid))
        };
        let users = self
            .context
            .catalog()
            .with_type_users(vec![oid])
            .into_iter()
            .filter_map(|user| self.context.catalog().table(user));
        let stored =
            users.filter(|table| syntax::ObjectKind::of(table) != syntax::ObjectKind::View);
        stored
            .flat_map(|table| {
                table
                    .visible_columns()
                    .filter(|(_, column)| contains(column.ty))
                    .map(|(position, _)| (table.oid, position))
            })
            .collect()
    }

    /// Stored values of a composite type cannot be converted. They can gain and lose fields, unless
    /// an index has them.
    pub(super) fn require_row_type_unused(&self, oid: Oid, keeps_values: bool) -> Result<()> {
        for (table, position) in self.columns_containing(oid) {
            let rules = self.catalog().rules(table)?;
            let is_indexed = rules
                .indexes
                .iter()
                .flat_map(|index| &index.keys)
                .any(|key| key.columns().contains(&position));
            let name = &rules.table.columns[position].name;
            ensure!(
                keeps_values && !is_indexed,
                FEATURE_NOT_SUPPORTED,
                "cannot alter {} because column \"{}.{name}\" uses it as its type",
                self.describe(oid),
                rules.table.name
            );
        }
        Ok(())
    }

    /// Nesting could otherwise make a type exponentially large.
    pub(super) fn check_type_sizes(&self, changed: Oid) -> Result<()> {
        let catalog = self.context.catalog();
        let of_type = |oid| {
            catalog
                .objects()
                .get(oid)
                .and_then(|object| object.composite().or(object.domain()))
        };
        let with_columns = |oid| {
            catalog
                .table(oid)
                .map(|table| &**table)
                .or_else(|| of_type(oid))
        };
        for table in catalog
            .with_type_users(vec![changed])
            .into_iter()
            .filter_map(with_columns)
        {
            let count = Cell::new(0);
            let is_too_large = table.columns.iter().any(|column| {
                column
                    .ty
                    .contains(&|_| count.replace(count.get() + 1) == FIELDS_MAX)
            });
            ensure!(
                !is_too_large,
                PROGRAM_LIMIT_EXCEEDED,
                "a type or row can have at most {FIELDS_MAX} fields, including nested ones"
            );
        }
        Ok(())
    }

    pub(super) async fn create_enum(&mut self, create: &ast::CreateEnumStmt) -> Result<()> {
        let mut labels = Vec::new();
        for label in create.vals.iter() {
            require_new_label(&labels, label)?;
            labels.push((label.clone(), (labels.len() + 1) as f64));
        }
        let object = self
            .new_type(
                &Name::from_parts(&create.type_name)?,
                Definition::Enum(labels),
            )
            .await?;
        self.save_under_new_name(object).await
    }

    pub(super) async fn alter_enum(&mut self, change: &ast::AlterEnumStmt) -> Result<()> {
        let mut object = self.owned_type(&Name::from_parts(&change.type_name)?)?;
        let Definition::Enum(labels) = &mut object.definition else {
            bail!(WRONG_OBJECT_TYPE, "{} is not an enum", object.name)
        };
        let find = |label: &String| {
            labels
                .iter()
                .position(|(own, _)| own == label)
                .ok_or_else(|| {
                    error!(
                        INVALID_PARAMETER_VALUE,
                        "\"{label}\" is not an existing enum label"
                    )
                })
        };
        let renamed = change.old_val.as_ref().map(find).transpose()?;
        let neighbor = change.new_val_neighbor.as_ref().map(find).transpose()?;
        if self
            .skip_if(
                change.skip_if_new_val_exists && find(&change.new_val).is_ok(),
                require_new_label(labels, &change.new_val),
            )?
            .is_none()
        {
            return Ok(());
        }
        if let Some(position) = renamed {
            labels[position].0.clone_from(&change.new_val);
            return self.save_object(object).await;
        }
        let position = neighbor.map_or(labels.len(), |position| {
            position + usize::from(change.new_val_is_after)
        });
        let order = match (
            position.checked_sub(1).map(|before| labels[before].1),
            labels.get(position).map(|after| after.1),
        ) {
            (Some(before), Some(after)) => before.midpoint(after),
            (None, Some(after)) => after - 1.0,
            (before, None) => before.unwrap_or(0.0) + 1.0,
        };
        ensure!(
            labels.iter().all(|(_, own)| *own != order),
            PROGRAM_LIMIT_EXCEEDED,
            "there is no room for another label at this position of {}",
            object.name
        );
        labels.insert(position, (change.new_val.clone(), order));
        self.save_object(object).await
    }

    fn attribute(&self, definition: &ast::ColumnDef) -> Result<Column> {
        self.column(&syntax::column(definition.clone(), &mut Vec::new())?)
    }

    pub(super) async fn create_composite(&mut self, create: &ast::CompositeTypeStmt) -> Result<()> {
        let mut attributes = Table {
            name: create.typevar.relname.clone(),
            ..Table::default()
        };
        create
            .coldeflist
            .iter()
            .try_for_each(|definition| push_column(&mut attributes, self.attribute(definition)?))?;
        let object = self
            .new_type(
                &Name::from(&create.typevar),
                Definition::Composite(attributes),
            )
            .await?;
        self.save_under_new_name(object).await
    }

    async fn update_composite(
        &mut self,
        name: &Name,
        change: impl FnOnce(&Self, &mut Table) -> Result<()>,
    ) -> Result<()> {
        let mut object = self.owned_type(name)?;
        let Definition::Composite(attributes) = &mut object.definition else {
            bail!(WRONG_OBJECT_TYPE, "\"{name}\" is not a composite type")
        };
        change(self, attributes)?;
        self.save_object(object).await
    }

    /// Stored expressions name attributes, so those of a type that one of them may read stay as
    /// they are.
    fn require_attribute_unread(&self, oid: Oid, name: &str) -> Result<()> {
        let catalog = self.context.catalog();
        let selection =
            serde_json::json!(format!(").{}", sql_types::quote_ident(name))).to_string();
        let is_read = |text: &String| text.contains(&selection[1..selection.len() - 1]);
        let in_tables = catalog.tables().any(|table| {
            stored::definitions(&mut Table::clone(table))
                .into_iter()
                .any(|(text, _)| is_read(text))
        });
        let in_objects = catalog
            .objects()
            .all()
            .flat_map(|object| stored::object_definitions(object))
            .any(is_read);
        ensure!(
            !in_tables && !in_objects,
            DEPENDENT_OBJECTS_STILL_EXIST,
            "cannot change attribute {name} of {} because a stored expression selects a field of \
             that name",
            self.describe(oid)
        );
        Ok(())
    }

    pub(super) async fn rename_attribute(
        &mut self,
        name: &Name,
        old: &str,
        new: &str,
    ) -> Result<()> {
        self.update_composite(name, |own, attributes| {
            let position = column_position(attributes, old)?;
            require_unused_column_name(attributes, new)?;
            attributes.columns[position].name = new.to_owned();
            own.require_attribute_unread(attributes.oid, old)
        })
        .await
    }

    pub(super) async fn alter_composite(&mut self, change: &ast::AlterTableStmt) -> Result<()> {
        let apply = |own: &Self, attributes: &mut Table, command: &ast::AlterTableCmd| {
            own.require_row_type_unused(attributes.oid, command.subtype != "AT_AlterColumnType")?;
            if let ("AT_AddColumn", Node::ColumnDef(definition)) =
                (command.subtype.as_str(), &command.def)
            {
                return push_column(attributes, own.attribute(definition)?);
            }
            let Some(position) = own.skip_if(
                command.missing_ok,
                column_position(attributes, &command.name),
            )?
            else {
                return Ok(());
            };
            own.require_attribute_unread(attributes.oid, &command.name)?;
            attributes.columns[position] = match (command.subtype.as_str(), &command.def) {
                ("AT_DropColumn", _) => Column {
                    dropped: true,
                    ..Column::new("", Type::Bytea)
                },
                ("AT_AlterColumnType", Node::ColumnDef(definition)) => Column {
                    name: command.name.clone(),
                    ..own.attribute(definition)?
                },
                _ => return Err(Error::unsupported("this form of ALTER TYPE")),
            };
            require_storable(attributes, &command.name, attributes.columns[position].ty)
        };
        self.update_composite(&Name::from(&change.relation), |own, attributes| {
            change
                .cmds
                .iter()
                .try_for_each(|command| apply(own, attributes, command))
        })
        .await
    }
}

fn require_new_label(labels: &[(String, f64)], label: &str) -> Result<()> {
    ensure!(
        label.len() <= NAME_BYTES_MAX,
        INVALID_NAME,
        "invalid enum label \"{label}\": labels must be {NAME_BYTES_MAX} bytes or less"
    );
    ensure!(
        labels.len() < LABELS_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "an enum can have at most {LABELS_MAX} labels"
    );
    ensure!(
        labels.iter().all(|(own, _)| own != label),
        DUPLICATE_OBJECT,
        "enum label \"{label}\" already exists"
    );
    Ok(())
}
