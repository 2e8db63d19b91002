//! Resolves column and relation names.

use sql_types::{Datum, Error, Result, Type, sqlstate};
use sqlparser::ast;

use super::{Binder, ColumnInfo, reject};
use crate::schema::Table;
use crate::{
    AccessKind, AggregateCall, ColumnId, Expr, ExprKind, OutputColumn, SubqueryKind, TableScan, WindowCall, identifier, qualified_name,
};

const SYSTEM_COLUMNS: [&str; 6] = ["ctid", "xmin", "xmax", "cmin", "cmax", "tableoid"];

/// A value with a column name.
#[derive(Clone)]
pub(super) struct Item {
    pub(super) name: String,
    pub(super) expr: Expr,
    /// The access and the column position to record when the value is read.
    pub(super) source: Option<(usize, usize)>,
}

impl Item {
    pub(super) fn new(name: impl Into<String>, expr: Expr) -> Self {
        Self { name: name.into(), expr, source: None }
    }

    pub(super) fn from_columns(columns: &[OutputColumn]) -> Vec<Self> {
        columns.iter().map(|column| Self::new(&column.name, column.expr())).collect()
    }
}

/// A named `FROM` item.
pub(super) struct Relation {
    /// Set for a table or view without an alias.
    pub(super) schema: Option<String>,
    pub(super) name: String,
    pub(super) columns: Vec<Item>,
    pub(super) kind: RelationKind,
    /// Whether an outer join may replace its rows with NULLs.
    pub(super) nullable: bool,
}

pub(super) enum RelationKind {
    Stored(TableScan),
    /// A view, subquery or aliased join.
    Derived,
    /// A function with one column, for which the relation's name also stands.
    ScalarFunction,
    Other,
}

/// The names that a `FROM` item or a join provides.
pub(super) struct Scope {
    pub(super) relations: Vec<Relation>,
    /// What unqualified names and `*` refer to.
    pub(super) columns: Vec<Item>,
}

impl Scope {
    pub(super) fn new(name: String, columns: Vec<Item>, kind: RelationKind) -> Self {
        Self { relations: vec![Relation { schema: None, name, columns: columns.clone(), kind, nullable: false }], columns }
    }
}

