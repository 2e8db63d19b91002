//! The binder: from a syntax tree to a typed plan.
//!
//! The position of an error counts bytes, until [`sql_syntax::locate`] converts it.

mod body;
mod call;
mod coerce;
mod collation;
mod dml;
mod equality;
mod fields;
mod from;
mod grouping;
mod heirs;
mod inlining;
mod locks;
mod merge;
mod names;
mod nested;
pub(crate) mod notes;
mod operator;
mod ordered_set;
mod policies;
mod query;
mod ranges;
mod routines;
mod sample;
mod scalar;
mod scope;
mod search;
mod select;
mod system_columns;
mod table_functions;
mod target;
mod traversal;
mod types;
mod user_casts;
mod window;
mod with;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sql_syntax::ast::{self, Node as Ast};
use sql_types::{Casing, Collation, Env, Error, NO_TYPMOD, Result, Type, TypeArena};

pub use self::body::define_body;
use self::collation::Derived;
pub use self::collation::{
    collation_over, depends_on_collation, find_collation, is_like_default, require_collatable,
    result_collations, sort_key, split_sort_key, unmarked, with_collation,
};
use self::inlining::Inlining;
pub use self::names::column_name;
pub(crate) use self::names::value_function;
use self::nested::Nested;
pub use self::nested::has_nondeterministic_field;
use self::notes::Notes;
pub(crate) use self::query::has_tail;
use self::scope::{Clause, Level};
pub use self::search::find_search_object;
pub use self::types::{bind_type, column_collation, type_by_oid};
use self::with::Cte;
use crate::definition::BoundBody;
use crate::effects::{Program, RowCheck};
use crate::metadata::{Oid, Table};
use crate::objects::{Object, Objects};
use crate::{
    Access, AccessKind, Bound, BoundStatement, ColumnId, Expr, ModifyingCte, OutputColumn,
    definition, too_complex,
};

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
    fn relation_in_view(
        &self,
        view: &Table,
        schema: Option<&str>,
        name: &str,
    ) -> Option<Arc<Table>>;

    /// Keeps the types that are defined while binding. The result is valid as long as this arena
    /// and the catalog are.
    fn types(&self) -> &TypeArena;

    /// Finds a relation that a stored definition refers to.
    fn relation_by_oid(&self, _oid: Oid) -> Option<Arc<Table>> {
        None
    }

    /// Fails if the statement was cancelled or has timed out.
    fn check_interrupt(&self) -> Result<()> {
        Ok(())
    }

    /// The types, routines and other objects.
    fn objects(&self) -> &Objects {
        Objects::none()
    }

    /// The schemas in which to look for a type or routine with this qualifier.
    fn schemas(&self, qualifier: Option<&str>) -> Result<Vec<String>> {
        Ok(Vec::from_iter(qualifier.map(str::to_owned)))
    }

    /// The policies that restrict the user, or the owner of a view. `None` if they do not apply to
    /// that role.
    fn policies(
        &self,
        _table: &Table,
        _through_view: Option<&Table>,
    ) -> Result<Option<Vec<Arc<Object>>>> {
        Ok(None)
    }

    /// The default collation of the database.
    fn collation(&self) -> Collation {
        Collation::BYTES
    }

    /// See [`sql_types::Locale::ctype_collation`].
    fn ctype_collation(&self) -> Collation {
        Collation::BYTES
    }

    /// Whether a built-in function of text search, or else this routine, may give another result
    /// under [`Casing::OfDatabase`]. If not, its call in an index equals that in a query.
    fn depends_on_casing(&self, _routine: Option<Oid>) -> bool {
        true
    }

    /// See [`sql_types::Locale::letters`].
    fn letters(&self) -> sql_types::Letters {
        Default::default()
    }

    /// Fails unless the user may make this call, if it is one of a built-in function.
    fn check_callable(&self, _function: &sql_types::Function, _args: &[Expr]) -> Result<()> {
        Ok(())
    }

    /// Whether a statement may contain the body of this SQL function in place of a call.
    fn may_inline(&self, _function: &Object) -> bool {
        false
    }

    /// The variables of the routine to which the statement belongs.
    fn variables(&self) -> Option<&dyn Variables> {
        None
    }
}

/// The variables of a routine.
pub trait Variables {
    /// The variable that the first one or two of these names mean, and how many of them it takes.
    fn variable(&self, names: &[&str]) -> Result<Option<(Expr, usize)>>;

