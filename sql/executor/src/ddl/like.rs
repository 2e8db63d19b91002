//! `CREATE TABLE ... (LIKE source)`.

use sql_planner::definition::move_columns;
use sql_planner::schema::{Column, Constraint, ConstraintKind, Index, IndexValue, Oid, Privilege, Table};
use sql_types::Result;

use super::Editor;
use super::columns::push_column;
use super::constraints::require_unused_constraint_name;
use crate::syntax::{Name, ObjectKind, SequenceOption};

/// The bits of PostgreSQL's `TableLikeOption`.
const COMMENTS: u32 = 1 << 0;
const CONSTRAINTS: u32 = 1 << 2;
const DEFAULTS: u32 = 1 << 3;
const GENERATED: u32 = 1 << 4;
const IDENTITY: u32 = 1 << 5;
const INDEXES: u32 = 1 << 6;

/// A table whose columns have been copied.
pub(super) struct Template {
    source: Table,
    options: u32,
    /// The position of the first copy.
    first: usize,
}

impl Template {
    fn position(&self, original: usize) -> usize {
        self.first + self.source.visible_columns().take_while(|(position, _)| *position < original).count()
    }

    fn definition(&self, text: &str) -> String {
        move_columns(text, |position| self.position(position))
    }

    fn included<T: Clone>(&self, option: u32, value: &Option<T>) -> Option<T> {
        value.clone().filter(|_| self.options & option != 0)
    }
}

impl Editor {
    pub(super) async fn copy_columns(&mut self, table: &mut Table, name: &Name, options: u32) -> Result<Template> {
        let source = self.context.require_relation(name)?;
        ensure!(ObjectKind::of(&source) != ObjectKind::Sequence, WRONG_OBJECT_TYPE, "relation \"{name}\" is invalid in LIKE clause");
        self.context.require_privilege(&source, &[Privilege::Select])?;
        let template = Template { source: Table::clone(&source), options, first: table.columns.len() };
        for (position, column) in source.visible_columns() {
            let copy = Column {
                default: template.included(DEFAULTS, &column.default).filter(|_| column.identity.is_none()),
                generated: template.included(GENERATED, &column.generated).map(|text| template.definition(&text)),
                comment: template.included(COMMENTS, &column.comment),
                identity: None,
                ..column.clone()
            };
            push_column(table, copy)?;
            if let Some(identity) = template.included(IDENTITY, &column.identity)
                && let Some(oid) = self.owned_sequences(source.oid, Some(position)).pop()
                && let Some(sequence) = self.table(oid)?.sequence()
            {
                use SequenceOption::{Cache, Cycle, Increment, Max, Min, Start};
                let bounds = [Min(Some(sequence.min)), Max(Some(sequence.max)), Start(sequence.start)];
                let options: Vec<_> =
                    [Increment(sequence.increment), Cache(sequence.cache), Cycle(sequence.cycle)].into_iter().chain(bounds).collect();
                self.attach_sequence(table, template.position(position), Some(identity), &options).await?;
            }
        }
        Ok(template)
    }

    pub(super) async fn copy_constraints(&mut self, oid: Oid, template: &Template) -> Result<()> {
        let copy = |constraint: &Constraint, oid, kind| {
            let columns = constraint.columns.iter().map(|position| template.position(*position)).collect();
            Constraint { oid, name: constraint.name.clone(), columns, kind, validated: true }
        };
        for constraint in template.source.constraints.iter().filter(|_| template.options & CONSTRAINTS != 0) {
            if let ConstraintKind::Check(text) = &constraint.kind {
                require_unused_constraint_name(&self.table(oid)?, &constraint.name)?;
                let check = copy(constraint, self.new_oid().await?, ConstraintKind::Check(template.definition(text)));
                self.update(oid, |table| table.constraints.push(check)).await?;
            }
        }
        for original in template.source.indexes.iter().filter(|_| template.options & INDEXES != 0) {
            let constraint = template.source.constraints.iter().find(|constraint| constraint.index() == Some(original.oid));
            let index = self.copy_index(oid, template, original, constraint.is_some()).await?;
            let (name, kind) =
                (index.name.clone(), if index.primary { ConstraintKind::PrimaryKey } else { ConstraintKind::Unique }(index.oid));
            self.add_index(self.table(oid)?, index).await?;
            if let Some(constraint) = constraint {
                let key = Constraint { name, ..copy(constraint, self.new_oid().await?, kind) };
                self.update(oid, |table| table.constraints.push(key)).await?;
            }
        }
        Ok(())
    }

    async fn copy_index(&self, oid: Oid, template: &Template, original: &Index, is_constraint: bool) -> Result<Index> {
        let (table, mut keys) = (self.table(oid)?, original.keys.clone());
        for key in &mut keys {
            key.value = match &key.value {
                IndexValue::Column(position) => IndexValue::Column(template.position(*position)),
                IndexValue::Expression(text) => IndexValue::Expression(template.definition(text)),
            };
        }
        let labels: Vec<_> =
            keys.iter().map(|key| key.column().map_or("expr", |position| &table.columns[position].name).to_owned()).collect();
        let name = match (original.primary, is_constraint) {
            (true, _) => self.generate_name(&table, &[], "pkey"),
            (false, true) => self.generate_name(&table, &labels, "key"),
            (false, false) => self.generate_name(&table, &labels, "idx"),
        };
        Ok(Index {
            unique: original.unique,
            primary: original.primary,
            predicate: original.predicate.as_deref().map(|text| template.definition(text)),
            comment: template.included(COMMENTS, &original.comment),
            ..self.new_index(name, keys).await?
        })
    }
}
