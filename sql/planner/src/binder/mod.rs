//! The binder: from a syntax tree to a typed plan.
//!
//! The position of an error counts bytes, until [`sql_syntax::locate`] converts it.

mod call;
mod coerce;
mod dml;
mod from;
mod locks;
mod names;
pub(crate) mod notes;
mod operator;
mod query;
mod scalar;
mod scope;
mod select;
mod window;
mod with;

use std::sync::Arc;

use sql_syntax::ast::{self, Node as Ast};
use sql_types::{Error, NO_TYPMOD, Result, Type, sqlstate};

pub(crate) use self::names::value_function;
pub use self::names::{check_collation, column_name};
use self::notes::Notes;
pub(crate) use self::query::has_tail;
use self::scope::{Clause, Level};
use self::with::Cte;
use crate::schema::{Oid, Table};
use crate::{Access, AccessKind, Bound, BoundStatement, ColumnId, Expr, ModifyingCte, OutputColumn, definition, too_complex};

/// The deepest nesting of expressions, queries and views.
const MAX_DEPTH: usize = 1000;
/// The most `SELECT`s, `FROM` items and window functions in a statement, with its views expanded.
const MAX_OPERATORS: usize = 2000;
/// The most relations in one `FROM` clause.
const MAX_JOINED_RELATIONS: usize = 100;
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

    /// Finds a relation that a stored definition refers to.
    #[doc(hidden)]
    fn relation_by_oid(&self, _oid: Oid) -> Option<Arc<Table>> {
        None
    }

    /// Fails if the statement was cancelled or has timed out.
    #[doc(hidden)]
    fn check_interrupt(&self) -> Result<()> {
        Ok(())
    }
}

/// Binds a query, `INSERT`, `UPDATE` or `DELETE`. The types of undeclared parameters are inferred.
pub fn bind(statement: &Ast, catalog: &dyn Catalog, declared: &[Option<Type>]) -> Result<Bound> {
    let parameters = declared.iter().map(|ty| ty.unwrap_or(Type::Unknown)).collect();
    let mut binder = Binder { catalog: Some(catalog), parameters, at_top_level: true, ..Binder::default() };
    let (statement, columns) = binder.statement(statement)?;
    Ok(binder.into_bound(statement, columns))
}

/// Binds the query of `CREATE TABLE AS`.
pub fn bind_query(query: &ast::SelectStmt, catalog: &dyn Catalog) -> Result<Bound> {
    let mut binder = Binder { catalog: Some(catalog), literal_casts: Some(Vec::new()), ..Binder::default() };
    let query = binder.query(query)?;
    Ok(binder.into_bound(BoundStatement::Query(query.clone()), query.columns))
}

/// Binds the stored query of a view or materialized view.
pub fn bind_view(view: &Arc<Table>, catalog: &dyn Catalog) -> Result<Bound> {
    let mut binder = Binder { catalog: Some(catalog), ..Binder::default() };
    let query = binder.view_query(view)?;
    Ok(binder.into_bound(BoundStatement::Query(query.clone()), query.columns))
}

/// Checks the query of a new view, and returns its stored form and its columns.
pub fn define_view(query: &ast::SelectStmt, catalog: &dyn Catalog, env: &dyn sql_types::Env) -> Result<(String, Vec<OutputColumn>)> {
    let mut binder = Binder { catalog: Some(catalog), notes: Some(Box::default()), ..Binder::default() };
    let columns = binder.query(query)?.columns;
    Ok((definition::of_query(query, &binder.notes.unwrap_or_default(), &binder.accesses, env)?, columns))
}

/// Binds an expression over a table's row, with an assignment cast to the `target` type and modifier.
pub fn bind_scalar(expr: &Ast, table: Option<&Table>, target: Option<(Type, i32)>) -> Result<Expr> {
    Binder::default().scalar(expr, table, target)
}

/// Like [`bind_scalar`], and also returns the stored form.
pub fn define_scalar(expr: &Ast, table: &Table, target: Option<(Type, i32)>, env: &dyn sql_types::Env) -> Result<(String, Expr)> {
    let mut binder = Binder { notes: Some(Box::default()), ..Binder::default() };
    let bound = binder.scalar(expr, Some(table), target)?;
    Ok((definition::of_scalar(expr, &binder.notes.unwrap_or_default(), env)?, bound))
}

/// Binds the stored form of one of a table's expressions.
pub fn bind_stored(stored: &str, table: &Table, target: Option<(Type, i32)>) -> Result<Expr> {
    let expr = sql_syntax::parse_expr(&definition::to_bind(stored, table, &|_| None));
    expr.and_then(|expr| bind_scalar(&expr, Some(table), target)).map_err(without_position)
}

/// Resolves a type name to the type and its modifier.
pub fn bind_type(name: &ast::TypeName) -> Result<(Type, i32)> {
    let modifier = |node: &Ast| match node {
        Ast::Const(value, _) if let ast::Value::Integer(number) = **value => Ok(number),
        _ => Err(Error::syntax("type modifiers must be integer constants")),
    };
    let resolve = || {
        let (ty, typmod) = match name.names.split()? {
            (None | Some("pg_catalog"), ty) => Type::with_modifiers(ty, &name.typmods.iter().map(modifier).collect::<Result<Vec<_>>>()?)?,
            _ => return Err(Error::new(sqlstate::UNDEFINED_OBJECT, format!("type \"{}\" does not exist", name.names.join(".")))),
        };
        Ok((if name.array_bounds.is_empty() { ty } else { ty.array()? }, typmod))
    };
    resolve().map_err(|error| name.location.blame(error))
}

/// For an error in stored text, which the client has not sent.
fn without_position(mut error: Error) -> Error {
    error.position = None;
    error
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
    /// Present while a definition is checked. Views are then not expanded, and the plan is not used.
    notes: Option<Box<Notes>>,
    /// Set until the `WITH` clause of the outermost statement is bound. No other may modify data.
    at_top_level: bool,
    depth: usize,
    steps: u8,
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

    fn scalar(&mut self, expr: &Ast, table: Option<&Table>, target: Option<(Type, i32)>) -> Result<Expr> {
        if let Some(table) = table {
            let (_, mut scope) = self.table_scope(table, table.name.clone());
            self.spell(&mut scope, notes::Qualifier::Own);
            self.level.scopes.push(scope);
        }
        let expr = self.expr_in(Clause::Plain("this expression"), expr)?;
        match target {
            Some((ty, typmod)) => self.assign(expr, ty, typmod, None),
            None => self.resolve_unknown(expr),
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
        self.steps = self.steps.wrapping_add(1);
        self.catalog.filter(|_| self.steps == 0).map_or(Ok(()), Catalog::check_interrupt)?;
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
