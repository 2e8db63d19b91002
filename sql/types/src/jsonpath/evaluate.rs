//! Evaluates a path. Items flow through its steps one at a time, so that a test for existence ends
//! at the first.

use std::collections::HashMap;
use std::ops::ControlFlow;

use bigdecimal::RoundingMode;

use super::{Chain, Item, LAST_LEVEL, Path, Start, Step};
use crate::env::Progress;
use crate::error::{ensure, error};
use crate::limits::check_size;
use crate::{Env, Error, Json, Result, sqlstate};

/// `Break` once the consumer has seen enough.
pub(super) type Flow = Result<ControlFlow<()>>;
pub(super) const CONTINUE: Flow = Ok(ControlFlow::Continue(()));
pub(super) type Sink<'s, 'a> = &'s mut dyn FnMut(Item<'a>) -> Flow;

/// Whether an error is about the document, so that a predicate or a silent call hides it.
pub(crate) fn is_suppressible(error: &Error) -> bool {
    error.code.starts_with("22") && error.code != sqlstate::INVALID_REGULAR_EXPRESSION
}

pub(crate) struct Evaluator<'a> {
    pub(super) path: &'a Path,
    pub(super) root: &'a Json,
    pub(super) variables: &'a Json,
    /// Whether comparisons may use the session's time zone.
    pub(super) uses_zone: bool,
    pub(super) env: &'a dyn Env,
    pub(super) progress: Progress<'a>,
    /// For `.keyvalue()`, by the address of the object.
    pub(super) object_ids: HashMap<*const Json, i64>,
    pub(super) last_object_id: i64,
}

/// What an expression sees of those around it.
#[derive(Clone, Copy)]
pub(super) struct Scope<'s, 'a> {
    pub(super) current: &'s Item<'a>,
    /// The last subscript of the innermost array.
    last: i64,
    /// Whether an accessor that does not apply yields nothing, instead of failing.
    pub(super) is_lenient: bool,
}

impl Scope<'_, '_> {
    pub(super) fn structural_error(self, error: impl FnOnce() -> Error) -> Flow {
        if self.is_lenient {
            CONTINUE
        } else {
            Err(error())
        }
    }
}

