//! Predicates, in three-valued logic. `None` is unknown, which an error in the document gives too.

use std::cmp::Ordering;

use super::evaluate::{Evaluator, Scope, is_suppressible};
use super::{Item, Predicate, regex_options};
use crate::error::ensure;
use crate::functions::Regex;
use crate::{Datum, Json, Result, Type, cast};

impl<'a> Evaluator<'a> {
    pub(super) fn test(
        &mut self,
        predicate: &'a Predicate,
        scope: Scope<'_, 'a>,
    ) -> Result<Option<bool>> {
        match self.test_or_fail(predicate, scope) {
            Err(error) if is_suppressible(&error) => Ok(None),
            outcome => outcome,
        }
    }

    fn test_or_fail(
        &mut self,
        predicate: &'a Predicate,
        scope: Scope<'_, 'a>,
    ) -> Result<Option<bool>> {
        match predicate {
            Predicate::Logical(symbol, operands) => {
                let decisive = Some(*symbol == "||");
                let left = self.test(&operands[0], scope)?;
                if left == decisive {
                    return Ok(left);
                }
                let right = self.test(&operands[1], scope)?;
                Ok(if right == decisive {
                    right
                } else {
                    left.and(right)
                })
            }
            Predicate::Not(inner) => Ok(self.test(inner, scope)?.map(|holds| !holds)),
            Predicate::IsUnknown(inner) => Ok(Some(self.test(inner, scope)?.is_none())),
            Predicate::Exists(chain) => self.exists(chain, scope).map(Some),
            Predicate::Test("starts with", [texts, prefix]) => {
                let texts = self.operand(texts, scope)?;
                let prefixes = self.sequence(prefix, scope, false)?;
                let prefix = prefixes.first().and_then(Item::string);
                self.any(&texts, |_, text| {
                    Ok(text
                        .string()
                        .zip(prefix)
                        .map(|(text, prefix)| text.starts_with(prefix)))
                })
            }
            Predicate::Test(symbol, [left, right]) => {
                let left = self.operand(left, scope)?;
                let right = self.operand(right, scope)?;
                let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a, b)));
                self.any(pairs, |this, (a, b)| this.compare(symbol, a, b))
            }
            Predicate::LikeRegex {
                text,
                pattern,
                flags,
            } => {
                let options = regex_options(flags);
                let letters = self.env.letters();
                let texts = self.operand(text, scope)?;
                self.any(&texts, |this, text| {
                    text.string()
                        .map(|text| {
                            Regex::cached(pattern, &options, text, letters)?
                                .is_match(text, this.env)
                        })
                        .transpose()
                })
            }
        }
    }

    /// Whether the test holds for any value. In strict mode, one unknown outcome prevails.
    fn any<T>(
        &mut self,
        values: impl IntoIterator<Item = T>,
        test: impl Fn(&Self, T) -> Result<Option<bool>>,
    ) -> Result<Option<bool>> {
        let decisive = (!self.path.is_strict).then_some(true);
        let mut result = Some(false);
        for value in values {
            self.progress.step()?;
            match test(self, value)? {
                outcome if outcome == decisive => return Ok(outcome),
                Some(false) => {}
                outcome => result = outcome,
            }
        }
        Ok(result)
    }

    fn compare(&self, symbol: &str, left: &Item, right: &Item) -> Result<Option<bool>> {
        let order = match (left.json(), right.json()) {
            (Some(Json::Null), Some(Json::Null)) => Some(Ordering::Equal),
            (Some(Json::Null), _) | (_, Some(Json::Null)) => return Ok(Some(symbol == "!=")),
            (Some(Json::Bool(a)), Some(Json::Bool(b))) => Some(a.cmp(b)),
            (Some(Json::Number(a)), Some(Json::Number(b))) => Some(a.cmp(b)),
            (Some(Json::String(a)), Some(Json::String(b))) => Some(a.cmp(b)),
            _ => self.compare_times(left, right)?,
        };
        Ok(order.map(|order| match symbol {
            "==" => order.is_eq(),
            "!=" => order.is_ne(),
            "<" => order.is_lt(),
            "<=" => order.is_le(),
            ">" => order.is_gt(),
            _ => order.is_ge(),
        }))
    }

    fn compare_times(&self, left: &Item, right: &Item) -> Result<Option<Ordering>> {
        let (Item::DateTime(a, a_type, _), Item::DateTime(b, b_type, _)) = (left, right) else {
            return Ok(None);
        };
        let Ok(common) = crate::common_type("jsonpath", &[*a_type, *b_type]) else {
            return Ok(None);
        };
        let convert = |value: &Datum, from: Type| {
            ensure!(
                self.uses_zone || from == common || common == Type::Timestamp,
                FEATURE_NOT_SUPPORTED,
                "cannot convert value from {} to {} without time zone usage",
                from.catalog_name(),
                common.catalog_name()
            );
            // A date after the last timestamp is still later than all of them.
            Ok(cast(value.clone(), from, common, self.env).unwrap_or(Datum::Timestamp(i64::MAX)))
        };
        Ok(Some(convert(a, *a_type)?.cmp(&convert(b, *b_type)?)))
    }
}
