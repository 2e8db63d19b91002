//! Typed scalar expressions.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use sql_syntax::ast::Location;
use sql_types::{
    Datum, Function, FunctionKind, NO_TYPMOD, Type, Volatility, cast_is_noop, cast_volatility,
};

use crate::plan::Query;
use crate::side_effects::SideEffects;

/// Identifies a column within one statement. The evaluator uses it as a position in the row.
pub type ColumnId = usize;

/// An expression with its names, overloads and casts resolved.
#[derive(Clone, Debug)]
pub struct Expr {
    /// The operation.
    pub kind: ExprKind,
    /// The operands.
    pub args: Vec<Expr>,
    /// The result type.
    pub ty: Type,
    /// Where the expression stands in the statement.
    pub location: Location,
}

/// The operation of an [`Expr`].
#[derive(Clone, Debug, PartialEq)]
pub enum ExprKind {
    /// A constant.
    Literal(Datum),
    /// A column of the input row.
    Column(ColumnId),
    /// A statement parameter, counted from zero.
    Parameter(usize),
    /// A function or operator.
    Call(Function),
    /// A conversion to the result type. Only explicit casts truncate strings.
    Cast {
        /// Whether the statement spells out the cast, and gives it a modifier.
        explicit: bool,
        /// The modifier of the result type.
        typmod: i32,
    },
    /// Compares two operands of one type.
    Compare(Comparison),
    /// `args[0] op ANY (args[1])`. `IN (list)` is bound to this too.
    CompareAny(Comparison),
    /// Conjunction of any number of operands.
    And,
    /// Disjunction of any number of operands.
    Or,
    /// Negation.
    Not,
    /// `IS NULL`.
    IsNull,
    /// Whether every field of a record is NULL (`true`) or every field is not NULL (`false`).
    FieldsAreNull(bool),
    /// Pairs of a condition and a result, followed by the `ELSE` result.
    Case,
    /// The first operand that is not NULL.
    Coalesce,
    /// An array of the operands.
    Array,
    /// A record of the operands, with these field names. A row constructor has none.
    Row(Vec<Arc<str>>),
    /// Whether a test of the row (`args[0]`, element) holds for any element of the array `args[1]`.
    Any(Box<Expr>),
    /// An expression over the row of operands. It lets a volatile operand be evaluated once and
    /// used several times.
    Let(Box<Expr>),
    /// A subquery. The last operands are the values of its outer columns.
    Subquery(Arc<Subquery>),
}

/// A query inside an expression.
#[derive(Debug)]
pub struct Subquery {
    /// How its rows become a value.
    pub kind: SubqueryKind,
    /// The query.
    pub query: Query,
    /// The columns that it reads from enclosing queries.
    pub outer: Vec<ColumnId>,
    volatile: bool,
    side_effects: SideEffects,
    transition_table: Option<String>,
}

/// How the rows of a subquery become a value.
#[derive(Clone, Debug, PartialEq)]
pub enum SubqueryKind {
    /// The value of the only row, or NULL.
    Scalar,
    /// Whether there is a row.
    Exists,
    /// An array with one element per row.
    Array,
    /// Whether any row equals the leading operands.
    In,
    /// Whether a test holds for any row. The test reads the leading operands followed by the row.
    Any(Expr),
    /// No value: the rows are read as a relation.
    Rows,
}

impl PartialEq for Subquery {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Subquery {
    /// Returns the subquery and references to its outer columns.
    pub fn new(kind: SubqueryKind, query: Query) -> (Arc<Self>, Vec<Expr>) {
        let (outer, references) = query
            .plan
            .outer_columns()
            .into_iter()
            .map(|(id, ty)| (id, Expr::column(id, ty)))
            .unzip();
        let volatile = query.plan.is_volatile();
        let side_effects = if volatile {
            query.plan.side_effects()
        } else {
            SideEffects::default()
        };
        (
            Arc::new(Self {
                kind,
                query,
                outer,
                volatile,
                side_effects,
                transition_table: None,
            }),
            references,
        )
    }

