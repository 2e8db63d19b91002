//! The variables of one call. Blocks push and pop them, so a variable has the same position
//! whenever a statement runs.

use std::sync::{Arc, Mutex};

use sql_planner::binder::{Variables, with_collation};
use sql_planner::definition::BoundBody;
use sql_planner::objects::{Language, Object, Routine};
use sql_planner::{Expr, ExprKind};
use sql_types::{
    Casing, CastContext, Collation, Datum, Function, NO_TYPMOD, Result, Type, TypeArena, can_cast,
    cast,
};

use super::value::Value;
use crate::evaluation::Context;
use crate::evaluation::statement_state::TriggerCall;
use crate::foundation::lock;

#[derive(Clone)]
pub(super) struct Variable {
    /// Of its block, or the name of the routine.
    pub(super) label: String,
    pub(super) name: String,
    pub(super) declared: (Type, i32),
    /// The type in expressions. That of a `record` is the type of the row that it holds.
    pub(super) ty: Type,
    /// Set for a text, unless it is like the database's.
    pub(super) collation: Option<Collation>,
    pub(super) value: Value,
    pub(super) is_constant: bool,
    pub(super) not_null: bool,
    /// The position of the variable for which this is another name.
    pub(super) alias: Option<usize>,
    /// Set for a transition table, which may have the name of a variable.
    is_table: bool,
}

#[derive(Clone)]
pub(super) struct Frame {
    pub(super) variables: Vec<Variable>,
    /// The label of the variables that are declared next.
    pub(super) label: String,
    /// The positions of the output parameters.
    pub(super) outputs: Vec<usize>,
    /// See [`Variables::hides_columns`].
    pub(super) hides_columns: Option<bool>,
    pub(super) language: Language,
    /// The names of its transition tables.
    pub(super) tables: Vec<String>,
    /// Set for a trigger whose transition tables have spilled.
    pub(super) trigger_call: Option<Arc<TriggerCall>>,
    /// That of the call's arguments, which all text variables get unless they declare their own.
    pub(super) collation: Option<Collation>,
    pub(super) casing: Casing,
    /// Set if the routine has a bound body.
    bound_routine: Option<Arc<Object>>,
    /// Keeps the types that `record` variables get.
    types: TypeArena,
}

/// A frame as the binder sees it.
pub(super) struct Bindings {
    pub(super) frame: Frame,
    /// The position of the variable behind each parameter. `None` turns variables into constants.
    pub(super) used: Option<Mutex<Vec<usize>>>,
}

impl Frame {
    pub(super) fn new(context: &Context, name: &str, language: Language) -> Self {
        let mut frame = Self {
            variables: Vec::new(),
            label: name.to_owned(),
            outputs: Vec::new(),
            hides_columns: (language == Language::Sql).then_some(false),
            language,
            tables: Vec::new(),
            trigger_call: None,
            collation: None,
            casing: Casing::default(),
            bound_routine: None,
            types: context.types().clone(),
        };
        frame.declare(
            if language == Language::Sql {
                ""
            } else {
                "found"
            },
            Type::Bool,
            false.into(),
        );
        frame
    }

    /// Missing arguments are NULL. There is no `call` when the routine is only checked.
    pub(super) fn of_call(
        context: &Context,
        object: &Arc<Object>,
        routine: &Routine,
        call: Option<&Function>,
        args: &[Datum],
    ) -> Result<Self> {
        let mut frame = Self::new(context, &object.name, routine.language);
        // As in PostgreSQL, a bound body got its collations when it was created.
        let is_bound = routine.bound_body.is_some();
        frame.collation = call.and_then(Function::collation).filter(|_| !is_bound);
        frame.casing = call.map(|call| call.casing).unwrap_or_default();
        frame.bound_routine = is_bound.then(|| object.clone());
        let element = call.and_then(|call| super::element_type(routine, &call.args));
        let mut args = args.iter();
        let visible = routine
            .parameters
            .iter()
            .filter(|parameter| routine.language == Language::PlPgSql || parameter.is_input());
        for (parameter, number) in visible.zip(1..) {
            let ty = parameter.ty.instantiate(element)?;
            let value = parameter.is_input().then(|| args.next()).flatten();
            value
                .iter()
                .try_for_each(|value| context.check_domains(ty, value))?;
            frame.outputs.extend(
                (parameter.is_output() && routine.language == Language::PlPgSql)
                    .then_some(frame.variables.len()),
            );
            let position = frame.declare(&format!("${number}"), ty, value.cloned().into());
            if frame.collation.is_none() {
                frame.variables[position].collation =
                    context.catalog().objects().domain_collation(ty);
            }
            frame.declare_alias(&parameter.name, position);
        }
        Ok(frame)
    }