pub(super) fn for_each<T>(
    items: impl IntoIterator<Item = T>,
    mut visit: impl FnMut(T) -> Flow,
) -> Flow {
    for item in items {
        if visit(item)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    CONTINUE
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(
        path: &'a Path,
        root: &'a Json,
        variables: &'a Json,
        uses_zone: bool,
        env: &'a dyn Env,
    ) -> Self {
        Self {
            path,
            root,
            variables,
            uses_zone,
            env,
            progress: Progress::new(env),
            object_ids: HashMap::new(),
            last_object_id: 0,
        }
    }

    fn outermost<'s>(&self, root: &'s Item<'a>) -> Scope<'s, 'a> {
        Scope {
            current: root,
            last: 0,
            is_lenient: !self.path.is_strict,
        }
    }

    /// Adds the path's items to `found`, which keeps those before an error.
    pub(crate) fn items(&mut self, found: &mut Vec<Item<'a>>) -> Result<()> {
        let root = self.root.into();
        self.collect(&self.path.body, self.outermost(&root), false, found)
    }

    pub(crate) fn has_items(&mut self) -> Result<bool> {
        let root = self.root.into();
        self.exists(&self.path.body, self.outermost(&root))
    }

    /// Strict mode goes on after the first item, because a later one can fail.
    pub(super) fn exists(&mut self, chain: &'a Chain, scope: Scope<'_, 'a>) -> Result<bool> {
        let is_strict = self.path.is_strict;
        // Here PostgreSQL skips an operand that is no number, instead of failing.
        if let Start::Signed(_, operand) = &chain.start
            && chain.steps.is_empty()
            && !is_strict
        {
            let items = self.operand(operand, scope)?;
            return Ok(items.iter().any(|item| item.number().is_some()));
        }
        let mut is_found = false;
        _ = self.chain(chain, scope, &mut |_| {
            is_found = true;
            if is_strict {
                CONTINUE
            } else {
                Ok(ControlFlow::Break(()))
            }
        })?;
        Ok(is_found)
    }

    fn collect(
        &mut self,
        chain: &'a Chain,
        scope: Scope<'_, 'a>,
        unwraps_arrays: bool,
        found: &mut Vec<Item<'a>>,
    ) -> Result<()> {
        let mut bytes = 0;
        let mut add = |item: Item<'a>| {
            bytes += item.memory_size();
            found.push(item);
            check_size(bytes).and(CONTINUE)
        };
        _ = self.chain(chain, scope, &mut |item| match item.array_length() {
            Some(_) if unwraps_arrays => for_each(item.children(), &mut add),
            _ => add(item),
        })?;
        Ok(())
    }

    /// The items of an operand. In lax mode, an array stands for its elements.
    pub(super) fn operand(
        &mut self,
        chain: &'a Chain,
        scope: Scope<'_, 'a>,
    ) -> Result<Vec<Item<'a>>> {
        self.sequence(chain, scope, !self.path.is_strict)
    }

    pub(super) fn sequence(
        &mut self,
        chain: &'a Chain,
        scope: Scope<'_, 'a>,
        unwraps_arrays: bool,
    ) -> Result<Vec<Item<'a>>> {
        let mut found = Vec::new();
        self.collect(chain, scope, unwraps_arrays, &mut found)?;
        Ok(found)
    }

    fn chain(&mut self, chain: &'a Chain, scope: Scope<'_, 'a>, sink: Sink<'_, 'a>) -> Flow {
        let item = match &chain.start {
            Start::Root => self.root.into(),
            Start::Current => scope.current.clone(),
            Start::Last => Json::Number(scope.last.into()).into(),
            Start::Literal(value) => value.into(),
            Start::Variable(name) => self.variable(name)?,
            Start::Predicate(predicate) => {
                let outcome = self.test(predicate, scope)?;
                outcome.map_or(Json::Null, Json::Bool).into()
            }
            Start::Arithmetic(symbol, operands) => self.arithmetic(symbol, operands, scope)?,
            Start::Signed(is_minus, operand) => {
                return for_each(self.operand(operand, scope)?, |item| {
                    let number = item.number().ok_or_else(|| {
                        error!(
                            SQL_JSON_NUMBER_NOT_FOUND,
                            "operand of unary jsonpath operator is not a numeric value"
                        )
                    })?;
                    let signed = if *is_minus {
                        number.neg()?
                    } else {
                        number.clone()
                    };
                    self.steps(&chain.steps, signed.into(), scope, sink)
                });
            }
        };
        self.steps(&chain.steps, item, scope, sink)
    }

    fn variable(&self, name: &str) -> Result<Item<'a>> {
        self.variables.member(name).map(Item::from).ok_or_else(|| {
            error!(
                UNDEFINED_OBJECT,
                "could not find jsonpath variable \"{name}\""
            )
        })
    }

    fn arithmetic(
        &mut self,
        symbol: &str,
        [left, right]: &'a [Chain; 2],
        scope: Scope<'_, 'a>,
    ) -> Result<Item<'a>> {
        let single = |items: &[Item], side: &str| match items {
            [item] if let Some(number) = item.number() => Ok(number.clone()),
            _ => Err(error!(
                SINGLETON_SQL_JSON_ITEM_REQUIRED,
                "{side} operand of jsonpath operator {symbol} is not a single numeric value"
            )),
        };
        let left = self.operand(left, scope)?;
        let right = self.operand(right, scope)?;
        let left = single(&left, "left")?;
        let right = single(&right, "right")?;
        let result = match symbol {
            "+" => left.add(&right),
            "-" => left.sub(&right),
            "*" => left.mul(&right),
            "/" => left.div(&right),
            _ => left.rem(&right),
        };
        result.map(Item::from)
    }

    pub(super) fn steps(
        &mut self,
        steps: &'a [Step],
        item: Item<'a>,
        scope: Scope<'_, 'a>,
        sink: Sink<'_, 'a>,
    ) -> Flow {
        self.progress.step()?;
        let Some((step, rest)) = steps.split_first() else {
            return sink(item);
        };
        let applies_to_arrays = matches!(
            step,
            Step::AnyElement
                | Step::Elements(_)
                | Step::Descendants(..)
                | Step::Method("type" | "size")
        );
        // Lax mode applies the other steps to each element, but only one level deep.
        if !applies_to_arrays && !self.path.is_strict && item.array_length().is_some() {
            return for_each(item.children(), |element| {
                self.step(step, rest, element, scope, sink)
            });
        }
        self.step(step, rest, item, scope, sink)
    }

    fn step(
        &mut self,
        step: &'a Step,
        rest: &'a [Step],
        item: Item<'a>,
        scope: Scope<'_, 'a>,
        sink: Sink<'_, 'a>,
    ) -> Flow {
        let is_array = item.array_length().is_some();
        match step {
            Step::Member(key) => match item.part(|json| json.member(key)) {
                Some(value) => self.steps(rest, value, scope, sink),
                None => scope.structural_error(|| {
                    error!(
                        SQL_JSON_MEMBER_NOT_FOUND,
                        "JSON {} does not contain key \"{key}\"",
                        item.type_name()
                    )
                }),
            },
            Step::AnyMember if !item.is_object() => scope.structural_error(|| {
                error!(
                    SQL_JSON_OBJECT_NOT_FOUND,
                    "jsonpath wildcard member accessor can only be applied to an object"
                )
            }),
            Step::AnyElement | Step::Elements(_) if !is_array && self.path.is_strict => scope
                .structural_error(|| {
                    error!(
                        SQL_JSON_ARRAY_NOT_FOUND,
                        "jsonpath array accessor can only be applied to an array"
                    )
                }),
            Step::AnyElement if !is_array => self.steps(rest, item, scope, sink),
            Step::AnyMember | Step::AnyElement => for_each(item.children(), |child| {
                self.steps(rest, child, scope, sink)
            }),
            Step::Elements(subscripts) => for_each(subscripts, |subscript| {
                self.elements(subscript, rest, &item, scope, sink)
            }),
            Step::Descendants(first, last) => {
                let scope = Scope {
                    is_lenient: true,
                    ..scope
                };
                self.descend([*first, *last], 0, rest, item, scope, sink)
            }
            Step::Filter(condition) => {
                let inner = Scope {
                    current: &item,
                    ..scope
                };
                match self.test(condition, inner)? {
                    Some(true) => self.steps(rest, item, scope, sink),
                    _ => CONTINUE,
                }
            }
            Step::Method(name) => for_each(self.method(name, &item, scope)?, |result| {
                self.steps(rest, result, scope, sink)
            }),
            Step::DateTime(template) => {
                let value = super::methods::datetime(&item, template.as_deref())?;
                self.steps(rest, value, scope, sink)
            }
        }
    }

    /// In lax mode, any other item counts as an array that contains it.
    fn elements(
        &mut self,
        (first, last): &'a (Chain, Option<Chain>),
        rest: &'a [Step],
        item: &Item<'a>,
        scope: Scope<'_, 'a>,
        sink: Sink<'_, 'a>,
    ) -> Flow {
        let length = item.array_length();
        let scope = Scope {
            last: length.unwrap_or(1) as i64 - 1,
            ..scope
        };
        let first = self.subscript(first, scope)?;
        let last = last
            .as_ref()
            .map_or(Ok(first), |last| self.subscript(last, scope))?;
        ensure!(
            scope.is_lenient || (0 <= first && first <= last && last <= scope.last),
            INVALID_SQL_JSON_SUBSCRIPT,
            "jsonpath array subscript is out of bounds"
        );
        for_each(first.max(0)..=last.min(scope.last), |position| {
            let element = length.and_then(|_| item.child(position as usize));
            self.steps(rest, element.unwrap_or_else(|| item.clone()), scope, sink)
        })
    }

    fn subscript(&mut self, chain: &'a Chain, scope: Scope<'_, 'a>) -> Result<i64> {
        let position = match &self.sequence(chain, scope, false)?[..] {
            [item] if let Some(number) = item.number() => {
                number.round(0, RoundingMode::Down)?.to_int()
            }
            _ => None,
        };
        position
            .filter(|position| i32::try_from(*position).is_ok())
            .ok_or_else(|| {
                error!(
                    INVALID_SQL_JSON_SUBSCRIPT,
                    "jsonpath array subscript is not a single numeric value in the range of integer"
                )
            })
    }

    /// `.**{last}` stands for the scalars at any level.
    fn descend(
        &mut self,
        [first, last]: [u32; 2],
        level: u32,
        rest: &'a [Step],
        item: Item<'a>,
        scope: Scope<'_, 'a>,
        sink: Sink<'_, 'a>,
    ) -> Flow {
        self.progress.step()?;
        let is_leaf = level > 0 && item.json().is_none_or(Json::is_scalar);
        let is_wanted = level >= first || (first == LAST_LEVEL && last == LAST_LEVEL && is_leaf);
        if is_wanted && self.steps(rest, item.clone(), scope, sink)?.is_break() {
            return Ok(ControlFlow::Break(()));
        } else if level == last {
            return CONTINUE;
        }
        for_each(item.children(), |child| {
            self.descend([first, last], level + 1, rest, child, scope, sink)
        })
    }
}
