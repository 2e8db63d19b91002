//! A foreign key in bound form.

use std::sync::Arc;

use sql_planner::metadata::{Constraint, ConstraintKind, ForeignKey, Index, Oid, Table};
use sql_planner::objects::IndexOptions;
use sql_types::{Error, Result};

use crate::catalog::Catalog;

/// A foreign key with both of its tables.
pub(crate) struct Link {
    pub(crate) oid: Oid,
    pub(crate) name: String,
    pub(crate) child: Arc<Table>,
    pub(crate) columns: Vec<usize>,
    pub(crate) parent: Arc<Table>,
    pub(crate) key: ForeignKey,
    pub(crate) index: (Index, IndexOptions),
    /// For each part of the parent's index, its position in a key value.
    pub(crate) index_order: Vec<usize>,
}

impl Link {
    pub(crate) fn new(
        catalog: &Catalog,
        child: &Arc<Table>,
        constraint: &Constraint,
    ) -> Result<Arc<Self>> {
        let Constraint {
            oid,
            name,
            columns,
            kind,
            ..
        } = constraint.clone();
        let broken = || Error::internal(format!("\"{name}\" does not reference a unique index"));
        let ConstraintKind::ForeignKey(key) = kind else {
            return Err(broken());
        };
        let parent = catalog.require(key.table)?.clone();
        let index = parent
            .indexes
            .iter()
            .find(|index| index.oid == key.index)
            .ok_or_else(broken)?;
        let order = index.keys.iter().map(|part| {
            key.columns
                .iter()
                .position(|column| Some(*column) == part.column())
        });
        let index_order = order.collect::<Option<_>>().ok_or_else(broken)?;
        let index = (
            index.clone(),
            catalog.objects().index_options(parent.oid, index.oid),
        );
        Ok(Arc::new(Self {
            oid,
            name,
            child: child.clone(),
            columns,
            parent,
            key,
            index,
            index_order,
        }))
    }
}