    /// A transition table of a trigger, as an array of rows. A table that has spilled has the type
    /// of one row instead, and no value.
    fn table(&self, name: &str) -> Option<Expr>;

    /// Whether a variable hides a column of its name, or is hidden by it. `None` makes the name
    /// ambiguous.
    fn hides_columns(&self) -> Option<bool>;

    /// The stored body from which the statement comes, if it does.
    fn bound_body(&self) -> Option<&BoundBody> {
        None
    }

    /// That of the routine's call.
    fn casing(&self) -> Casing {
        Casing::default()
    }
}

/// Knows only what is built in. Only type names are resolved with it, which defines nothing.
pub struct NoCatalog;

impl Catalog for NoCatalog {
    fn relation(&self, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn relation_in_view(&self, _: &Table, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn types(&self) -> &TypeArena {
        TypeArena::permanent()
    }
}

/// What an expression of a table's definition may use.
#[derive(Clone, Copy, PartialEq)]
pub enum Place {
    /// The row.
    Row,
    /// The row, and subqueries.
    Policy,
    /// `old` followed by `new`.
    Trigger,
}

/// Binds a query, DML or `CALL`. The types of undeclared parameters are inferred.
pub fn bind(statement: &Ast, catalog: &dyn Catalog, declared: &[Option<Type>]) -> Result<Program> {
    let parameters = declared
        .iter()
        .map(|ty| ty.map_or(Type::Unknown, Type::base))
        .collect();
    let parameter_collations = declared
        .iter()
        .enumerate()
        .filter_map(|(index, ty)| Some((index, catalog.objects().domain_collation((*ty)?)?)))
        .collect();
    let mut binder = Binder {
        parameters,
        parameter_collations,
        at_top_level: true,
        inlining: Inlining::enabled(),
        ..Binder::new(catalog)
    };
    let mut merge = None;
    let mut call = None;
    let tree = statement;
    let (statement, columns) = match tree {
        Ast::MergeStmt(tree) => {
            let (query, bound) = binder.merge(tree)?;
            merge = Some(bound);
            (BoundStatement::Query(query), Vec::new())
        }
        Ast::CallStmt(tree) => {
            let (query, procedure, outputs) = binder
                .procedure_call(&tree.funccall)
                .map_err(|error| tree.funccall.location.attach_to(error))?;
            let fields = procedure
                .ret
                .attributes()
                .into_iter()
                .flatten()
                .map(|field| OutputColumn::new(0, &*field.name, field.ty.base()));
            call = Some((procedure, outputs));
            (BoundStatement::Query(query), fields.collect())
        }
        _ => binder.statement(statement)?,
    };
    binder.accesses.extend(binder.inlining.accesses());
    Ok(Program {
        heirs: binder.bind_heirs(tree, &statement)?,
        checks: std::mem::take(&mut binder.checks),
        bound: binder.into_bound(statement, columns),
        merge,
        call,
    })
}

/// Binds the query of `CREATE TABLE AS`.
pub fn bind_query(query: &ast::SelectStmt, catalog: &dyn Catalog) -> Result<Bound> {
    let mut binder = Binder {
        literal_casts: Some(Vec::new()),
        ..Binder::new(catalog)
    };
    let query = binder.query(query)?;
    Ok(binder.into_bound(BoundStatement::Query(query.clone()), query.columns))
}

/// Binds the stored query of a view or materialized view.
pub fn bind_view(view: &Arc<Table>, catalog: &dyn Catalog) -> Result<Bound> {
    bind_view_with(view, Casing::OfCollation, catalog)
}

/// Like [`bind_view`], for a view whose stored state may need another casing.
pub fn bind_view_with(view: &Arc<Table>, casing: Casing, catalog: &dyn Catalog) -> Result<Bound> {
    let mut binder = Binder {
        casing,
        ..Binder::new(catalog)
    };
    let query = binder.view_query(view)?;
    Ok(binder.into_bound(BoundStatement::Query(query.clone()), query.columns))
}

/// Fails if a stored query cannot be bound. The user need not be allowed to call its functions.
pub fn check_view(view: &Arc<Table>, catalog: &dyn Catalog) -> Result<()> {
    Binder::without_running(catalog).view_query(view).map(drop)
}

/// The tables whose primary keys a view needs, because it groups by one and reads other columns of
/// that table.
pub fn grouped_tables(view: &Arc<Table>, catalog: &dyn Catalog) -> BTreeSet<Oid> {
    // Binding is costly, and few views group.
    if view
        .view()
        .is_none_or(|view| !view.query.to_ascii_uppercase().contains("GROUP"))
    {
        return BTreeSet::new();
    }
    // With notes, the views that it reads are not expanded.
    let mut binder = Binder {
        notes: Some(Box::default()),
        ..Binder::new(catalog)
    };
    // A view that can no longer be bound must block neither a dump nor DDL.
    _ = binder.view_query(view);
    binder
        .notes
        .map(|notes| notes.grouped_tables)
        .unwrap_or_default()
}

/// Whether rows can be changed through a view without a trigger.
pub fn is_updatable(view: &Arc<Table>, catalog: &dyn Catalog) -> bool {
    Binder::without_running(catalog)
        .simple_view(view)
        .is_ok_and(|found| {
            found.is_some_and(|simple| {
                simple
                    .columns
                    .iter()
                    .any(|column| column.as_column().is_some())
            })
        })
}

/// Checks the query of a new view, and returns its stored form and its columns.
pub fn define_view(
    query: &ast::SelectStmt,
    catalog: &dyn Catalog,
    env: &dyn Env,
) -> Result<(String, Vec<OutputColumn>)> {
    let mut binder = Binder {
        notes: Some(Box::default()),
        ..Binder::new(catalog)
    };
    let columns = binder.query(query)?.columns;
    Ok((
        definition::of_query(
            query,
            &binder.notes.unwrap_or_default(),
            &binder.accesses,
            env,
        )?,
        columns,
    ))
}

/// Binds an expression over a table's row, with an assignment cast to the `target` type and
/// modifier.
pub fn bind_scalar(
    expr: &Ast,
    table: Option<&Table>,
    target: Option<(Type, i32)>,
    catalog: &dyn Catalog,
) -> Result<Expr> {
    Binder::new(catalog).scalar(expr, table, target, Place::Row)
}

/// Like [`bind_scalar`], and also returns the stored form.
pub fn define_scalar(
    expr: &Ast,
    table: &Table,
    target: Option<(Type, i32)>,
    place: Place,
    names: &(impl Catalog + Env),
) -> Result<(String, Expr)> {
    let mut binder = Binder {
        notes: Some(Box::default()),
        ..Binder::new(names)
    };
    let bound = binder.scalar(expr, Some(table), target, place)?;
    binder
        .accesses
        .retain(|access| access.relation != table.oid);
    Ok((
        definition::of_scalar(
            expr,
            &binder.notes.unwrap_or_default(),
            &binder.accesses,
            names,
        )?,
        bound,
    ))
}

/// Binds the stored form of one of a table's expressions.
pub fn bind_stored(
    stored: &str,
    table: &Table,
    target: Option<(Type, i32)>,
    catalog: &dyn Catalog,
) -> Result<Expr> {
    bind_stored_in(
        stored,
        table,
        target,
        Place::Row,
        Casing::OfCollation,
        catalog,
    )
}

/// Like [`bind_stored`], for an expression that reads more than one row, or computes stored keys.
pub fn bind_stored_in(
    stored: &str,
    table: &Table,
    target: Option<(Type, i32)>,
    place: Place,
    casing: Casing,
    catalog: &dyn Catalog,
) -> Result<Expr> {
    let expr = sql_syntax::parse_expr(&definition::to_bind(stored, table, catalog));
    expr.and_then(|expr| {
        Binder {
            is_stored: true,
            casing,
            stored_casts: definition::casts(stored),
            ..Binder::new(catalog)
        }
        .scalar(&expr, Some(table), target, place)
    })
    .map_err(without_position)
}

/// For an error in stored text, which the client has not sent.
fn without_position(mut error: Error) -> Error {
    error.position = None;
    error
}

/// Fails with the name of the first feature that is present.
fn reject(features: &[(bool, &str)]) -> Result<()> {
    features
        .iter()
        .find(|(present, _)| *present)
        .map_or(Ok(()), |(_, name)| Err(Error::unsupported(name)))
}

/// What a result description has about a column besides its type.
#[derive(Clone, Copy)]
struct ColumnInfo {
    typmod: i32,
    origin: Option<(u32, i16)>,
    collation: Derived,
    /// For an anonymous row, its position in [`Binder::nested_columns`].
    nested: Option<usize>,
    /// See [`Binder::has_row_version`].
    has_row_version: bool,
}

impl ColumnInfo {
    const PLAIN: Self = Self {
        typmod: NO_TYPMOD,
        origin: None,
        collation: Derived::Default,
        nested: None,
        has_row_version: false,
    };

    fn of_table(table: &Table, position: usize) -> Self {
        let column = &table.columns[position];
        Self {
            typmod: column.ty.base_with(column.typmod).1,
            origin: Some((table.oid, position as i16 + 1)),
            collation: Derived::of_column(column),
            ..Self::PLAIN
        }
    }
}

#[derive(Default)]
struct Binder<'a> {
    catalog: &'a dyn Catalog,
    /// Subqueries and parameters are not allowed.
    is_scalar_only: bool,
    /// The plan will not run, so its calls need no privileges.
    is_never_run: bool,
    /// A stored definition is being bound, which sees neither the search path nor variables.
    is_stored: bool,
    /// The user-defined casts that it was defined with.
    stored_casts: BTreeSet<Oid>,
    casing: Casing,
    /// The next relation in `FROM` is what a view writes to, so it is neither expanded nor
    /// restricted by policies.
    keeps_relation: bool,
    /// The target of an `UPDATE` or `DELETE` that must reach the tables that inherit from it.
    inherited_target: Option<Arc<Table>>,
    /// The one of those that the statement is being bound for.
    heir: Option<Arc<Table>>,
    /// While `RETURNING` is bound, the key of the target and whether its row replaces another.
    replaces_row: Option<(ColumnId, Expr)>,
    /// The tables whose policies are being bound.
    secured: Vec<Oid>,
    checks: Vec<Vec<RowCheck>>,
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
    nested_columns: Vec<Nested>,
    parameters: Vec<Type>,
    /// By position, those of the parameters whose type is a domain.
    parameter_collations: BTreeMap<usize, Collation>,
    accesses: Vec<Access>,
    modifying_ctes: Vec<ModifyingCte>,
    /// Present if [`Bound::literal_casts`] is wanted.
    literal_casts: Option<Vec<Expr>>,
    /// Present while a definition is checked. Views are then not expanded, and the plan is not
    /// used.
    notes: Option<Box<Notes>>,
    /// Set until the `WITH` clause of the outermost statement is bound. No other may modify data.
    at_top_level: bool,
    inlining: Inlining,
    depth: usize,
    steps: u8,
    operators: usize,
    copied_nodes: usize,
}

impl Default for &dyn Catalog {
    fn default() -> Self {
        &NoCatalog
    }
}

impl<'a> Binder<'a> {
    fn new(catalog: &'a dyn Catalog) -> Self {
        let mut binder = Self {
            catalog,
            casing: catalog
                .variables()
                .map(Variables::casing)
                .unwrap_or_default(),
            ..Self::default()
        };
        binder.enter_body(catalog.variables().and_then(Variables::bound_body));
        binder
    }

