//! Derives the collation of an expression, and applies it where text is ordered.
//!
//! Values compare by their bytes. Under another collation, a sort or an inequality compares the
//! results of `collation_key` instead. [Equality](super::equality) needs that only under a
//! nondeterministic collation. A function that maps case or has classes of characters gets the
//! collation with its call.

use sql_syntax::ast;
use sql_types::{
    Casing, Collation, Datum, Error, Function, Letters, Result, Type, quote_ident,
    resolve_function, sqlstate,
};

use super::coerce::types_of;
use super::equality::is_regex;
use super::fields::typed_call;
use super::{Binder, Catalog};
use crate::definition::OID_SCHEMA;
use crate::metadata::{Column, Table};
use crate::objects::Routine;
use crate::{Expr, ExprKind};

/// The call that stands for a `COLLATE` clause. It returns its first argument.
const MARKER: &str = "collate";
/// The same for a variable or a cast to a domain, whose collation counts only as much as that of a
/// column.
const DOMAIN_MARKER: &str = "collation_of_domain";
const KEY: &str = "collation_key";
pub(super) const NESTED_KEY: &str = "collation_nested_key";
const PAIR: &str = "collation_pair";
const CHOSEN: &str = "collation_text";
/// Stands for the database's collation in a marker. No collation has this code.
const DEFAULT_CODE: u32 = u32::MAX;

/// What decides the collation of an expression, from the weakest.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Derived {
    /// The database.
    #[default]
    Default,
    Column(Collation),
    /// Columns with different collations.
    Conflict {
        affects_equality: bool,
    },
    /// `None` is `COLLATE "default"`.
    Clause(Option<Collation>),
}

/// The collation that a `COLLATE` clause names. `None` is that of the database.
pub fn find_collation(name: &ast::Names, catalog: &dyn Catalog) -> Result<Option<Collation>> {
    if name.is_empty() {
        return Ok(None);
    }
    let (qualifier, bare) = name.split()?;
    if matches!(qualifier, None | Some("pg_catalog")) {
        if bare == "default" {
            return Ok(None);
        } else if let Ok(builtin) = Collation::named(bare) {
            return Ok(Some(builtin));
        }
    }
    let objects = catalog.objects();
    let found = if qualifier == Some(OID_SCHEMA) {
        bare.parse()
            .ok()
            .and_then(|oid| objects.get(oid)?.collation())
    } else {
        catalog.schemas(qualifier)?.iter().find_map(|schema| {
            let mut in_schema = objects.named(bare).filter(|own| own.schema == *schema);
            in_schema.find_map(|own| own.collation())
        })
    };
    let missing = || {
        let message = format!(
            "collation \"{}\" for encoding \"UTF8\" does not exist",
            name.join(".")
        );
        Error::new(sqlstate::UNDEFINED_OBJECT, message)
    };
    found.map(|collation| Some(*collation)).ok_or_else(missing)
}

/// Fails unless a type can have a `COLLATE` clause.
pub fn require_collatable(ty: Type) -> Result<()> {
    if ty.is_collatable() {
        return Ok(());
    }
    Err(Error::new(
        sqlstate::DATATYPE_MISMATCH,
        format!("collations are not supported by type {ty}"),
    ))
}

impl Derived {
    pub(super) fn of_column(column: &Column) -> Self {
        column.collation.map_or(Self::Default, Self::Column)
    }

    /// For a field of a row. The type `name` has a collation of its own.
    pub(super) fn of_declared(ty: Type, declared: Option<Collation>) -> Self {
        let own = declared.or((ty == Type::Name).then_some(Collation::BYTES));
        own.map_or(Self::Default, Self::Column)
    }

    /// The collation, if it is known and may not be that of the database.
    pub(super) fn declared(self) -> Option<Collation> {
        match self {
            Self::Column(collation) => Some(collation),
            Self::Clause(collation) => collation,
            Self::Default | Self::Conflict { .. } => None,
        }
    }

    pub(super) fn merge(self, other: Self) -> Result<Self> {
        Ok(match (self, other) {
            (Self::Clause(a), Self::Clause(b)) if a != b => {
                let [a, b] = [a, b].map(|own| own.map_or("default", Collation::name));
                return Err(Error::new(
                    sqlstate::COLLATION_MISMATCH,
                    format!("collation mismatch between explicit collations \"{a}\" and \"{b}\""),
                ));
            }
            (Self::Clause(_), _) | (_, Self::Default) => self,
            (_, Self::Clause(_)) | (Self::Default, _) => other,
            _ if self == other => self,
            _ => Self::Conflict {
                affects_equality: self.affects_equality() || other.affects_equality(),
            },
        })
    }

