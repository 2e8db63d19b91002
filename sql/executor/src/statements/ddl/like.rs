//! `CREATE TABLE ... (LIKE source)`.

use sql_planner::definition::move_columns;
use sql_planner::metadata::{Column, Constraint, ConstraintKind, Index, Oid, Privilege, Table};
use sql_planner::objects::IndexOptions;
use sql_types::Result;

use super::Editor;
use super::columns::push_column;
use super::constraints::require_unused_constraint_name;
use crate::catalog::inheritance::moved_keys;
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
    /// By position in the source, that of the copy.
    positions: Vec<usize>,
}

impl Template {
    fn position(&self, original: usize) -> usize {
        self.positions[original]
    }

    fn definition(&self, text: &str) -> String {
        move_columns(text, |position| self.position(position))
    }

    fn included<T: Clone>(&self, option: u32, value: &Option<T>) -> Option<T> {
        value.clone().filter(|_| self.options & option != 0)
    }
}

impl Editor {
    /// A copy is merged with a column of `inherited` that has its name, and so declares it.
    pub(super) async fn copy_columns(
        &mut self,
        table: &mut Table,
        name: &Name,
        options: u32,
        inherited: &mut std::collections::BTreeSet<usize>,
    ) -> Result<Template> {
        let source = self.context.require_relation(name)?;
        ensure!(
            ObjectKind::of(&source) != ObjectKind::Sequence,
            WRONG_OBJECT_TYPE,
            "relation \"{name}\" is invalid in LIKE clause"
        );
        self.context
            .require_privilege(&source, &[Privilege::Select])?;
        let mut positions = vec![0; source.columns.len()];
        let mut width = table.columns.len();
        for (position, column) in source.visible_columns() {
            let merged = table
                .column(&column.name)
                .filter(|own| inherited.contains(own));
            positions[position] = merged.unwrap_or(width);
            width += usize::from(merged.is_none());
        }
        let template = Template {
            source: Table::clone(&source),
            options,
            positions,
        };
        for (position, column) in source.visible_columns() {
            let copy = Column {
                default: template
                    .included(DEFAULTS, &column.default)
                    .filter(|_| column.identity.is_none()),
                generated: template
                    .included(GENERATED, &column.generated)
                    .map(|text| template.definition(&text)),
                comment: template.included(COMMENTS, &column.comment),
                identity: None,
                stored_missing_value: None,
                ..column.clone()
            };
            if inherited.remove(&template.position(position)) {
                let own = &mut table.columns[template.position(position)];
                super::heirs::require_same_type(own, &copy)?;
                own.not_null |= copy.not_null;
                own.default = copy.default.or(own.default.take());
            } else {
                push_column(table, copy)?;
            }
            if let Some(identity) = template.included(IDENTITY, &column.identity)
                && let Some(oid) = self.owned_sequences(source.oid, Some(position)).pop()
                && let Some(sequence) = self.table(oid)?.sequence()
            {
                use SequenceOption::{Cache, Cycle, Increment, Max, Min, Start};
                let bounds = [
                    Min(Some(sequence.min)),
                    Max(Some(sequence.max)),
                    Start(sequence.start),
                ];
                let options: Vec<_> = [
                    Increment(sequence.increment),
                    Cache(sequence.cache),
                    Cycle(sequence.cycle),
                ]
                .into_iter()
                .chain(bounds)
                .collect();
                self.attach_sequence(table, template.position(position), Some(identity), &options)
                    .await?;
            }
        }
        Ok(template)
    }

    pub(super) async fn copy_constraints(&mut self, oid: Oid, template: &Template) -> Result<()> {
        let copy = |constraint: &Constraint, oid, kind| {
            let columns = constraint
                .columns
                .iter()
                .map(|position| template.position(*position))
                .collect();
            Constraint {
                oid,
                name: constraint.name.clone(),
                columns,
                kind,
                validated: true,
            }
        };
        for constraint in template
            .source
            .constraints
            .iter()
            .filter(|_| template.options & CONSTRAINTS != 0)
        {
            if let ConstraintKind::Check(text) = &constraint.kind {
                require_unused_constraint_name(&self.table(oid)?, &constraint.name)?;
                let check = copy(
                    constraint,
                    self.new_oid().await?,
                    ConstraintKind::Check(template.definition(text)),
                );
                self.update(oid, |table| table.constraints.push(check))
                    .await?;
            }
        }
        for original in template
            .source
            .indexes
            .iter()
            .filter(|_| template.options & INDEXES != 0)
        {
            self.copy_index(
                oid,
                &template.source,
                original,
                &|position| template.position(position),
                template.options & COMMENTS != 0,
            )
            .await?;
        }
        Ok(())
    }

    /// Gives a table an index of another, with its constraint, and returns its OID. `moved` maps
    /// the positions of columns.
    pub(super) async fn copy_index(
        &mut self,
        oid: Oid,
        source: &Table,
        original: &Index,
        moved: &(dyn Fn(usize) -> usize + Sync),
        with_comment: bool,
    ) -> Result<Oid> {
        let table = self.table(oid)?;
        let keys = moved_keys(&original.keys, moved);
        let constraint = source
            .constraints
            .iter()
            .find(|constraint| constraint.index() == Some(original.oid));
        let is_primary = constraint
            .is_some_and(|constraint| matches!(constraint.kind, ConstraintKind::PrimaryKey(_)));
        let labels: Vec<_> = keys
            .iter()
            .map(|key| {
                key.column()
                    .map_or("expr", |position| &table.columns[position].name)
                    .to_owned()
            })
            .collect();
        let options = self
            .catalog()
            .objects()
            .index_options(source.oid, original.oid);
        let name = match constraint {
            _ if !options.exclusion.is_empty() => self.generate_name(&table, &labels, "excl"),
            _ if is_primary => self.generate_name(&table, &[], "pkey"),
            Some(_) => self.generate_name(&table, &labels, "key"),
            None => self.generate_name(&table, &labels, "idx"),
        };
        let index = Index {
            unique: original.unique,
            predicate: original
                .predicate
                .as_deref()
                .map(|text| move_columns(text, moved)),
            comment: original.comment.clone().filter(|_| with_comment),
            ..self.new_index(name, keys).await?
        };
        let options = IndexOptions {
            included: options.included.iter().copied().map(moved).collect(),
            is_invalid: false,
            ..options
        };
        let added = index.oid;
        if constraint.is_some() {
            self.add_key_index(table, index, options, is_primary)
                .await?;
        } else {
            self.add_index(table, index, options).await?;
        }
        Ok(added)
    }
}