    /// The text that follows is a routine's. It is stored text if the routine has a bound body.
    fn enter_body(&mut self, body: Option<&BoundBody>) {
        self.is_stored = body.is_some();
        self.stored_casts = body.map(BoundBody::casts).unwrap_or_default();
    }

    fn without_running(catalog: &'a dyn Catalog) -> Self {
        Self {
            is_never_run: true,
            ..Self::new(catalog)
        }
    }

    fn variables(&self) -> Option<&dyn Variables> {
        let is_visible = !self.is_stored && (self.notes.is_none() || self.is_defining_body());
        self.routine_variables().filter(|_| is_visible)
    }

    fn routine_variables(&self) -> Option<&dyn Variables> {
        self.inlining.arguments().or(self.catalog.variables())
    }

    /// Runs `bind` on stored text, in which no name of the statement is visible.
    fn isolated<T>(
        &mut self,
        stored: &str,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        use std::mem::{replace, take};
        let is_stored = replace(&mut self.is_stored, true);
        let stored_casts = replace(&mut self.stored_casts, definition::casts(stored));
        let level = take(&mut self.level);
        let outer_levels = take(&mut self.outer_levels);
        let ctes = take(&mut self.ctes);
        let at_top_level = take(&mut self.at_top_level);
        let result = self.nested(bind).map_err(without_position);
        self.is_stored = is_stored;
        self.stored_casts = stored_casts;
        self.level = level;
        self.outer_levels = outer_levels;
        self.ctes = ctes;
        self.at_top_level = at_top_level;
        result
    }