    /// Whether it is, or could be, a nondeterministic one. That of a database never is.
    pub(super) fn affects_equality(self) -> bool {
        match self {
            Self::Conflict { affects_equality } => affects_equality,
            _ => self.declared().is_some_and(Collation::is_nondeterministic),
        }
    }

    pub(super) fn resolve(self, default: Collation) -> Result<Collation> {
        match self {
            Self::Conflict { .. } => Err(Error::new(
                sqlstate::INDETERMINATE_COLLATION,
                "could not determine which collation to use for string comparison",
            )
            .with_hint("Use the COLLATE clause to set the collation explicitly.")),
            _ => Ok(self.declared().unwrap_or(default)),
        }
    }

    /// As the column of a subquery has it.
    pub(super) fn as_column(self) -> Self {
        match self {
            Self::Clause(collation) => collation.map_or(Self::Default, Self::Column),
            _ => self,
        }
    }
}

/// The first argument, if the expression is a call of this built-in function.
fn operand_of<'e>(expr: &'e Expr, name: &str) -> Option<&'e Expr> {
    match &expr.kind {
        ExprKind::Call(function) if function.name == name => expr.args.first(),
        _ => None,
    }
}

/// The value whose order a sort key has.
pub(super) fn uncollated(key: &Expr) -> &Expr {
    let value = operand_of(key, KEY).or_else(|| operand_of(key, NESTED_KEY));
    unmarked(value.unwrap_or(key))
}

/// Without a `COLLATE` clause, so that an indexed column stays recognizable.
pub fn unmarked(expr: &Expr) -> &Expr {
    operand_of(expr, MARKER).map_or(expr, unmarked)
}

/// Whether it is text, or an untyped value with a `COLLATE` clause.
pub(super) fn has_collation(value: &Expr) -> bool {
    value.ty.is_collatable() || operand_of(value, MARKER).is_some()
}

pub(super) fn without_clauses(values: Vec<Expr>) -> Vec<Expr> {
    let plain = values
        .into_iter()
        .map(|value| operand_of(&value, MARKER).cloned().unwrap_or(value));
    plain.collect()
}

pub(super) fn call(name: &str, args: Vec<Expr>) -> Result<Expr> {
    let function = resolve_function(name, &types_of(&args))?;
    let ty = function.ret;
    Ok(Expr::new(ExprKind::Call(function), args, ty))
}

fn call_with(name: &str, value: Expr, collation: Collation) -> Result<Expr> {
    call(
        name,
        vec![value, Expr::literal(collation.code(), Type::Oid)],
    )
}

/// A call of [`MARKER`] or [`DOMAIN_MARKER`]. An untyped value stays untyped.
fn mark(name: &str, value: Expr, collation: Option<Collation>) -> Result<Expr> {
    let ty = value.ty;
    let mut function = resolve_function(name, &[Type::Text, Type::Oid])?;
    function.args[0] = ty;
    function.ret = ty;
    let code = Expr::literal(collation.map_or(DEFAULT_CODE, Collation::code), Type::Oid);
    Ok(Expr::new(ExprKind::Call(function), vec![value, code], ty))
}

/// The same value as one of another type, which must store its values in the same way.
pub(super) fn relabeled(value: Expr, ty: Type) -> Result<Expr> {
    let code = Expr::literal(DEFAULT_CODE, Type::Oid);
    typed_call(DOMAIN_MARKER, vec![value, code], ty)
}

/// Whether a collation orders text and maps its case as the database does.
pub fn is_like_default(collation: Collation, catalog: &dyn Catalog) -> bool {
    collation.sorts_like(catalog.collation())
        && collation.letters() == catalog.ctype_collation().letters()
}

/// Whether a built-in function maps the case of its operands, other than by a regular expression.
fn maps_case(function: &Function) -> bool {
    match function.name {
        "lower" | "upper" | "initcap" | "~~*" | "!~~*" => true,
        "~~" | "!~~" | "strpos" | "replace" | "split_part" | "translate" => {
            function.args[0] == Type::Citext
        }
        _ => false,
    }
}

/// Whether a built-in function splits text into lexemes or trigrams.
fn finds_words(function: &Function) -> bool {
    match function.name {
        "ts_headline" | "ts_lexize" => true,
        "@@" => function.args[0] == Type::Text,
        "array_to_tsvector" => false,
        name => {
            name.ends_with("to_tsvector")
                || name.ends_with("to_tsquery")
                || function.extension() == Some("pg_trgm")
        }
    }
}