/// The part of a query being bound, which decides the kinds of function allowed. The text names it in errors.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Clause {
    /// Every kind.
    #[default]
    Output,
    /// Scalar and aggregate functions.
    Grouped(&'static str),
    /// Scalar and set-returning functions.
    Sets(&'static str),
    /// Scalar functions.
    Plain(&'static str),
}

/// The state of one query level.
#[derive(Default)]
pub(super) struct Level {
    pub(super) scopes: Vec<Scope>,
    /// How many leading scopes are invisible, as they are to a join condition or a subquery without `LATERAL`.
    pub(super) hidden: usize,
    pub(super) clause: Clause,
    pub(super) aggregates: Vec<(ColumnId, AggregateCall)>,
    pub(super) windows: Vec<(ColumnId, WindowCall)>,
    /// The subqueries of the select list. A repetition in `GROUP BY` or `ORDER BY` must be recognized as the same value.
    pub(super) subqueries: Vec<(SubqueryKind, ast::Query, Expr)>,
    pub(super) named_windows: Vec<(String, ast::WindowSpec)>,
}

impl Level {
    /// Whether a column comes from this query's `FROM` clause.
    pub(super) fn provides(&self, id: ColumnId) -> bool {
        self.relations().flat_map(|relation| &relation.columns).any(|item| item.expr.typed_columns().any(|(column, _)| column == id))
    }

    pub(super) fn relations(&self) -> impl Iterator<Item = &Relation> {
        self.scopes[self.hidden..].iter().flat_map(|scope| &scope.relations)
    }

    pub(super) fn columns(&self) -> impl Iterator<Item = &Item> {
        self.scopes[self.hidden..].iter().flat_map(|scope| &scope.columns)
    }
}

/// The only item with a name.
pub(super) fn find_item<'a>(items: impl IntoIterator<Item = &'a Item>, name: &str) -> Result<Option<Item>> {
    let mut matches = items.into_iter().filter(|item| item.name == name);
    match (matches.next(), matches.next()) {
        (first, None) => Ok(first.cloned()),
        _ => Err(Error::new(sqlstate::AMBIGUOUS_COLUMN, format!("column reference \"{name}\" is ambiguous"))),
    }
}

fn undefined_column(name: &str, shown: String) -> Error {
    if SYSTEM_COLUMNS.contains(&name) {
        return Error::unsupported(format_args!("the system column {name}"));
    }
    Error::new(sqlstate::UNDEFINED_COLUMN, format!("column {shown} does not exist"))
}

impl Binder<'_> {
    /// Runs `bind` in a new query level inside the current one.
    pub(super) fn in_new_level<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.outer_levels.push(std::mem::take(&mut self.level));
        let result = bind(self);
        self.level = self.outer_levels.pop().unwrap_or_default();
        result
    }

    /// Runs `bind` with only the last `count` scopes of this level visible.
    pub(super) fn with_visible<T>(&mut self, count: usize, bind: impl FnOnce(&mut Self) -> T) -> T {
        let hidden = std::mem::replace(&mut self.level.hidden, self.level.scopes.len() - count);
        let result = bind(self);
        self.level.hidden = hidden;
        result
    }

    pub(super) fn in_clause<T>(&mut self, clause: Clause, bind: impl FnOnce(&mut Self) -> T) -> T {
        let previous = std::mem::replace(&mut self.level.clause, clause);
        let result = bind(self);
        self.level.clause = previous;
        result
    }

    /// Allocates columns for a table's row and key. Returns the first one and the table's names.
    pub(super) fn table_scope(&mut self, table: &Table, name: String) -> (ColumnId, Scope) {
        let (first, access) = (self.columns.len(), self.access(table, AccessKind::Select));
        let numbered = table.columns.iter().zip(1..);
        self.columns.extend(numbered.map(|(column, number)| ColumnInfo { typmod: column.typmod, origin: Some((table.oid, number)) }));
        self.new_column();
        let items = table.visible_columns().map(|(position, column)| Item {
            name: column.name.clone(),
            expr: Expr::column(first + position, column.ty),
            source: Some((access, position)),
        });
        let mut scope = Scope::new(name, items.collect(), RelationKind::Other);
        scope.relations[0].schema = Some(table.schema.clone());
        (first, scope)
    }

    fn levels(&self) -> impl Iterator<Item = &Level> {
        std::iter::once(&self.level).chain(self.outer_levels.iter().rev())
    }

    fn relation(&self, schema: Option<&str>, name: &str) -> Result<&Relation> {
        for level in self.levels() {
            let mut matches =
                level.relations().filter(|found| found.name == name && (schema.is_none() || found.schema.as_deref() == schema));
            match (matches.next(), matches.next()) {
                (None, _) => {}
                (Some(relation), None) => return Ok(relation),
                _ => return Err(Error::new(sqlstate::AMBIGUOUS_ALIAS, format!("table reference \"{name}\" is ambiguous"))),
            }
        }
        Err(Error::new(sqlstate::UNDEFINED_TABLE, format!("missing FROM-clause entry for table \"{name}\"")))
    }

    /// Records that a column is read.
    pub(super) fn read(&mut self, item: Item) -> Item {
        if let Some((access, position)) = item.source
            && !self.accesses[access].columns.contains(&position)
        {
            self.accesses[access].columns.push(position);
        }
        Item { source: None, ..item }
    }

    pub(super) fn column(&mut self, parts: &[ast::Ident]) -> Result<Expr> {
        let parts: Vec<_> = parts.iter().map(identifier).collect();
        let item = match &parts[..] {
            [name] => {
                let found = self.levels().find_map(|level| find_item(level.columns(), name).transpose()).transpose()?;
                if found.is_none() && self.relation(None, name).is_ok() {
                    return self.whole_row(None, name);
                }
                found.ok_or_else(|| undefined_column(name, format!("\"{name}\"")))?
            }
            [schema @ .., table, name] if schema.len() <= 1 => {
                let relation = self.relation(schema.first().map(String::as_str), table)?;
                find_item(&relation.columns, name)?.ok_or_else(|| undefined_column(name, format!("{table}.{name}")))?
            }
            _ => return Err(Error::unsupported("a database-qualified column name")),
        };
        Ok(self.read(item).expr)
    }

    /// Expands `*` or `relation.*`.
    pub(super) fn wildcard(&mut self, relation: Option<&ast::ObjectName>) -> Result<Vec<Item>> {
        let items = match relation.map(qualified_name).transpose()? {
            Some((schema, name)) => self.relation(schema.as_deref(), &name)?.columns.clone(),
            None if self.level.scopes.is_empty() => return Err(Error::syntax("SELECT * with no tables specified is not valid")),
            None => self.level.columns().cloned().collect(),
        };
        Ok(items.into_iter().map(|item| self.read(item)).collect())
    }

    /// A relation's row as one value.
    pub(super) fn whole_row(&mut self, schema: Option<&str>, name: &str) -> Result<Expr> {
        let relation = self.relation(schema, name)?;
        let key = match &relation.kind {
            RelationKind::ScalarFunction => return Ok(relation.columns[0].expr.clone()),
            RelationKind::Stored(scan) if relation.nullable => Some(Expr::column(scan.first + scan.table.key_position(), Type::Bytea)),
            _ => None,
        };
        reject(&[(relation.nullable && key.is_none(), "a whole-row reference to an outer-joined subquery or view")])?;
        let columns = relation.columns.clone();
        let (names, values) = columns.into_iter().map(|item| (item.name.as_str().into(), self.read(item).expr)).unzip();
        let row = Expr::new(ExprKind::Row(names), values, Type::Record);
        Ok(match key {
            Some(key) => Expr::new(ExprKind::Case, vec![key.null_test(), Expr::literal(Datum::Null, Type::Record), row], Type::Record),
            None => row,
        })
    }
}
