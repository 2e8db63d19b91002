//! Binds window definitions and frames.

use sql_syntax::ast::{self, Node as Ast, frame};
use sql_types::{
    CastContext, Error, FrameExclusion, FunctionKind, Result, Type, can_cast, resolve_function,
    sqlstate,
};

use super::scope::Clause;
use super::{Binder, reject};
use crate::{
    AggregateCall, Expr, ExprKind, FrameBound, FrameUnits, Node, Plan, SortKey, WindowCall,
};

fn window_error(message: impl Into<String>) -> Error {
    Error::new(sqlstate::WINDOWING_ERROR, message.into())
}

fn exclusion(options: i32) -> FrameExclusion {
    match options & (frame::EXCLUDE_CURRENT_ROW | frame::EXCLUDE_GROUP | frame::EXCLUDE_TIES) {
        frame::EXCLUDE_CURRENT_ROW => FrameExclusion::CurrentRow,
        frame::EXCLUDE_GROUP => FrameExclusion::Group,
        frame::EXCLUDE_TIES => FrameExclusion::Ties,
        _ => FrameExclusion::NoOthers,
    }
}

impl Binder<'_> {
    pub(super) fn define_windows(&mut self, definitions: &[ast::WindowDef]) -> Result<()> {
        for definition in definitions {
            self.count_operator()?;
            if self.named_window(&definition.name).is_ok() {
                return Err(definition.location.attach_to(window_error(format!(
                    "window \"{}\" is already defined",
                    definition.name
                ))));
            }
            let window = self.inherit_window(definition)?;
            self.level.named_windows.push(window);
        }
        Ok(())
    }

    fn named_window(&self, name: &str) -> Result<ast::WindowDef> {
        let found = self
            .level
            .named_windows
            .iter()
            .find(|defined| defined.name == name)
            .cloned();
        found.ok_or_else(|| {
            Error::new(
                sqlstate::UNDEFINED_OBJECT,
                format!("window \"{name}\" does not exist"),
            )
        })
    }

    /// Merges a window with the named window that it extends.
    fn inherit_window(&self, window: &ast::WindowDef) -> Result<ast::WindowDef> {
        if window.refname.is_empty() {
            return Ok(window.clone());
        }
        let base = self.named_window(&window.refname)?;
        let overrides_order = !window.order_clause.is_empty() && !base.order_clause.is_empty();
        if !window.partition_clause.is_empty()
            || overrides_order
            || base.frame_options & frame::DECLARED != 0
        {
            return Err(window_error(format!(
                "cannot override the PARTITION BY, ORDER BY or frame of window \"{}\"",
                base.name
            )));
        }
        let order_clause = [base.order_clause, window.order_clause.clone()].concat();
        Ok(ast::WindowDef {
            partition_clause: base.partition_clause,
            order_clause,
            ..window.clone()
        })
    }

    /// `FETCH ... WITH TIES`: keeps the rows whose rank is within the offset and the count.
    pub(super) fn keep_ties(
        &mut self,
        plan: Plan,
        order: Vec<SortKey>,
        count: Expr,
        offset: Option<Expr>,
    ) -> Result<Plan> {
        let window = WindowCall {
            call: AggregateCall {
                function: resolve_function("rank", &[])?,
                args: Vec::new(),
                distinct: false,
                order: Vec::new(),
                filter: None,
            },
            partition: Vec::new(),
            order: order.clone(),
            units: FrameUnits::Range,
            bounds: [FrameBound::Preceding(None), FrameBound::CurrentRow],
            exclusion: FrameExclusion::NoOthers,
        };
        let or_else = |value: Option<Expr>, default: i64| {
            let operands = value
                .into_iter()
                .chain([Expr::literal(default, Type::Int8)]);
            Expr::new(ExprKind::Coalesce, operands.collect(), Type::Int8)
        };
        let rank = self.new_column();
        let place = self.binary("-", Expr::column(rank, Type::Int8), or_else(offset, 0))?;
        let is_kept = self.binary("<=", place, or_else(Some(count), i64::MAX))?;
        let ranked = plan.then(Node::Window(rank, Box::new(window)));
        Ok(ranked.then(Node::Filter(is_kept)).then(Node::Sort(order)))
    }

    /// Adds a window function to the current query and returns its result column.
    pub(super) fn window(&mut self, call: AggregateCall, window: &ast::WindowDef) -> Result<Expr> {
        self.check_allowed(FunctionKind::Window)?;
        self.count_operator()?;
        reject(&[
            (call.distinct, "DISTINCT in a window function"),
            (
                !call.order.is_empty(),
                "ORDER BY in the arguments of a window function",
            ),
            (
                call.filter.is_some() && call.function.kind != FunctionKind::Aggregate,
                "FILTER on a window function that is not an aggregate",
            ),
        ])?;
        let window = if window.name.is_empty() {
            self.inherit_window(window)?
        } else {
            self.named_window(&window.name)?
        };
        let clause = Clause::Grouped("window definitions");
        let keys = window.partition_clause.iter().map(|key| {
            self.expr_in(clause, key)
                .and_then(|key| self.comparable(key, "equality"))
        });
        let partition = keys.collect::<Result<_>>()?;
        let partition = self.equality_keys(partition)?;
        let order = self.in_clause(clause, |binder| binder.sort_keys(&window.order_clause))?;
        let (units, bounds) = self.frame(&window, &order)?;
        let ty = call.function.ret;
        let window = WindowCall {
            call,
            partition,
            order,
            units,
            bounds,
            exclusion: exclusion(window.frame_options),
        };
        if let Some((id, _)) = self
            .level
            .windows
            .iter()
            .find(|(_, other)| *other == window)
        {
            return Ok(Expr::column(*id, ty));
        }
        let id = self.new_column();
        // Adjacent windows share one sort.
        let position = self
            .level
            .windows
            .iter()
            .position(|(_, other)| other.sorts_like(&window));
        self.level
            .windows
            .insert(position.unwrap_or(self.level.windows.len()), (id, window));
        Ok(Expr::column(id, ty))
    }

    /// The grammar has checked that the frame does not start after its end.
    fn frame(
        &mut self,
        window: &ast::WindowDef,
        order: &[SortKey],
    ) -> Result<(FrameUnits, [FrameBound; 2])> {
        let options = window.frame_options;
        let units = match options & (frame::ROWS | frame::GROUPS) {
            frame::GROUPS if order.is_empty() => {
                return Err(window_error("GROUPS mode requires an ORDER BY clause"));
            }
            frame::GROUPS => FrameUnits::Groups,
            frame::ROWS => FrameUnits::Rows,
            _ => FrameUnits::Range,
        };
        let mut bound = |options: i32, offset: &Ast| {
            let offset = offset
                .given()
                .map(|offset| self.frame_offset(offset, units, order))
                .transpose()?;
            Result::Ok(match options {
                _ if options & frame::CURRENT_ROW != 0 => FrameBound::CurrentRow,
                _ if options & (frame::UNBOUNDED_PRECEDING | frame::OFFSET_PRECEDING) != 0 => {
                    FrameBound::Preceding(offset)
                }
                _ => FrameBound::Following(offset),
            })
        };
        Ok((
            units,
            [
                bound(options, &window.start_offset)?,
                bound(options >> 1, &window.end_offset)?,
            ],
        ))
    }

    fn frame_offset(&mut self, offset: &Ast, units: FrameUnits, order: &[SortKey]) -> Result<Expr> {
        let offset = self.row_independent(offset, "a window frame")?;
        if units != FrameUnits::Range {
            return self.require(offset, Type::Int8, "a window frame");
        }
        let [key] = order else {
            return Err(window_error(
                "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
            ));
        };
        let ty = match key.expr.ty {
            Type::Int2 | Type::Int4 | Type::Int8 => Type::Int8,
            Type::Float4 | Type::Float8 => Type::Float8,
            Type::Numeric => Type::Numeric,
            Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz | Type::Interval => {
                Type::Interval
            }
            ty => {
                return Err(Error::unsupported(format_args!(
                    "RANGE with an offset over type {ty}"
                )));
            }
        };
        if !can_cast(offset.ty, ty, CastContext::Implicit) {
            return Err(Error::unsupported(format_args!(
                "RANGE with an offset of type {} over type {}",
                offset.ty, key.expr.ty
            )));
        }
        self.coerce(offset, ty)
    }
}