/// Gives a text the collation of the variable that holds it.
pub fn with_collation(value: Expr, collation: Collation) -> Result<Expr> {
    let value = operand_of(&value, DOMAIN_MARKER).cloned().unwrap_or(value);
    mark(DOMAIN_MARKER, value, Some(collation))
}

/// The inverse of [`call_with`].
fn passed_collation(call: &Expr) -> Option<Collation> {
    Collation::from_code(call.args[1].as_literal()?.as_int()?)
}

/// `columns` gives what is known of a column.
fn derive<'e>(
    values: impl IntoIterator<Item = &'e Expr>,
    columns: &dyn Fn(usize) -> Option<Derived>,
    casing: Casing,
) -> Result<Derived> {
    let mut derived = Derived::Default;
    for value in values.into_iter().filter(|value| has_collation(value)) {
        let of_column = |id: usize| columns(id).unwrap_or_default();
        let own = match &value.kind {
            ExprKind::Column(id) => of_column(*id),
            ExprKind::Subquery(subquery) => subquery
                .query
                .columns
                .first()
                .map_or(Derived::Default, |column| of_column(column.id)),
            ExprKind::Call(function) if function.name == MARKER => {
                Derived::Clause(passed_collation(value))
            }
            ExprKind::Call(function) if function.name == DOMAIN_MARKER => {
                passed_collation(value).map_or(Derived::Default, Derived::Column)
            }
            ExprKind::Call(function) if let Some(own) = function.result_collation() => {
                Derived::Column(own)
            }
            ExprKind::Call(function)
                if function.name == "record_field" && casing == Casing::OfCollation =>
            {
                let position = value.args[1].as_literal().and_then(Datum::as_int);
                let fields = value.args[0].ty.attributes().zip(position);
                let field = fields.and_then(|(mut all, position)| all.nth(position as usize));
                let declared = field.and_then(|field| field.collation);
                declared.map_or(Derived::Default, Derived::Column)
            }
            ExprKind::Call(function) if function.name == CHOSEN => {
                let choice = &value.args[0];
                match choice.as_column() {
                    Some(id) => of_column(id),
                    None => {
                        let texts = choice.args.iter().flat_map(|pair| &pair.args);
                        derive(texts.collect::<Vec<_>>(), columns, casing)?
                    }
                }
            }
            _ => derive(&value.args, columns, casing)?,
        };
        // The type `name` has a collation of its own.
        derived = derived.merge(match own {
            Derived::Default if value.ty == Type::Name => Derived::Column(Collation::BYTES),
            _ => own,
        })?;
    }
    Ok(derived)
}

/// The collation of a text expression over a table's row.
pub fn collation_over(value: &Expr, table: &Table, default: Collation) -> Result<Collation> {
    let columns = |position: usize| table.columns.get(position).map(Derived::of_column);
    derive([value], &columns, Casing::OfCollation)?.resolve(default)
}

/// The collation of each result column of a query, unless it is like the database's.
pub fn result_collations(
    query: &ast::SelectStmt,
    catalog: &dyn Catalog,
) -> Result<Vec<Option<Collation>>> {
    let mut binder = Binder::without_running(catalog);
    let mut collations = Vec::new();
    for column in binder.query(query)?.columns {
        let derived = binder.derive([&column.reference()])?;
        derived.resolve(catalog.collation())?;
        // The type `name` has a collation of its own.
        let is_needed =
            |own: &Collation| column.ty != Type::Name && !is_like_default(*own, catalog);
        collations.push(
            derived
                .declared()
                .filter(is_needed)
                .map(|own| binder.identify(own)),
        );
    }
    Ok(collations)
}

/// Whether another version of the collations could give it another value.
pub fn depends_on_collation(expr: &Expr) -> bool {
    expr.descendants()
        .any(|node| split_sort_key(node).is_some() || operand_of(node, NESTED_KEY).is_some())
}

/// If the expression sorts as a value does under a language's collation, those two.
pub fn split_sort_key(expr: &Expr) -> Option<(&Expr, Collation)> {
    let value = operand_of(expr, KEY).or_else(|| operand_of(expr, PAIR))?;
    Some((unmarked(value), passed_collation(expr)?))
}

/// What a sort or an inequality compares in place of the value.
pub fn sort_key(value: &Expr, collation: Collation) -> Result<Expr> {
    call_with(KEY, unmarked(value).clone(), collation)
}

