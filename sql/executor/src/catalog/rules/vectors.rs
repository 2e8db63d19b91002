//! The properties of an `hnsw` or `ivfflat` index. Both are searched through an HNSW graph.

use sql_planner::ExprKind;
use sql_planner::metadata::Table;
use sql_types::index::{Distance, OperatorClass};
use sql_types::{Result, Type};

use super::BoundIndex;

/// As in pgvector, so that a dump restores there.
const DIMENSIONS_MAX: usize = 2000;
const HALF_DIMENSIONS_MAX: usize = 4000;

impl BoundIndex {
    /// `None` unless it is a vector index.
    pub(crate) fn distance(&self) -> Option<Distance> {
        match self.classes[..] {
            [OperatorClass::Vector(distance)] => Some(distance),
            _ => None,
        }
    }

    /// Those of the column's type, or of a cast.
    pub(crate) fn dimensions(&self, table: &Table) -> Option<usize> {
        let typmod = match self.keys[0].kind {
            ExprKind::Column(position) => {
                let column = &table.columns[position];
                column.ty.base_with(column.typmod).1
            }
            ExprKind::Cast { typmod, .. } => typmod,
            _ => return None,
        };
        usize::try_from(typmod).ok()
    }

    pub(crate) fn links(&self) -> usize {
        self.parameter("m", 16)
    }

    pub(crate) fn construction_breadth(&self) -> usize {
        self.parameter("ef_construction", 64)
    }

    /// A numeric option of `WITH`.
    pub(crate) fn parameter(&self, name: &str, default: usize) -> usize {
        let given = self.options.parameters.iter().find(|(own, _)| own == name);
        let number = given.and_then(|(_, value)| value.parse::<f64>().ok());
        number.map_or(default, |number| number.round() as usize)
    }

    pub(super) fn check_vector_index(&self, table: &Table) -> Result<()> {
        let Some(dimensions) = self.dimensions(table) else {
            bail!(INVALID_PARAMETER_VALUE, "column does not have dimensions");
        };
        let limit = match self.keys[0].ty {
            Type::HalfVector => HALF_DIMENSIONS_MAX,
            _ => DIMENSIONS_MAX,
        };
        ensure!(
            dimensions <= limit,
            PROGRAM_LIMIT_EXCEEDED,
            "column cannot have more than {limit} dimensions for a vector index"
        );
        ensure!(
            self.construction_breadth() >= 2 * self.links(),
            INVALID_PARAMETER_VALUE,
            "ef_construction must be greater than or equal to 2 * m"
        );
        Ok(())
    }
}