    pub(super) fn declare(&mut self, name: &str, ty: Type, value: Datum) -> usize {
        let label = self.label.clone();
        let name = name.to_owned();
        let declared = (ty, NO_TYPMOD);
        self.variables.push(Variable {
            label,
            name,
            declared,
            ty: shape(ty.base(), &value, &self.types),
            collation: self.collation.filter(|_| ty.is_collatable()),
            value: value.into(),
            is_constant: false,
            not_null: false,
            alias: None,
            is_table: false,
        });
        self.variables.len() - 1
    }

    pub(super) fn declare_alias(&mut self, name: &str, target: usize) {
        let position = self.declare(name, Type::Void, Datum::Null);
        self.variables[position].alias = Some(target);
    }

    pub(super) fn declare_table(&mut self, name: &str, ty: Type, rows: Datum) {
        let position = self.declare(name, ty, rows);
        self.variables[position].is_table = true;
        self.tables.push(name.to_owned());
    }

    /// What a statement of `EXECUTE` sees if there are transition tables: those, and the values of
    /// `USING`.
    pub(super) fn for_dynamic(&self, context: &Context, values: &[(Datum, Type)]) -> Option<Self> {
        if self.tables.is_empty() {
            return None;
        }
        let tables = self.variables.iter().filter(|own| own.is_table);
        let mut frame = Self::new(context, "", Language::Sql);
        frame.casing = self.casing;
        frame.variables.extend(tables.cloned());
        for ((value, ty), number) in values.iter().zip(1..) {
            frame.declare(&format!("${number}"), *ty, value.clone());
        }
        Some(frame)
    }

    pub(super) fn set_found(&mut self, found: bool) {
        self.variables[0].value = Datum::from(found).into();
    }

    /// The innermost variable that the first one or two names mean, and how many of them it takes.
    pub(super) fn find(&self, names: &[impl AsRef<str>]) -> Option<(usize, usize)> {
        let [first, second] = [0, 1].map(|index| names.get(index).map(AsRef::as_ref));
        self.variables
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, own)| !own.is_table)
            .find_map(|(position, own)| {
                let position = own.alias.unwrap_or(position);
                let is_bare = first == Some(&own.name)
                    && (second.is_none() || self.variables[position].ty.is_row());
                if is_bare {
                    Some((position, 1))
                } else {
                    (first == Some(&own.label) && second == Some(&own.name))
                        .then_some((position, 2))
                }
            })
    }

    pub(super) fn require(&self, names: &[String]) -> Result<(usize, usize)> {
        self.find(names).ok_or_else(|| {
            error!(
                SYNTAX_ERROR,
                "\"{}\" is not a known variable",
                names.join(".")
            )
        })
    }

    /// Assigns to a variable or to one of its fields.
    pub(super) fn assign(
        &mut self,
        context: &Context,
        names: &[String],
        value: Datum,
        ty: Type,
    ) -> Result<()> {
        let (position, taken) = self.require(names)?;
        ensure!(
            !self.variables[position].is_constant,
            ERROR_IN_ASSIGNMENT,
            "variable \"{}\" is declared CONSTANT",
            names[taken - 1]
        );
        let variable = &self.variables[position];
        match &names[taken..] {
            [] => self.store(context, position, value, ty),
            path => self.store(
                context,
                position,
                with_field(context, variable.value.get(), variable.ty, path, value, ty)?,
                variable.ty,
            ),
        }
    }

    pub(super) fn store(
        &mut self,
        context: &Context,
        position: usize,
        value: Datum,
        ty: Type,
    ) -> Result<()> {
        let variable = &mut self.variables[position];
        let value = convert(context, value, ty, variable.declared)?;
        ensure!(
            !(variable.not_null && value.is_null()),
            NULL_VALUE_NOT_ALLOWED,
            "null value cannot be assigned to variable \"{}\" declared NOT NULL",
            variable.name
        );
        if variable.declared.0 == Type::Record && ty.is_row() {
            variable.ty = shape(ty, &value, &self.types);
        }
        variable.value = value.into();
        Ok(())
    }
}