impl Binder<'_> {
    pub(super) fn collate(&mut self, clause: &ast::CollateClause) -> Result<Expr> {
        let value = self.expr(&clause.arg)?;
        let collation = find_collation(&clause.collname, self.catalog)?;
        if let Some(oid) = collation.and_then(Collation::declared_oid) {
            self.note(|notes| _ = notes.collations.insert(clause.location.0, oid));
        }
        if value.ty != Type::Unknown {
            require_collatable(value.ty)?;
        }
        mark(MARKER, unmarked(&value).clone(), collation)
    }

    /// Gives a type to the literal or parameter under a `COLLATE` clause, if `expr` is such a one.
    pub(super) fn convert_under_clause(
        &mut self,
        expr: &Expr,
        convert: impl FnOnce(&mut Self, Expr) -> Result<Expr>,
    ) -> Result<Option<Expr>> {
        let Some(untyped) = operand_of(expr, MARKER).filter(|_| expr.ty == Type::Unknown) else {
            return Ok(None);
        };
        let value = convert(self, untyped.clone())?;
        if !value.ty.is_collatable() && value.ty != Type::Unknown {
            return Ok(Some(value));
        }
        let marked = mark(MARKER, value, passed_collation(expr))?;
        Ok(Some(marked.with_location(expr.location)))
    }

    /// Gives a built-in function the collation of its operands, if it needs that one's letters.
    pub(super) fn with_letters(&self, mut function: Function, args: &[Expr]) -> Result<Function> {
        if self.casing == Casing::OfDatabase {
            if finds_words(&function) && self.catalog.depends_on_casing(None) {
                function.casing = Casing::OfDatabase;
            }
            return Ok(function);
        }
        let uses_letters = (maps_case(&function) || is_regex(&function))
            && args.first().is_some_and(|text| text.ty.is_collatable());
        if !uses_letters {
            return Ok(function);
        }
        let derived = self.derive(args)?;
        let collation = derived.resolve(self.catalog.ctype_collation())?;
        // Under the database's collation, PostgreSQL's regular expressions pair `i` with `I`.
        let is_exempt = collation.letters() == Letters::Turkish
            && derived.declared().is_none()
            && is_regex(&function);
        let is_needed = !is_exempt && collation.letters() != self.catalog.letters();
        Ok(function.with_collation(is_needed.then_some(collation)))
    }

    /// Gives a value the collation of the domain to which it is cast, if that has one.
    pub(super) fn collate_as_domain(&self, value: Expr, ty: Type) -> Result<Expr> {
        match self.domain_collation(ty) {
            Some(collation) => with_collation(value, collation),
            None => Ok(value),
        }
    }

    pub(super) fn domain_collation(&self, ty: Type) -> Option<Collation> {
        self.catalog.objects().domain_collation(ty)
    }

    /// Gives the call of a routine the collation of its arguments, unless that is like the
    /// database's. As in PostgreSQL, each parameter keeps that of its type if they conflict.
    pub(super) fn pass_collation(
        &self,
        mut function: Function,
        routine: &Routine,
        args: &[Expr],
    ) -> Result<Function> {
        let mut derived = Derived::Default;
        let mut has_domain = false;
        for (input, arg) in routine.inputs().zip(args) {
            let of_domain = self.domain_collation(input.ty);
            has_domain |= of_domain.is_some();
            derived = derived.merge(match of_domain {
                Some(of_domain) if operand_of(arg, MARKER).is_none() => Derived::Column(of_domain),
                _ => self.derive([arg])?,
            })?;
        }
        let collation = if has_domain {
            derived.resolve(self.catalog.collation()).ok()
        } else {
            derived
                .declared()
                .filter(|own| !is_like_default(*own, self.catalog))
        };
        if self.casing == Casing::OfDatabase
            && (collation.is_some() || self.catalog.depends_on_casing(function.routine()))
        {
            function.casing = Casing::OfDatabase;
            return Ok(function.with_result_collation(None));
        }
        Ok(function.with_collation(collation))
    }

    /// An argument as the body of the routine sees it, with the collation of the call.
    pub(super) fn as_parameter(&self, arg: &Expr, function: &Function) -> Result<Expr> {
        let collation = function.collation();
        let wanted = collation.map_or(Derived::Default, Derived::Column);
        if !arg.ty.is_collatable() || self.derive([arg])? == wanted {
            return Ok(arg.clone());
        }
        mark(DOMAIN_MARKER, arg.clone(), collation)
    }

    /// An expression has only the rules of a collation. If no built-in one has those, this finds
    /// the user-defined one.
    fn identify(&self, rules: Collation) -> Collation {
        let is_builtin = Collation::named(rules.name()) == Ok(rules);
        if is_builtin || rules.declared_oid().is_some() {
            return rules;
        }
        let mut declared = self.catalog.objects().collations();
        declared.find(|own| *own == rules).unwrap_or(rules)
    }

    /// Evaluates `COLLATION FOR`.
    pub(super) fn collation_for(&self, written: &ast::Node, value: &Expr) -> Result<Expr> {
        let null = Expr::literal(Datum::Null, Type::Text);
        // Only the clause has the name of a user-defined collation.
        let collation = match written {
            ast::Node::CollateClause(clause) => find_collation(&clause.collname, self.catalog)?,
            ast::Node::Const(constant, _) if matches!(**constant, ast::Value::String(_)) => {
                return Ok(null);
            }
            _ => {
                require_collatable(value.ty)?;
                match self.derive([value])? {
                    Derived::Conflict { .. } => return Ok(null),
                    derived => derived.declared().map(|own| self.identify(own)),
                }
            }
        };
        let declared = collation.and_then(|own| self.catalog.objects().get(own.declared_oid()?));
        let name = match declared {
            Some(object) => &object.name,
            None => collation.map_or("default", Collation::name),
        };
        Ok(Expr::literal(quote_ident(name), Type::Text))
    }

    pub(super) fn derive<'e>(&self, values: impl IntoIterator<Item = &'e Expr>) -> Result<Derived> {
        let columns = |id: usize| self.columns.get(id).map(|column| column.collation);
        derive(values, &columns, self.casing)
    }

    /// The collation by which values of one type are ordered. Other types than text have `C`.
    pub(super) fn collation_of<'e>(
        &self,
        values: impl IntoIterator<Item = &'e Expr, IntoIter: Clone>,
    ) -> Result<Collation> {
        let values = values.into_iter();
        if !values.clone().any(|value| value.ty.is_collatable()) {
            return Ok(Collation::BYTES);
        }
        self.derive(values)?.resolve(self.catalog.collation())
    }

    /// Replaces values with others that compare as the collation orders them.
    pub(super) fn collated(&self, values: Vec<Expr>) -> Result<Vec<Expr>> {
        self.require_ordered(&values)?;
        if self.needs_nested_keys(&values)? {
            return self.nested_keys(values);
        }
        let collation = self.collation_of(&values)?;
        let values = without_clauses(values);
        if collation.is_bytewise() {
            return Ok(values);
        }
        values
            .into_iter()
            .map(|value| call_with(KEY, value, collation))
            .collect()
    }

    /// A column of the row that a nested test reads, with the collation of the values that it
    /// compares. The position is not one of this query's columns.
    pub(super) fn test_operand(
        &self,
        position: usize,
        ty: Type,
        values: [&Expr; 2],
    ) -> Result<Expr> {
        let column = Expr::column(position, ty);
        if !ty.is_collatable() {
            return Ok(column);
        }
        let collation = match self.derive(values) {
            // A conflict is no error in a test for equality.
            Ok(Derived::Conflict { .. }) | Err(_) => Some(Collation::BYTES),
            Ok(derived) => derived.declared(),
        };
        mark(MARKER, column, collation)
    }

    /// Makes `min`, `max`, `least` or `greatest` choose by the collation of its arguments. Returns
    /// whether it does, and [`Self::chosen_text`] must be applied to its result.
    pub(super) fn collate_choice(
        &self,
        function: &mut Function,
        args: &mut [Expr],
    ) -> Result<bool> {
        let is_choice = matches!(function.name, "min" | "max" | "least" | "greatest");
        if !is_choice {
            return Ok(false);
        }
        self.require_ordered(&*args)?;
        let collation = self.collation_of(&*args)?;
        // A pair breaks ties, which in an array would come before the later elements.
        let has_ties = collation.is_nondeterministic() && function.ret.element().is_some();
        if has_ties || self.needs_nested_keys(args)? {
            return Err(Error::unsupported(format_args!(
                "{} of type {} under this collation",
                function.name, function.ret
            ))
            .with_hint("Use ORDER BY with LIMIT 1."));
        } else if collation.is_bytewise() {
            return Ok(false);
        }
        for arg in args.iter_mut() {
            *arg = call_with(PAIR, arg.clone(), collation)?;
        }
        *function = resolve_function(function.name, &types_of(args))?;
        Ok(true)
    }

    pub(super) fn chosen_text(&self, pair: Expr, ty: Type) -> Result<Expr> {
        let text = call(CHOSEN, vec![pair])?;
        let cast = ExprKind::Cast {
            explicit: false,
            typmod: sql_types::NO_TYPMOD,
        };
        Ok(if ty == text.ty {
            text
        } else {
            Expr::new(cast, vec![text], ty)
        })
    }
}
