//! The binder: from a syntax tree to a typed plan.
//!
//! Syntax nodes are destructured exhaustively, so that a clause added to the parser cannot be ignored by accident.

mod call;
mod coerce;
mod dml;
mod from;
mod operator;
mod query;
mod scalar;
mod scope;
mod select;

use std::sync::Arc;

use sql_types::{Error, NO_TYPMOD, Result, Type};
use sqlparser::ast;

use self::query::Cte;
use self::scope::{Clause, Level};
use crate::schema::Table;
use crate::{Access, AccessKind, Bound, BoundStatement, ColumnId, Expr, ModifyingCte, OutputColumn, too_complex};

/// The deepest nesting of expressions, queries and views.
const MAX_DEPTH: usize = 1000;
/// The most `SELECT`s, `FROM` items and window functions in a statement, with its views expanded.
const MAX_OPERATORS: usize = 2000;
/// The most relations in one `FROM` clause.
pub(crate) const MAX_JOINED_RELATIONS: usize = 100;
/// The most expression nodes copied when forms such as `BETWEEN` are expanded.
const MAX_COPIED_NODES: usize = 1_000_000;
/// PostgreSQL's limit on a select list.
const MAX_OUTPUT_COLUMNS: usize = 1664;

/// Resolves relation names.
pub trait Catalog {
    /// Finds a relation, on the search path if no schema is given.
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>>;

    /// Finds the relation that a name in a view's query meant when the view was created.
    fn relation_in_view(&self, view: &Table, schema: Option<&str>, name: &str) -> Option<Arc<Table>>;
}

/// Binds a query, `INSERT`, `UPDATE` or `DELETE`. The types of undeclared parameters are inferred.
pub fn bind(statement: &ast::Statement, catalog: &dyn Catalog, declared: &[Option<Type>]) -> Result<Bound> {
    let parameters = declared.iter().map(|ty| ty.unwrap_or(Type::Unknown)).collect();
    let mut binder =
        Binder { catalog: Some(catalog), parameters, at_top_level: matches!(statement, ast::Statement::Query(_)), ..Binder::default() };
    let (statement, columns) = binder.statement(statement, None)?;
    Ok(binder.into_bound(statement, columns))
}

/// Binds the query of a view, cursor or `CREATE TABLE AS`.
pub fn bind_query(query: &ast::Query, catalog: &dyn Catalog) -> Result<Bound> {
    let mut binder = Binder { catalog: Some(catalog), literal_casts: Some(Vec::new()), ..Binder::default() };
    let query = binder.query(query)?;
    Ok(binder.into_bound(BoundStatement::Query(query.clone()), query.columns))
}

/// Binds an expression of a table definition over that table's row, with an assignment cast to the `target` type and modifier.
pub fn bind_scalar(expr: &ast::Expr, table: Option<&Table>, target: Option<(Type, i32)>) -> Result<Expr> {
    let mut binder = Binder::default();
    if let Some(table) = table {
        let (_, scope) = binder.table_scope(table, table.name.clone());
        binder.level.scopes.push(scope);
    }
    let expr = binder.expr_in(Clause::Plain("this expression"), expr)?;
    match target {
        Some((ty, typmod)) => binder.assign(expr, ty, typmod, None),
        None => binder.resolve_unknown(expr),
    }
}

/// Resolves a type name to the type and its modifier.
pub fn bind_type(data_type: &ast::DataType) -> Result<(Type, i32)> {
    Type::parse(&data_type.to_string())
}

/// Fails with the name of the first feature that is present.
fn reject(features: &[(bool, &str)]) -> Result<()> {
    features.iter().find(|(present, _)| *present).map_or(Ok(()), |(_, name)| Err(Error::unsupported(name)))
}

/// What a result description says about a column besides its type.
#[derive(Clone, Copy)]
struct ColumnInfo {
    typmod: i32,
    origin: Option<(u32, i16)>,
}

#[derive(Default)]
struct Binder<'a> {
    /// Absent where subqueries and parameters are not allowed.
    catalog: Option<&'a dyn Catalog>,
    /// The view whose query is being bound.
    view: Option<Arc<Table>>,
    /// The query being bound.
    level: Level,
    /// The enclosing queries, outermost first.
    outer_levels: Vec<Level>,
    /// The visible `WITH` queries, outermost first.
    ctes: Vec<Cte>,
    /// Indexed by [`ColumnId`].
    columns: Vec<ColumnInfo>,
    parameters: Vec<Type>,
    accesses: Vec<Access>,
    modifying_ctes: Vec<ModifyingCte>,
    /// Present if [`Bound::literal_casts`] is wanted.
    literal_casts: Option<Vec<Expr>>,
    /// Set until the `WITH` clause of the outermost statement is bound. No other may modify data.
    at_top_level: bool,
    depth: usize,
    operators: usize,
    copied_nodes: usize,
}

impl Binder<'_> {
    fn into_bound(self, statement: BoundStatement, columns: Vec<OutputColumn>) -> Bound {
        let parameters = self.parameters.into_iter().map(|ty| if ty == Type::Unknown { Type::Text } else { ty }).collect();
        Bound {
            statement,
            parameters,
            columns,
            accesses: self.accesses,
            modifying_ctes: self.modifying_ctes,
            literal_casts: self.literal_casts.unwrap_or_default(),
        }
    }

    fn new_column(&mut self) -> ColumnId {
        self.new_column_with(ColumnInfo { typmod: NO_TYPMOD, origin: None })
    }

    fn new_column_with(&mut self, info: ColumnInfo) -> ColumnId {
        self.columns.push(info);
        self.columns.len() - 1
    }

    /// Records a use of a relation and returns its position in `accesses`.
    fn access(&mut self, table: &Table, kind: AccessKind) -> usize {
        self.accesses.push(Access {
            relation: table.oid,
            kind,
            through_view: self.view.as_ref().map(|view| view.oid),
            columns: Vec::new(),
        });
        self.accesses.len() - 1
    }

    /// Runs a recursive step within the depth limit.
    fn nested<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == MAX_DEPTH {
            return Err(too_complex(format_args!("expressions and queries are nested more than {MAX_DEPTH} deep")));
        }
        self.depth += 1;
        let result = step(self);
        self.depth -= 1;
        result
    }

    fn count_operator(&mut self) -> Result<()> {
        self.operators += 1;
        if self.operators > MAX_OPERATORS {
            return Err(too_complex(format_args!("it has more than {MAX_OPERATORS} queries, FROM items and window functions")));
        }
        Ok(())
    }

    /// Copies an expression. Nested copies grow exponentially, so they are counted.
    fn copy(&mut self, expr: &Expr) -> Result<Expr> {
        self.copied_nodes += expr.descendants().count();
        if self.copied_nodes > MAX_COPIED_NODES {
            return Err(too_complex(format_args!("it expands to more than {MAX_COPIED_NODES} operations")));
        }
        Ok(expr.clone())
    }
}
