//! The `FILTER` of an index: an expression that decides which keys are documents.

use super::expression::Expression;
use super::lexer::Params;
use super::row::{Budget, Cell};
use crate::args::{at_most, ticked};
use crate::limits::{FIELDS_MAX, UNSLICED_UNITS_MAX};
use crate::source::{JsonFormat, Stored};
use crate::{Hash, Schema};
use store::{Error, FeatureLevel, Result};

/// It runs on every write, so it gets less than the expressions of a query.
const UNITS_MAX: usize = UNSLICED_UNITS_MAX / 16;

#[derive(Debug)]
pub(crate) struct Condition {
    pub(crate) text: String,
    expression: Expression,
    /// By column, a hash field or a JSONPath. `None` is the key.
    inputs: Vec<Option<String>>,
}

impl PartialEq for Condition {
    fn eq(&self, other: &Condition) -> bool {
        (&self.text, &self.inputs) == (&other.text, &other.inputs)
    }
}

impl Condition {
    pub(crate) fn parse(text: &str, schema: &Schema) -> Result<Condition> {
        let mut inputs = Vec::new();
        let mut expression =
            Expression::parse(text.as_bytes(), &mut Params::default(), &mut |name| {
                let input = match schema.position(name) {
                    Some(field) => Some(schema.fields[field].identifier.clone()),
                    None if name == b"__key" => None,
                    None if schema.is_json => {
                        return Err(Error::syntax(format!(
                            "Property {} not loaded nor in schema",
                            ticked(name)
                        )));
                    }
                    None => Some(String::from_utf8_lossy(name).into_owned()),
                };
                let column = inputs
                    .iter()
                    .position(|known| *known == input)
                    .unwrap_or(inputs.len());
                inputs.extend((column == inputs.len()).then_some(input));
                at_most(inputs.len(), FIELDS_MAX, "fields in a FILTER").map(|()| column)
            })?;
        if schema.rules >= FeatureLevel::V6 {
            expression.require_values();
        }
        Ok(Condition {
            text: text.to_owned(),
            expression,
            inputs,
        })
    }

    pub(crate) fn identifiers(&self) -> impl Iterator<Item = &String> {
        self.inputs.iter().flatten()
    }

    /// Adds its work to `units`.
    pub(crate) fn accepts(
        &self,
        key: &[u8],
        stored: &Stored<'_, impl Hash>,
        units: &mut usize,
    ) -> Result<bool> {
        let mut budget = Budget {
            spent: UNSLICED_UNITS_MAX - UNITS_MAX,
        };
        let mut cells = Vec::new();
        for input in &self.inputs {
            let cell = input
                .as_ref()
                .map_or(Ok(Cell::Bytes(key.into())), |identifier| {
                    stored.value(identifier, JsonFormat::FirstTyped)
                })?;
            budget.spend_on(cell.bytes())?;
            cells.push(cell.map(Vec::from));
        }
        let is_true = self
            .expression
            .evaluate(&cells, &mut budget)
            .map(|value| value.is_true());
        *units += budget.spent - (UNSLICED_UNITS_MAX - UNITS_MAX);
        is_true
    }
}
