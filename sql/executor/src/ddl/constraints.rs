//! Creating indexes and constraints.

use std::collections::BTreeSet;

use sql_planner::binder::{column_name, define_scalar};
use sql_planner::schema::{Constraint, ConstraintKind, ForeignKey, Index, IndexKey, IndexValue, Oid, Privilege, ReferentialAction, Table};
use sql_planner::{Expr, ExprKind};
use sql_types::{CastContext, Error, Result, Type, Volatility, can_cast};

use super::storage::Transform;
use super::{Editor, column_positions, find_constraint};
use crate::Context;
use crate::rules::CONDITION;
use crate::syntax::{ConstraintDefinition, IndexDefinition, KeyDefinition, ObjectKind, Reference, Rule};

const INDEX_KEYS_MAX: usize = 32;

impl Editor {
    pub(super) async fn create_index(&mut self, definition: &IndexDefinition) -> Result<()> {
        let (table, _) = self.owned(&definition.table, &[ObjectKind::Table, ObjectKind::MaterializedView])?;
        let (keys, labels): (Vec<_>, Vec<_>) =
            definition.keys.iter().map(|key| index_key(&self.context, &table, key)).collect::<Result<_>>()?;
        let mut predicate = None;
        if let Some(condition) = &definition.predicate {
            let (text, bound) = define_scalar(condition, &table, CONDITION, &*self.context)?;
            require_immutable(&bound, "an index predicate")?;
            predicate = Some(text);
        }
        let name = definition.name.clone().unwrap_or_else(|| self.generate_name(&table, &labels, "idx"));
        if self.skip_if(definition.if_not_exists, self.require_unused_name(&table.schema, &name))?.is_none() {
            return Ok(());
        }
        self.add_index(table, Index { unique: definition.unique, predicate, ..self.new_index(name, keys).await? }).await
    }

    pub(super) async fn new_index(&self, name: String, keys: Vec<IndexKey>) -> Result<Index> {
        ensure!(keys.len() <= INDEX_KEYS_MAX, TOO_MANY_COLUMNS, "cannot use more than {INDEX_KEYS_MAX} columns in an index");
        let oid = self.new_storage().await?;
        Ok(Index { oid, name, keys, unique: true, primary: false, predicate: None, storage: oid, comment: None })
    }

    pub(super) async fn add_index(&mut self, mut table: Table, index: Index) -> Result<()> {
        if index.primary {
            ensure!(
                table.primary_key().is_none(),
                INVALID_TABLE_DEFINITION,
                "multiple primary keys for table \"{}\" are not allowed",
                table.name
            );
            index.keys.iter().filter_map(IndexKey::column).for_each(|position| table.columns[position].not_null = true);
            table.indexes.push(Index { storage: table.storage, ..index });
            return self.rewrite(table, Transform::Keep).await;
        }
        self.build_index(&table, &index).await?;
        table.indexes.push(index);
        self.save(table).await
    }

    pub(super) async fn add_constraint(&mut self, oid: Oid, definition: &ConstraintDefinition) -> Result<()> {
        let table = self.table(oid)?;
        let mut columns = column_positions(&table, &definition.columns)?;
        let choose_name = |columns: &[String], label| match &definition.name {
            Some(name) => require_unused_constraint_name(&table, name).map(|()| name.clone()),
            None => Ok(self.generate_name(&table, columns, label)),
        };
        let (name, kind) = match &definition.rule {
            &Rule::Unique { primary } => {
                definition.name.iter().try_for_each(|name| self.require_unused_name(&table.schema, name))?;
                let name = if primary { choose_name(&[], "pkey") } else { choose_name(&definition.columns, "key") }?;
                let key = |position: &usize| IndexKey {
                    value: IndexValue::Column(*position),
                    descending: false,
                    nulls_first: false,
                    operator_class: None,
                };
                let index = Index { primary, ..self.new_index(name.clone(), columns.iter().map(key).collect()).await? };
                let kind = if primary { ConstraintKind::PrimaryKey(index.oid) } else { ConstraintKind::Unique(index.oid) };
                self.add_index(table, index).await?;
                (name, kind)
            }
            Rule::Check(condition) => {
                let (text, bound) = define_scalar(condition, &table, CONDITION, &*self.context)?;
                ensure!(!bound.needs_io(), FEATURE_NOT_SUPPORTED, "a check constraint with side effects is not supported");
                columns.extend(bound.columns());
                let label = if let [only] = columns[..] { std::slice::from_ref(&table.columns[only].name) } else { &[] };
                (choose_name(label, "check")?, ConstraintKind::Check(text))
            }
            Rule::References(reference) => {
                let (name, key) = (choose_name(&definition.columns, "fkey")?, self.foreign_key(&table, &columns, reference)?);
                // Saving the parent stops writers whose snapshot lacks the constraint.
                self.update(key.table, |_| {}).await?;
                (name, ConstraintKind::ForeignKey(key))
            }
        };
        let constraint = Constraint { oid: self.new_oid().await?, name: name.clone(), columns, kind, validated: definition.validate };
        let needs_scan = definition.validate && constraint.index().is_none();
        self.update(oid, |table| table.constraints.push(constraint)).await?;
        if needs_scan { self.validate(oid, Some(&name)).await } else { Ok(()) }
    }

