//! Checks values against the constraints of their domains.

use sql_types::{Datum, Result, Type};

use super::Context;

impl Context {
    /// Enforces the constraints of every domain within a value of this type.
    pub(crate) fn check_domains(&self, ty: Type, value: &Datum) -> Result<()> {
        match ty {
            _ if !ty.has_domain() => Ok(()),
            Type::Array(element) => value
                .as_array()
                .into_iter()
                .flatten()
                .try_for_each(|item| self.check_domains(*element, item)),
            _ if let Some((inner, _)) = ty.domain() => {
                let domain = self
                    .check_domains(inner, value)
                    .and_then(|()| self.catalog().domain(ty.oid()))?;
                ensure!(
                    !(domain.not_null && value.is_null()),
                    NOT_NULL_VIOLATION,
                    "domain {ty} does not allow null values"
                );
                for (name, condition) in &domain.checks {
                    self.require_calls(condition)?;
                    if condition
                        .eval(std::slice::from_ref(value), &self.eval())?
                        .as_bool()
                        == Some(false)
                    {
                        return Err(error!(
                            CHECK_VIOLATION,
                            "value for domain {ty} violates check constraint \"{name}\""
                        )
                        .with_constraint(name));
                    }
                }
                Ok(())
            }
            _ => ty
                .attributes()
                .into_iter()
                .flatten()
                .zip(value.fields())
                .try_for_each(|(attribute, field)| self.check_domains(attribute.ty, &field.value)),
        }
    }
}