    /// The view with whose owner's privileges relations are accessed.
    fn definer(&self) -> Option<Arc<Table>> {
        self.view.clone().filter(|view| {
            self.catalog
                .objects()
                .options(view.oid)
                .view
                .get("security_invoker")
                .is_none_or(|value| value != "true")
        })
    }

    fn into_bound(self, statement: BoundStatement, columns: Vec<OutputColumn>) -> Bound {
        let parameters = self
            .parameters
            .into_iter()
            .map(|ty| if ty == Type::Unknown { Type::Text } else { ty })
            .collect();
        Bound {
            statement,
            parameters,
            columns,
            accesses: self.accesses,
            modifying_ctes: self.modifying_ctes,
            literal_casts: self.literal_casts.unwrap_or_default(),
        }
    }

    fn scalar(
        &mut self,
        expr: &Ast,
        table: Option<&Table>,
        target: Option<(Type, i32)>,
        place: Place,
    ) -> Result<Expr> {
        self.is_scalar_only = place != Place::Policy;
        let rows = if place == Place::Trigger {
            &[Some("old"), Some("new")][..]
        } else {
            &[None]
        };
        for (table, row) in table
            .into_iter()
            .flat_map(|table| rows.iter().map(move |row| (table, row)))
        {
            let (_, mut scope) = self.table_scope(table, row.unwrap_or(&table.name).to_owned());
            self.spell(
                &mut scope,
                row.map_or(notes::Qualifier::Own, notes::Qualifier::Row),
            );
            self.level.scopes.push(scope);
        }
        let expr = self.expr_in(Clause::Plain("this expression"), expr)?;
        match target {
            Some((ty, typmod)) => self.assign(expr, ty, typmod, None),
            None => self.resolve_unknown(expr),
        }
    }