    /// Stands for a transition table of the running trigger. `placeholder` never runs.
    pub(crate) fn of_transition_table(name: &str, placeholder: Query) -> Arc<Self> {
        Arc::new(Self {
            kind: SubqueryKind::Rows,
            query: placeholder,
            outer: Vec::new(),
            volatile: false,
            side_effects: SideEffects::default(),
            transition_table: Some(name.to_owned()),
        })
    }

    /// The name of the transition table that it stands for. Its only column has the table's rows.
    pub fn transition_table(&self) -> Option<&str> {
        self.transition_table.as_deref()
    }

    /// What running its query does besides returning rows.
    pub fn side_effects(&self) -> SideEffects {
        self.side_effects
    }

    /// Whether its rows are compared one after another. PostgreSQL reads an uncorrelated `IN` list
    /// in full.
    pub(crate) fn stops_at_first_match(&self) -> bool {
        match self.kind {
            SubqueryKind::Any(_) => true,
            SubqueryKind::In => !self.outer.is_empty(),
            _ => false,
        }
    }

    /// Whether running it has side effects or unrepeatable results.
    pub fn is_volatile(&self) -> bool {
        self.volatile
    }
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// `=`
    Eq,
    /// `<>`
    NotEq,
    /// `<`
    Lt,
    /// `<=`
    LtEq,
    /// `>`
    Gt,
    /// `>=`
    GtEq,
}

impl Comparison {
    pub(crate) fn from_symbol(symbol: &str) -> Option<Self> {
        [
            Self::Eq,
            Self::NotEq,
            Self::Lt,
            Self::LtEq,
            Self::Gt,
            Self::GtEq,
        ]
        .into_iter()
        .find(|comparison| comparison.symbol() == symbol)
    }

    /// The SQL spelling.
    pub fn symbol(self) -> &'static str {
        match self {
            Self::Eq => "=",
            Self::NotEq => "<>",
            Self::Lt => "<",
            Self::LtEq => "<=",
            Self::Gt => ">",
            Self::GtEq => ">=",
        }
    }

    /// The operator that gives the same result with the operands swapped.
    pub fn flip(self) -> Self {
        match self {
            Self::Eq | Self::NotEq => self,
            Self::Lt => Self::Gt,
            Self::LtEq => Self::GtEq,
            Self::Gt => Self::Lt,
            Self::GtEq => Self::LtEq,
        }
    }

    /// Whether operands in this order satisfy the operator.
    pub fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Eq => order.is_eq(),
            Self::NotEq => order.is_ne(),
            Self::Lt => order.is_lt(),
            Self::LtEq => order.is_le(),
            Self::Gt => order.is_gt(),
            Self::GtEq => order.is_ge(),
        }
    }
}

impl PartialEq for Expr {
    /// Literals must be identical, not merely equal: `x * 1.0` and `x * 1.00` have different
    /// results.
    fn eq(&self, other: &Self) -> bool {
        let encoded = |value| {
            let mut bytes = Vec::new();
            sql_types::codec::encode_value(value, &mut bytes);
            bytes
        };
        let same_args = || match self.kind {
            // The binder omits the casts of a comparison that keep the value, and a stored
            // definition spells them out.
            ExprKind::Compare(_) | ExprKind::CompareAny(_) => self
                .args
                .iter()
                .map(Self::uncast)
                .eq(other.args.iter().map(Self::uncast)),
            _ => self.args == other.args,
        };
        self.ty == other.ty
            && self.kind == other.kind
            && same_args()
            && self.as_literal().map(encoded) == other.as_literal().map(encoded)
    }
}

impl std::ops::Not for Expr {
    type Output = Self;

    fn not(self) -> Self {
        Self::new(ExprKind::Not, vec![self], Type::Bool)
    }
}

