//! Creating and altering sequences.

use sql_planner::definition;
use sql_planner::metadata::{Column, Identity, Oid, Sequence, Table, TableKind};
use sql_types::{Result, Type};

use super::{Editor, column_position};
use crate::catalog::Property;
use crate::evaluation::sequences::sequence_of;
use crate::syntax::{ObjectKind, SequenceOption};

impl Editor {
    /// Creates the sequence of a serial or identity column.
    pub(super) async fn attach_sequence(
        &mut self,
        table: &mut Table,
        position: usize,
        identity: Option<Identity>,
        options: &[SequenceOption],
    ) -> Result<()> {
        let name = options.iter().find_map(|option| {
            if let SequenceOption::Name(name) = option {
                Some(name.name.clone())
            } else {
                None
            }
        });
        let name = name.unwrap_or_else(|| {
            self.generate_name(
                table,
                std::slice::from_ref(&table.columns[position].name),
                "seq",
            )
        });
        self.require_unused_name(&table.schema, &name)?;
        self.require_unused_type_name(&table.schema, &name)?;
        ensure!(
            name != table.name,
            DUPLICATE_TABLE,
            "relation \"{name}\" already exists"
        );
        let sequence = Table {
            owner: table.owner.clone(),
            ..self.new_relation(table.schema.clone(), name, true).await?
        };
        table.columns[position].default = Some(definition::of_nextval(sequence.oid));
        table.columns[position].identity = identity;
        self.create_sequence(sequence, options, Some((table, position)))
            .await
    }

    pub(super) async fn create_sequence(
        &mut self,
        mut table: Table,
        options: &[SequenceOption],
        owner: Option<(&Table, usize)>,
    ) -> Result<()> {
        let ty = owner.map_or(Type::Int8, |(table, position)| table.columns[position].ty);
        let owned_by = owner.map(|(table, position)| (table.oid, position));
        let mut sequence = Sequence {
            ty,
            start: 1,
            increment: 1,
            min: 1,
            max: 1,
            cache: 1,
            cycle: false,
            owned_by,
        };
        if let Some(restart) = self.configure(&table, &mut sequence, options, true)? {
            self.transaction()
                .set_sequence(&table.storage.to_be_bytes(), restart, false)
                .await?;
        }
        let columns = [
            ("last_value", Type::Int8),
            ("log_cnt", Type::Int8),
            ("is_called", Type::Bool),
        ];
        table.columns = columns
            .map(|(name, ty)| Column {
                not_null: true,
                ..Column::new(name, ty)
            })
            .into();
        let oid = table.oid;

        self.save(Table {
            kind: TableKind::Sequence(sequence),
            ..table
        })
        .await?;
        self.apply_default_grants(oid, 'S').await
    }

    /// Moves the counter to new storage, so that a rollback restores the old one.
    pub(super) async fn alter_sequence(
        &mut self,
        oid: Oid,
        options: &[SequenceOption],
    ) -> Result<()> {
        self.lock(oid).await?;
        let table = self.table(oid)?;
        let mut sequence = sequence_of(&table)?.clone();
        let (value, is_called) = match self.configure(&table, &mut sequence, options, false)? {
            Some(restart) => (restart, false),
            None => self.context.sequence_state(&table).await?,
        };
        require_in_range(&sequence, "RESTART", value)?;
        self.replace_storage(Table {
            kind: TableKind::Sequence(sequence),
            ..table
        })
        .await?;
        self.transaction()
            .set_sequence(&self.table(oid)?.storage.to_be_bytes(), value, is_called)
            .await
    }