    fn foreign_key(&self, table: &Table, own_columns: &[usize], reference: &Reference) -> Result<ForeignKey> {
        let &Reference { table: ref name, ref columns, on_delete, on_update, match_full, deferrable, initially_deferred } = reference;
        let parent = self.context.require_relation(name)?;
        ensure!(ObjectKind::of(&parent) == ObjectKind::Table, WRONG_OBJECT_TYPE, "referenced relation \"{name}\" is not a table");
        self.context.require_privilege(&parent, &[Privilege::References])?;
        let columns = match parent.primary_key().and_then(Index::columns) {
            _ if !columns.is_empty() => column_positions(&parent, columns)?,
            Some(key) => key,
            None => bail!(UNDEFINED_OBJECT, "there is no primary key for referenced table \"{name}\""),
        };
        let wanted = Some(BTreeSet::from_iter(columns.iter().copied()));
        let mut unique = parent.indexes.iter().filter(|index| index.unique && index.predicate.is_none());
        let Some(index) = unique.find(|index| index.columns().map(BTreeSet::from_iter) == wanted) else {
            bail!(INVALID_FOREIGN_KEY, "there is no unique constraint matching given keys for referenced table \"{name}\"");
        };
        ensure!(
            columns.len() == own_columns.len(),
            INVALID_FOREIGN_KEY,
            "number of referencing and referenced columns for foreign key disagree"
        );
        require_comparable(table, own_columns, &parent, &columns)?;
        let assigns = matches!(on_delete, ReferentialAction::SetNull | ReferentialAction::SetDefault)
            || !matches!(on_update, ReferentialAction::NoAction | ReferentialAction::Restrict);
        let is_generated = own_columns.iter().any(|position| table.columns[*position].generated.is_some());
        ensure!(!(assigns && is_generated), SYNTAX_ERROR, "invalid action for foreign key constraint containing generated column");
        Ok(ForeignKey { table: parent.oid, columns, index: index.oid, on_delete, on_update, match_full, deferrable, initially_deferred })
    }
}

/// Returns a key part and its contribution to a generated index name.
fn index_key(context: &Context, table: &Table, definition: &KeyDefinition) -> Result<(IndexKey, String)> {
    let &KeyDefinition { ref expr, ref operator_class, descending, nulls_first } = definition;
    let (text, bound) = define_scalar(expr, table, None, context)?;
    require_immutable(&bound, "an index expression")?;
    if let Some(class) = operator_class {
        // With C collation, the pattern classes order strings as the default class does.
        let ty = class.strip_suffix("_pattern_ops").or_else(|| class.strip_suffix("_ops"));
        let fits = ty == Some(bound.ty.name()) || (bound.ty.is_string() && matches!(ty, Some("text" | "varchar")));
        ensure!(fits, FEATURE_NOT_SUPPORTED, "operator class {class} for type {} is not supported", bound.ty);
    }
    let (value, label) = match bound.as_column() {
        Some(position) => (IndexValue::Column(position), table.columns[position].name.clone()),
        None => (IndexValue::Expression(text), column_name(expr, &bound).unwrap_or_else(|| "expr".to_owned())),
    };
    Ok((IndexKey { value, descending, nulls_first, operator_class: operator_class.clone() }, label))
}

pub(super) fn require_immutable(expr: &Expr, place: &str) -> Result<()> {
    /// The stored text has fixed values for these.
    fn erase_time_literals(expr: &mut Expr) {
        let is_time = matches!(expr.ty.element().unwrap_or(expr.ty), Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz);
        if is_time && matches!(expr.kind, ExprKind::Cast { .. }) && expr.args[0].ty == Type::Unknown {
            *expr = Expr::literal(sql_types::Datum::Null, expr.ty);
        }
        expr.args.iter_mut().for_each(erase_time_literals);
    }
    let mut expr = expr.clone();
    erase_time_literals(&mut expr);
    ensure!(expr.volatility() == Volatility::Immutable, INVALID_OBJECT_DEFINITION, "functions in {place} must be immutable");
    Ok(())
}

pub(super) fn require_unused_constraint_name(table: &Table, name: &str) -> Result<()> {
    ensure!(
        find_constraint(table, name).is_err(),
        DUPLICATE_OBJECT,
        "constraint \"{name}\" for relation \"{}\" already exists",
        table.name
    );
    Ok(())
}

/// A foreign key looks up values without conversion, so both sides must have the same representation.
pub(super) fn require_comparable(child: &Table, columns: &[usize], parent: &Table, referenced: &[usize]) -> Result<()> {
    let family = |ty| match ty {
        Type::Int2 | Type::Int4 => Type::Int8,
        Type::Varchar => Type::Text,
        other => other,
    };
    for (from, to) in columns.iter().zip(referenced).map(|(from, to)| (child.columns[*from].ty, parent.columns[*to].ty)) {
        if family(from) != family(to) {
            ensure!(
                can_cast(from, to, CastContext::Implicit),
                DATATYPE_MISMATCH,
                "foreign key columns have incompatible types {from} and {to}"
            );
            return Err(Error::unsupported(format!("a foreign key from {from} to {to}")));
        }
    }
    Ok(())
}
