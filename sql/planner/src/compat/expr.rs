//! The released expressions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use sql_syntax::ast;
use sql_types::compat::{Released, all_to_internal};
use sql_types::{Datum, Function, FunctionKind, Type, Volatility};
use sqlparser::tokenizer::Location;

use crate::{ColumnId, Comparison, Query, internal};

/// An expression with its names, overloads and casts resolved.
#[derive(Clone, Debug)]
pub struct Expr {
    /// The operation.
    pub kind: ExprKind,
    /// The operands.
    pub args: Vec<Expr>,
    /// The result type.
    pub ty: Type,
    /// Where the expression stands in the statement, as a byte column of the first line. Empty if
    /// unknown.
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
    /// A subquery is identified by its address, so converting it back must give the same one.
    pub(super) internal: Arc<internal::Subquery>,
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

impl Released for Expr {
    type Internal = internal::Expr;

    fn to_internal(&self) -> internal::Expr {
        internal::Expr {
            kind: self.kind.to_internal(),
            args: self.args.to_internal(),
            ty: self.ty,
            location: ast::Location(self.location.column as i32 - 1),
        }
    }

    fn from_internal(expr: &internal::Expr) -> Self {
        Self {
            kind: ExprKind::from_internal(&expr.kind),
            args: Released::from_internal(&expr.args),
            ty: Type::from_internal(&expr.ty),
            location: match u64::try_from(expr.location.0) {
                Ok(offset) => Location::new(1, offset + 1),
                Err(_) => Location::empty(),
            },
        }
    }
}

same_variants! {
    ExprKind {
        Literal(value),
        Column(id),
        Parameter(position),
        Call(function),
        Compare(comparison),
        CompareAny(comparison),
        And,
        Or,
        Not,
        IsNull,
        FieldsAreNull(is_null),
        Case,
        Coalesce,
        Array,
        Row(names),
        Any(test),
        Let(body)
    }
    to_internal {
        &ExprKind::Cast { explicit, typmod } => internal::ExprKind::Cast { explicit, typmod },
        ExprKind::Subquery(subquery) => internal::ExprKind::Subquery(subquery.internal.clone())
    }
    from_internal {
        &internal::ExprKind::Cast { explicit, typmod } => ExprKind::Cast { explicit, typmod },
        internal::ExprKind::Subquery(subquery) => ExprKind::Subquery(share(subquery))
    }
}

same_variants! { SubqueryKind { Scalar, Exists, Array, In, Any(test), Rows } }

/// Converts a subquery once for all its references. Those to a chain of `WITH` queries would
/// otherwise multiply.
pub(super) fn share(internal: &Arc<internal::Subquery>) -> Arc<Subquery> {
    // A converted subquery holds the internal one, whose address therefore stays unique.
    static CONVERTED: Mutex<BTreeMap<usize, Weak<Subquery>>> = Mutex::new(BTreeMap::new());
    let converted = || CONVERTED.lock().unwrap_or_else(PoisonError::into_inner);
    let address = Arc::as_ptr(internal).addr();
    if let Some(known) = converted().get(&address).and_then(Weak::upgrade) {
        return known;
    }
    let subquery = Arc::new(Subquery {
        kind: SubqueryKind::from_internal(&internal.kind),
        query: Query::from_internal(&internal.query),
        outer: internal.outer.clone(),
        internal: internal.clone(),
    });
    let mut all = converted();
    all.retain(|_, known| known.strong_count() > 0);
    all.insert(address, Arc::downgrade(&subquery));
    subquery
}

/// Adapts the argument of `substitute`.
pub(super) fn replacing(
    replacement: &dyn Fn(ColumnId, Type) -> Option<Expr>,
) -> impl Fn(ColumnId, Type) -> Option<internal::Expr> {
    move |id, ty| replacement(id, ty).to_internal()
}

impl PartialEq for Subquery {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.internal, &other.internal)
    }
}

impl Subquery {
    /// Returns the subquery and references to its outer columns.
    pub fn new(kind: SubqueryKind, query: Query) -> (Arc<Self>, Vec<Expr>) {
        let (subquery, references) =
            internal::Subquery::new(kind.to_internal(), query.to_internal());
        (share(&subquery), Released::from_internal(&references))
    }

    /// Whether running it has side effects or unrepeatable results.
    pub fn is_volatile(&self) -> bool {
        self.internal.is_volatile()
    }
}

impl PartialEq for Expr {
    fn eq(&self, other: &Self) -> bool {
        self.to_internal() == other.to_internal()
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
            location: Location::empty(),
        }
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

    /// The conditions that are joined by `AND`.
    pub fn conjuncts(&self) -> Vec<&Self> {
        if matches!(self.kind, ExprKind::And) {
            self.args.iter().flat_map(Self::conjuncts).collect()
        } else {
            vec![self]
        }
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
        self.to_internal().is_constant()
    }

    /// Whether the expression must be evaluated with [`Expr::eval_io`].
    pub fn needs_io(&self) -> bool {
        self.to_internal().needs_io()
    }

    /// The highest volatility of any operation in the expression.
    pub fn volatility(&self) -> Volatility {
        self.to_internal().volatility()
    }

    /// Whether evaluation has side effects or unrepeatable results.
    pub fn is_volatile(&self) -> bool {
        self.to_internal().is_volatile()
    }

    /// Replaces the references to the columns for which `replacement` returns an expression.
    pub fn substitute(&mut self, replacement: &dyn Fn(ColumnId, Type) -> Option<Self>) {
        self.change(|expr| expr.substitute(&replacing(replacement)));
    }

    /// Replaces references to computed columns with their definitions.
    pub fn inline(&mut self, columns: &[(ColumnId, Self)]) {
        self.change(|expr| expr.inline(&all_to_internal(columns)));
    }

    /// Rewrites the expression to read a row that holds the given columns in order.
    pub fn reposition(&mut self, layout: &[ColumnId]) {
        self.change(|expr| expr.reposition(layout));
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&mut internal::Expr)) {
        let mut expr = self.to_internal();
        change(&mut expr);
        *self = Self::from_internal(&expr);
    }
}