/// Gives an anonymous row a type with its fields.
fn shape(ty: Type, value: &Datum, types: &TypeArena) -> Type {
    if ty == Type::Record && !value.is_null() {
        let fields = value.fields().iter();
        types.record_of(fields.map(|field| (field.name.clone(), field.ty)))
    } else {
        ty
    }
}

fn with_field(
    context: &Context,
    row: &Datum,
    ty: Type,
    path: &[String],
    value: Datum,
    value_type: Type,
) -> Result<Datum> {
    ensure!(
        ty != Type::Record,
        OBJECT_NOT_IN_PREREQUISITE_STATE,
        "record is not assigned yet"
    );
    let found = ty.attributes().and_then(|attributes| {
        attributes
            .enumerate()
            .find(|(_, attribute)| *attribute.name == path[0])
    });
    let (position, attribute) =
        found.ok_or_else(|| error!(UNDEFINED_COLUMN, "record has no field \"{}\"", path[0]))?;
    let mut values: Vec<_> = row
        .fields()
        .iter()
        .map(|field| field.value.clone())
        .collect();
    values.resize(values.len().max(position + 1), Datum::Null);
    values[position] = match &path[1..] {
        [] => convert(context, value, value_type, (attribute.ty, attribute.typmod))?,
        rest => with_field(
            context,
            &values[position],
            attribute.ty.base(),
            rest,
            value,
            value_type,
        )?,
    };
    Ok(ty.compose(values))
}

/// Applies an assignment cast, or else converts through text. Rows are converted field by field.
pub(super) fn convert(
    context: &Context,
    value: Datum,
    from: Type,
    (to, typmod): (Type, i32),
) -> Result<Datum> {
    let value = match to.base().attributes() {
        _ if value.is_null() || from == to.base() => value,
        Some(attributes) if from.is_row() => {
            let values = value.fields().iter().zip(attributes).map(|(field, own)| {
                convert(context, field.value.clone(), field.ty, (own.ty, own.typmod))
            });
            to.base().compose(values.collect::<Result<Vec<_>>>()?)
        }
        _ if can_cast(from, to, CastContext::Assignment) => cast(value, from, to, context)?,
        _ => Datum::from_text(&value.to_text(from, context), to, context)?,
    };
    let value = value.apply_typmod(to, typmod, false)?;
    context.check_domains(to, &value).map(|()| value)
}

impl Bindings {
    pub(super) fn constants(frame: Frame) -> Arc<dyn Variables + Send + Sync> {
        Arc::new(Self { frame, used: None })
    }

    fn reference(&self, position: usize) -> Result<Expr> {
        let value = self.value(position);
        match self.frame.variables[position].collation {
            Some(collation) if self.frame.casing == Casing::OfCollation => {
                with_collation(value, collation)
            }
            _ => Ok(value),
        }
    }

    fn value(&self, position: usize) -> Expr {
        let variable = &self.frame.variables[position];
        let Some(mut used) = self.used.as_ref().map(lock) else {
            return Expr::literal(variable.value.get().clone(), variable.ty);
        };
        let number = used
            .iter()
            .position(|own| *own == position)
            .unwrap_or_else(|| {
                used.push(position);
                used.len() - 1
            });
        Expr::new(ExprKind::Parameter(number), Vec::new(), variable.ty)
    }
}

impl Variables for Bindings {
    fn variable(&self, names: &[&str]) -> Result<Option<(Expr, usize)>> {
        let Some((position, taken)) = self.frame.find(names) else {
            return Ok(None);
        };
        let is_unassigned =
            taken < names.len() && self.frame.variables[position].ty == Type::Record;
        ensure!(
            !is_unassigned,
            OBJECT_NOT_IN_PREREQUISITE_STATE,
            "record \"{}\" is not assigned yet",
            names[taken - 1]
        );
        Ok(Some((self.reference(position)?, taken)))
    }

    fn table(&self, name: &str) -> Option<Expr> {
        self.frame
            .variables
            .iter()
            .position(|own| own.is_table && own.name == name)
            .map(|position| self.value(position))
    }

    fn hides_columns(&self) -> Option<bool> {
        self.frame.hides_columns
    }

    fn casing(&self) -> Casing {
        self.frame.casing
    }

    fn bound_body(&self) -> Option<&BoundBody> {
        let routine = self.frame.bound_routine.as_ref()?.routine()?;
        routine.bound_body.as_ref()
    }
}