impl Expr {
    /// An operation on operands.
    pub fn new(kind: ExprKind, args: Vec<Self>, ty: Type) -> Self {
        Self {
            kind,
            args,
            ty,
            location: Location::UNKNOWN,
        }
    }

    /// This expression without the outer casts that keep its value.
    pub fn uncast(&self) -> &Self {
        match (&self.kind, &self.args[..]) {
            (
                ExprKind::Cast {
                    typmod: NO_TYPMOD, ..
                },
                [inner],
            ) if cast_is_noop(inner.ty, self.ty) => inner.uncast(),
            _ => self,
        }
    }

    pub(crate) fn with_location(self, location: Location) -> Self {
        Self { location, ..self }
    }

    /// A constant.
    pub fn literal(value: impl Into<Datum>, ty: Type) -> Self {
        Self::new(ExprKind::Literal(value.into()), Vec::new(), ty)
    }

    /// A column reference.
    pub fn column(id: ColumnId, ty: Type) -> Self {
        Self::new(ExprKind::Column(id), Vec::new(), ty)
    }

    /// A subquery with the given leading operands.
    pub fn subquery(kind: SubqueryKind, query: Query, mut args: Vec<Self>, ty: Type) -> Self {
        let (subquery, outer) = Subquery::new(kind, query);
        args.extend(outer);
        Self::new(ExprKind::Subquery(subquery), args, ty)
    }

    /// True if all the conditions are.
    pub fn and(mut conditions: Vec<Self>) -> Self {
        if conditions.len() == 1 {
            conditions.remove(0)
        } else {
            Self::new(ExprKind::And, conditions, Type::Bool)
        }
    }

    /// True if any of the conditions is.
    pub fn or(mut conditions: Vec<Self>) -> Self {
        if conditions.len() == 1 {
            conditions.remove(0)
        } else {
            Self::new(ExprKind::Or, conditions, Type::Bool)
        }
    }

    /// Compares this with a value of the same type.
    pub fn compare(self, comparison: Comparison, other: Self) -> Self {
        Self::new(ExprKind::Compare(comparison), vec![self, other], Type::Bool)
    }

    /// `self IS NULL`.
    pub fn null_test(self) -> Self {
        Self::new(ExprKind::IsNull, vec![self], Type::Bool)
    }

    /// `COALESCE(self, other)`.
    pub fn or_else(self, other: Self) -> Self {
        let ty = self.ty;
        Self::new(ExprKind::Coalesce, vec![self, other], ty)
    }

    /// The column, if this is a plain column reference.
    pub fn as_column(&self) -> Option<ColumnId> {
        if let ExprKind::Column(id) = self.kind {
            Some(id)
        } else {
            None
        }
    }

    /// The value, if this is a literal.
    pub fn as_literal(&self) -> Option<&Datum> {
        if let ExprKind::Literal(value) = &self.kind {
            Some(value)
        } else {
            None
        }
    }

    /// The function, if this is a call that returns a set.
    pub fn as_set_function(&self) -> Option<&Function> {
        match &self.kind {
            ExprKind::Call(function) if function.kind == FunctionKind::Set => Some(function),
            _ => None,
        }
    }

    /// The column types that this call yields as a `FROM` item.
    pub(crate) fn result_types(&self) -> Vec<Type> {
        self.as_set_function().map_or(vec![self.ty], |function| {
            function.columns().into_iter().map(|(_, ty)| ty).collect()
        })
    }

    /// The conditions that are joined by `AND`.
    pub fn conjuncts(&self) -> Vec<&Self> {
        if matches!(self.kind, ExprKind::And) {
            self.args.iter().flat_map(Self::conjuncts).collect()
        } else {
            vec![self]
        }
    }

    /// Whether a condition has an `IN` or `EXISTS` subquery, which the general engine may turn into
    /// a join.
    pub(crate) fn tests_membership(&self) -> bool {
        self.descendants().any(|expr| {
            matches!(
                &expr.kind,
                ExprKind::Subquery(subquery)
                    if matches!(subquery.kind, SubqueryKind::In | SubqueryKind::Exists)
            )
        })
    }