    fn new_column(&mut self) -> ColumnId {
        self.new_column_with(ColumnInfo::PLAIN)
    }

    /// A column that will hold these values, or something that is computed from them.
    fn new_column_for<'e>(
        &mut self,
        values: impl IntoIterator<Item = &'e Expr, IntoIter: Clone>,
    ) -> Result<ColumnId> {
        self.info_of(values).map(|info| self.new_column_with(info))
    }

    fn info_of<'e>(
        &mut self,
        values: impl IntoIterator<Item = &'e Expr, IntoIter: Clone>,
    ) -> Result<ColumnInfo> {
        let values = values.into_iter();
        let is_anonymous = |value: &Expr| value.ty.element().unwrap_or(value.ty) == Type::Record;
        let mut nested = None;
        if values.clone().any(is_anonymous) {
            nested = Some(self.nested_columns.len());
            let collations = self.nested_collations(values.clone())?;
            self.nested_columns.push(collations);
        }
        Ok(ColumnInfo {
            collation: self.derive(values.clone())?.as_column(),
            nested,
            has_row_version: values.clone().any(|value| self.has_row_version(value)),
            ..ColumnInfo::PLAIN
        })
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
            through_view: self.definer().map(|view| view.oid),
            columns: Vec::new(),
        });
        self.accesses.len() - 1
    }

    /// Runs a recursive step within the depth limit.
    fn nested<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == MAX_DEPTH {
            return Err(too_complex(format_args!(
                "expressions and queries are nested more than {MAX_DEPTH} deep"
            )));
        }
        self.steps = self.steps.wrapping_add(1);
        if self.steps == 0 {
            self.catalog.check_interrupt()?;
        }
        self.depth += 1;
        let result = step(self);
        self.depth -= 1;
        result
    }

    fn count_operator(&mut self) -> Result<()> {
        self.operators += 1;
        if self.operators > MAX_OPERATORS {
            return Err(too_complex(format_args!(
                "it has more than {MAX_OPERATORS} queries, FROM items and window functions"
            )));
        }
        Ok(())
    }

    /// Copies an expression. Nested copies grow exponentially, so they are counted.
    fn copy(&mut self, expr: &Expr) -> Result<Expr> {
        self.copied_nodes += expr.descendants().count();
        if self.copied_nodes > MAX_COPIED_NODES {
            return Err(too_complex(format_args!(
                "it expands to more than {MAX_COPIED_NODES} operations"
            )));
        }
        Ok(expr.clone())
    }
}