    /// Applies options, and returns the `RESTART` value if there is one.
    fn configure(
        &self,
        table: &Table,
        sequence: &mut Sequence,
        options: &[SequenceOption],
        is_new: bool,
    ) -> Result<Option<i64>> {
        let old_limits = type_limits(sequence.ty)?;
        let new_type = options.iter().find_map(|option| {
            if let SequenceOption::Type(ty) = option {
                Some(*ty)
            } else {
                None
            }
        });
        sequence.ty = new_type.unwrap_or(sequence.ty);
        let (lowest, highest) = type_limits(sequence.ty)?;
        // A bound that was the type's limit follows the type.
        let mut min = (!is_new).then_some(if sequence.min == old_limits.0 {
            lowest
        } else {
            sequence.min
        });
        let mut max = (!is_new).then_some(if sequence.max == old_limits.1 {
            highest
        } else {
            sequence.max
        });
        let mut start = (!is_new).then_some(sequence.start);
        let mut restart = None;
        for option in options {
            match option {
                SequenceOption::Type(_) | SequenceOption::Name(_) => {}
                SequenceOption::Increment(value) => sequence.increment = *value,
                SequenceOption::Min(value) => min = *value,
                SequenceOption::Max(value) => max = *value,
                SequenceOption::Start(value) => start = Some(*value),
                SequenceOption::Restart(value) => restart = Some(*value),
                SequenceOption::Cache(value) => sequence.cache = *value,
                SequenceOption::Cycle(value) => sequence.cycle = *value,
                SequenceOption::OwnedBy(_) if self.is_identity_sequence(table) => {
                    bail!(
                        FEATURE_NOT_SUPPORTED,
                        "cannot change ownership of identity sequence"
                    )
                }
                SequenceOption::OwnedBy(None) => sequence.owned_by = None,
                SequenceOption::OwnedBy(Some((name, column))) => {
                    let (owner, _) = self.owned(name, &[ObjectKind::Table])?;
                    let matches = owner.schema == table.schema && owner.owner == table.owner;
                    ensure!(
                        matches,
                        OBJECT_NOT_IN_PREREQUISITE_STATE,
                        "sequence must have the same schema and owner as its table"
                    );
                    sequence.owned_by = Some((owner.oid, column_position(&owner, column)?));
                }
            }
        }
        let ascends = sequence.increment > 0;
        let min = min.unwrap_or(if ascends { 1 } else { lowest });
        let max = max.unwrap_or(if ascends { highest } else { -1 });
        sequence.min = min;
        sequence.max = max;
        sequence.start = start.unwrap_or(if ascends { min } else { max });
        ensure!(
            sequence.increment != 0,
            INVALID_PARAMETER_VALUE,
            "INCREMENT must not be zero"
        );
        ensure!(
            sequence.cache > 0,
            INVALID_PARAMETER_VALUE,
            "CACHE must be greater than zero"
        );
        ensure!(
            lowest <= min && max <= highest,
            INVALID_PARAMETER_VALUE,
            "{min}..{max} is out of range for sequence data type {}",
            sequence.ty
        );
        ensure!(
            min < max,
            INVALID_PARAMETER_VALUE,
            "MINVALUE ({min}) must be less than MAXVALUE ({max})"
        );
        require_in_range(sequence, "START", sequence.start)?;
        restart
            .map(|value| require_in_range(sequence, "RESTART", value.unwrap_or(sequence.start)))
            .transpose()
    }

    /// The sequences owned by one column of a table, or by any.
    pub(super) fn owned_sequences(&self, table: Oid, column: Option<usize>) -> Vec<Oid> {
        let users = self.context.catalog().tables_with(&Property::Uses(table));
        let owners =
            users.filter_map(|relation| Some((relation.oid, relation.sequence()?.owned_by?)));
        owners
            .filter(|(_, owner)| owner.0 == table && column.is_none_or(|column| column == owner.1))
            .map(|(oid, _)| oid)
            .collect()
    }

    pub(super) fn is_identity_sequence(&self, relation: &Table) -> bool {
        let owner = relation.sequence().and_then(|sequence| sequence.owned_by);
        owner
            .and_then(|(table, column)| {
                self.context
                    .catalog()
                    .table(table)?
                    .columns
                    .get(column)?
                    .identity
            })
            .is_some()
    }

    /// The tables and columns whose defaults name a relation, as `nextval` does.
    pub(super) fn sequence_users(&self, relation: &Table) -> Vec<(Oid, usize)> {
        let uses = |text: &String| super::dependents::mentions(text, relation.oid);
        let users = self
            .context
            .catalog()
            .tables_with(&Property::Uses(relation.oid))
            .flat_map(|table| {
                let columns = table
                    .visible_columns()
                    .filter(|(_, column)| column.default.as_ref().is_some_and(uses));
                columns.map(|(position, _)| (table.oid, position))
            });
        users.collect()
    }
}

fn type_limits(ty: Type) -> Result<(i64, i64)> {
    match ty {
        Type::Int2 => Ok((i16::MIN.into(), i16::MAX.into())),
        Type::Int4 => Ok((i32::MIN.into(), i32::MAX.into())),
        Type::Int8 => Ok((i64::MIN, i64::MAX)),
        _ => bail!(
            INVALID_PARAMETER_VALUE,
            "the type of a sequence or identity column must be smallint, integer, or bigint"
        ),
    }
}

fn require_in_range(
    &Sequence { min, max, .. }: &Sequence,
    option: &str,
    value: i64,
) -> Result<i64> {
    ensure!(
        (min..=max).contains(&value),
        INVALID_PARAMETER_VALUE,
        "{option} value ({value}) must be between {min} and {max}"
    );
    Ok(value)
}