    /// This expression and all its operands, recursively.
    pub fn descendants(&self) -> impl Iterator<Item = &Self> {
        let mut pending = vec![self];
        std::iter::from_fn(move || pending.pop().inspect(|expr| pending.extend(&expr.args)))
    }

    /// Every column reference, with its type.
    pub fn typed_columns(&self) -> impl Iterator<Item = (ColumnId, Type)> {
        self.descendants()
            .filter_map(|expr| Some((expr.as_column()?, expr.ty)))
    }

    /// The columns that are read.
    pub fn columns(&self) -> BTreeSet<ColumnId> {
        self.descendants().filter_map(Self::as_column).collect()
    }

    /// Whether the value is the same for every row of one execution and can be computed without
    /// I/O.
    pub fn is_constant(&self) -> bool {
        self.operation_is_foldable() && self.args.iter().all(Self::is_constant)
    }

    pub(crate) fn operation_is_foldable(&self) -> bool {
        match &self.kind {
            ExprKind::Column(_) | ExprKind::Subquery(_) | ExprKind::Let(_) => false,
            ExprKind::Call(function) => {
                function.kind == FunctionKind::Scalar && function.volatility != Volatility::Volatile
            }
            _ => true,
        }
    }

    /// Whether the expression must be evaluated with [`Expr::eval_io`].
    pub fn needs_io(&self) -> bool {
        let own = match &self.kind {
            ExprKind::Subquery(_) => true,
            ExprKind::Call(function) => performs_io(function),
            ExprKind::Let(body) => body.needs_io(),
            _ => false,
        };
        own || self.args.iter().any(Self::needs_io)
    }

    /// The highest volatility of any operation in the expression.
    pub fn volatility(&self) -> Volatility {
        let own = match &self.kind {
            ExprKind::Subquery(subquery) if subquery.volatile => Volatility::Volatile,
            ExprKind::Subquery(_) | ExprKind::Parameter(_) => Volatility::Stable,
            ExprKind::Call(function) => function.volatility,
            ExprKind::Cast { .. } => cast_volatility(self.args[0].ty, self.ty),
            ExprKind::Let(body) | ExprKind::Any(body) => body.volatility(),
            _ => Volatility::Immutable,
        };
        self.args.iter().map(Self::volatility).fold(own, Ord::max)
    }

    /// Whether evaluation has side effects or unrepeatable results.
    pub fn is_volatile(&self) -> bool {
        self.volatility() == Volatility::Volatile
    }

    /// Replaces the references to the columns for which `replacement` returns an expression.
    pub fn substitute(&mut self, replacement: &dyn Fn(ColumnId, Type) -> Option<Self>) {
        match self.as_column().and_then(|id| replacement(id, self.ty)) {
            Some(expr) => *self = expr,
            None => self
                .args
                .iter_mut()
                .for_each(|arg| arg.substitute(replacement)),
        }
    }

    /// Replaces references to computed columns with their definitions.
    pub fn inline(&mut self, columns: &[(ColumnId, Self)]) {
        self.substitute(&|id, _| {
            columns
                .iter()
                .find(|(defined, _)| *defined == id)
                .map(|(_, expr)| expr.clone())
        });
    }

    /// Rewrites the expression to read a row that holds the given columns in order.
    pub fn reposition(&mut self, layout: &[ColumnId]) {
        self.substitute(&|id, ty| {
            layout
                .iter()
                .position(|column| *column == id)
                .map(|position| Self::column(position, ty))
        });
    }
}

/// Whether a function is evaluated by [`crate::Runtime::call`].
pub(crate) fn performs_io(function: &Function) -> bool {
    function.volatility == Volatility::Volatile
        && matches!(
            function.name,
            "nextval" | "setval" | "pg_sleep" | "pg_sleep_for" | "pg_sleep_until"
        )
}
