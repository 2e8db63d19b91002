//! `RAISE`, `ASSERT` and `GET DIAGNOSTICS`.

use sql_types::{Datum, Error, Result, Type, sqlstate};

use super::interpreter::Interpreter;
use super::program::{Path, Raise, Sql};

/// A message counts toward no memory limit, so it has its own.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

impl Interpreter<'_> {
    fn text(&mut self, expr: &Sql) -> Result<Option<String>> {
        let (value, ty) = self.evaluate(expr)?;
        let text = (!value.is_null()).then(|| value.to_text(ty, &*self.context));
        Ok(text.map(|text| text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned()))
    }

    fn format(&mut self, format: &str, values: &[Sql]) -> Result<String> {
        let mut message = String::new();
        let mut values = values.iter();
        let mut characters = format.chars().peekable();
        while let Some(character) = characters.next() {
            match (character == '%' && characters.next_if_eq(&'%').is_none())
                .then(|| values.next())
                .flatten()
            {
                Some(value) => message += self.text(value)?.as_deref().unwrap_or("<NULL>"),
                None => message.push(character),
            }
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        }
        Ok(message)
    }

    pub(super) fn raise(
        &mut self,
        Raise {
            severity,
            condition,
            format,
            options,
        }: &Raise,
    ) -> Result<()> {
        if condition.is_none() && format.is_none() && options.is_empty() {
            return Err(self
                .exception
                .clone()
                .unwrap_or_else(|| outside_handler("RAISE without parameters")));
        }
        let mut error = Error::new("", "");
        let mut condition = condition.clone();
        let mut message = format
            .as_ref()
            .map(|(format, values)| self.format(format, values))
            .transpose()?;
        for (name, expr) in options {
            let value = self.text(expr)?.ok_or_else(|| {
                error!(
                    NULL_VALUE_NOT_ALLOWED,
                    "RAISE statement option cannot be null"
                )
            })?;
            let was_set = match name.as_str() {
                "errcode" => {
                    let code = sqlstate::lookup(&value).ok_or_else(|| {
                        error!(
                            UNDEFINED_OBJECT,
                            "unrecognized exception condition \"{value}\""
                        )
                    })?;
                    condition.replace((value, code)).is_some()
                }
                "message" => message.replace(value).is_some(),
                "detail" => error.detail.replace(value).is_some(),
                "hint" => error.hint.replace(value).is_some(),
                "schema" => error.schema.replace(value).is_some(),
                "table" => error.table.replace(value).is_some(),
                "column" => error.column.replace(value).is_some(),
                "constraint" => error.constraint.replace(value).is_some(),
                _ => bail!(
                    FEATURE_NOT_SUPPORTED,
                    "the RAISE option {name} is not supported"
                ),
            };
            ensure!(
                !was_set,
                SYNTAX_ERROR,
                "RAISE option already specified: {}",
                name.to_uppercase()
            );
        }
        let default = match severity {
            None => sqlstate::RAISE_EXCEPTION,
            Some("WARNING") => sqlstate::WARNING,
            Some(_) => sqlstate::SUCCESSFUL_COMPLETION,
        };
        let (name, code) = condition.unwrap_or((default.to_owned(), default));
        error.code = code;
        error.message = message.unwrap_or(name);
        match severity {
            Some(severity) => self.scope.session.notify(severity, error),
            None => return Err(error),
        }
        Ok(())
    }

    pub(super) fn assert(&mut self, condition: &Sql, message: Option<&Sql>) -> Result<()> {
        if self.is_true(condition)? {
            return Ok(());
        }
        let message = message
            .map(|message| self.text(message))
            .transpose()?
            .flatten();
        Err(Error::new(
            sqlstate::ASSERT_FAILURE,
            message.unwrap_or_else(|| "assertion failed".to_owned()),
        ))
    }

    pub(super) fn diagnostics(&mut self, is_stacked: bool, items: &[(Path, String)]) -> Result<()> {
        let exception = self.exception.clone().filter(|_| is_stacked);
        for (target, item) in items {
            let text = |value: &Option<String>| {
                (
                    Datum::from(value.as_deref().unwrap_or_default()),
                    Type::Text,
                )
            };
            let (value, ty) = match (item.as_str(), &exception) {
                (_, None) if is_stacked => return Err(outside_handler("GET STACKED DIAGNOSTICS")),
                ("row_count", None) => (Datum::Int(self.row_count as i64), Type::Int8),
                ("returned_sqlstate", Some(error)) => (error.code.into(), Type::Text),
                ("message_text", Some(error)) => (error.message.as_str().into(), Type::Text),
                ("pg_exception_detail", Some(error)) => text(&error.detail),
                ("pg_exception_hint", Some(error)) => text(&error.hint),
                ("pg_exception_context", Some(error)) => text(&error.context),
                ("schema_name", Some(error)) => text(&error.schema),
                ("table_name", Some(error)) => text(&error.table),
                ("column_name", Some(error)) => text(&error.column),
                ("constraint_name", Some(error)) => text(&error.constraint),
                _ => bail!(
                    FEATURE_NOT_SUPPORTED,
                    "the diagnostics item {} is not supported here",
                    item.to_uppercase()
                ),
            };
            self.frame.assign(&self.context, target, value, ty)?;
        }
        Ok(())
    }
}

fn outside_handler(command: &str) -> Error {
    error!(
        STACKED_DIAGNOSTICS_ACCESSED_WITHOUT_ACTIVE_HANDLER,
        "{command} cannot be used outside an exception handler"
    )
}
