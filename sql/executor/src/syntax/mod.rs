//! Statement parsing.
//!
//! Queries, expressions and type names go to `sqlparser`. DDL and utility statements are parsed here, because its grammar lacks many of
//! PostgreSQL's clauses and accepts those of other dialects.

mod ddl;
pub(crate) mod shape;
mod tree;
mod utility;

use sql_planner::{bind_type, identifier, syntax_error};
use sql_types::{Error, Result, Type};
use sqlparser::ast;
use sqlparser::tokenizer::{Location, Token};

pub(crate) use self::tree::*;

/// Parses each non-empty statement of `sql`, and returns it with the byte offset at which it starts.
pub(crate) fn parse(sql: &str) -> Result<Vec<(usize, Statement)>> {
    let mut locations = sql.char_indices().scan(Location::new(1, 1), |next, (offset, character)| {
        let after = if character == '\n' { Location::new(next.line + 1, 1) } else { Location::new(next.line, next.column + 1) };
        Some((offset, std::mem::replace(next, after)))
    });
    let statements = sql_planner::split(sql)?.into_iter().map(|tokens| {
        let start = locations.find(|(_, location)| *location >= tokens[0].span.start).map_or(sql.len(), |(offset, _)| offset);
        let mut parser = Parser(sql_planner::parser(tokens));
        let statement = parser.statement()?;
        if parser.at_end() { Ok((start, statement)) } else { Err(parser.unexpected()) }
    });
    statements.collect()
}

struct Parser(sqlparser::parser::Parser<'static>);

impl Parser {
    fn peek(&self, offset: usize) -> &Token {
        &self.0.peek_nth_token_ref(offset).token
    }

    fn at_end(&self) -> bool {
        *self.peek(0) == Token::EOF
    }

    /// Whether the input continues with `phrase`: keywords and punctuation separated by spaces.
    fn at(&self, phrase: &str) -> bool {
        phrase.split(' ').enumerate().all(|(offset, expected)| match self.peek(offset) {
            Token::Word(word) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected),
            token => expected.len() == 1 && token.to_string() == expected,
        })
    }

    fn at_any(&self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.at(phrase))
    }

    fn eat(&mut self, phrase: &str) -> bool {
        let found = self.at(phrase);
        if found {
            phrase.split(' ').for_each(|_| self.0.advance_token());
        }
        found
    }

    fn eat_any(&mut self, phrases: &[&'static str]) -> Option<&'static str> {
        phrases.iter().copied().find(|phrase| self.eat(phrase))
    }

    fn expect(&mut self, phrase: &str) -> Result<()> {
        if self.eat(phrase) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Consumes one of the phrases and returns its value.
    fn choose<T: Copy>(&mut self, choices: &[(&str, T)]) -> Result<T> {
        choices.iter().find(|(phrase, _)| self.eat(phrase)).map(|(_, value)| *value).ok_or_else(|| self.unexpected())
    }

    /// Reports valid PostgreSQL syntax that is not implemented. `phrases` are separated by commas.
    fn reject(&self, prefix: &str, phrases: &str) -> Result<()> {
        match phrases.split(", ").find(|phrase| self.at(phrase)) {
            Some(phrase) => Err(Error::unsupported(format!("{prefix} {phrase}").trim_start())),
            None => Ok(()),
        }
    }

    fn unexpected(&self) -> Error {
        match self.peek(0) {
            Token::EOF => Error::syntax("syntax error at end of input"),
            token => Error::syntax(format!("syntax error at or near \"{token}\"")),
        }
    }

    fn after<T>(&mut self, phrase: &str, item: impl FnOnce(&mut Self) -> Result<T>) -> Result<Option<T>> {
        self.eat(phrase).then(|| item(self)).transpose()
    }

    fn unless<T>(&mut self, phrase: &str, item: impl FnOnce(&mut Self) -> Result<T>) -> Result<Option<T>> {
        (!self.eat(phrase)).then(|| item(self)).transpose()
    }

    fn separated<T>(&mut self, separator: &str, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn list<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.separated(",", item)
    }

    fn parenthesized<T>(&mut self, item: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.expect("(")?;
        let value = item(self)?;
        self.expect(")")?;
        Ok(value)
    }

    fn tuple<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.parenthesized(|parser| parser.list(item))
    }

    fn optional_tuple<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        if self.at("(") { self.tuple(item) } else { Ok(Vec::new()) }
    }

    fn identifier(&mut self) -> Result<String> {
        match self.peek(0) {
            Token::Word(word) if !word.value.is_empty() => Ok(identifier(&self.0.parse_identifier().map_err(syntax_error)?)),
            _ => Err(self.unexpected()),
        }
    }

    fn require_unreserved(&self) -> Result<()> {
        match self.peek(0) {
            Token::Word(word) if sql_planner::RESERVED.contains(&word.keyword) => Err(self.unexpected()),
            _ => Ok(()),
        }
    }

    fn name(&mut self) -> Result<Name> {
        self.require_unreserved()?;
        qualified(self.separated(".", Self::identifier)?)
    }

    /// A name where `ONLY` is allowed. It has no effect, since there is no inheritance.
    fn table_name(&mut self) -> Result<Name> {
        self.eat("ONLY");
        self.name()
    }

    fn column_name(&mut self) -> Result<(Name, String)> {
        let mut parts = self.separated(".", Self::identifier)?;
        let column = parts.pop().unwrap_or_default();
        Ok((qualified(parts)?, column))
    }

    fn role(&mut self) -> Result<Role> {
        match self.eat_any(&["CURRENT_USER", "CURRENT_ROLE", "SESSION_USER"]) {
            Some(_) => Ok(Role::Current),
            None => self.identifier().map(Role::Named),
        }
    }

    fn string(&mut self) -> Result<String> {
        let text = match self.peek(0) {
            Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) | Token::UnicodeStringLiteral(text) => text.clone(),
            Token::DollarQuotedString(text) => text.value.clone(),
            _ => return Err(self.unexpected()),
        };
        self.0.advance_token();
        Ok(text)
    }

    fn at_number(&self) -> bool {
        matches!(self.peek(0), Token::Number(..) | Token::Minus | Token::Plus)
    }

    fn number(&mut self) -> Result<String> {
        let sign = self.eat_any(&["-", "+"]).unwrap_or_default();
        let Token::Number(digits, _) = self.peek(0) else { return Err(self.unexpected()) };
        let text = format!("{sign}{digits}");
        self.0.advance_token();
        Ok(text)
    }

    fn integer(&mut self) -> Result<i64> {
        let text = self.number()?;
        text.parse().map_err(|_| error!(NUMERIC_VALUE_OUT_OF_RANGE, "value \"{text}\" is out of range for type bigint"))
    }

    /// The value of an option: a word, string or number.
    fn value(&mut self) -> Result<String> {
        if self.at_number() { self.number() } else { self.string().or_else(|_| self.identifier()) }
    }

    fn data_type(&mut self) -> Result<(Type, i32)> {
        bind_type(&self.0.parse_data_type().map_err(syntax_error)?)
    }

    fn expr(&mut self) -> Result<ast::Expr> {
        self.0.parse_expr().map_err(syntax_error)
    }
}

fn qualified(mut parts: Vec<String>) -> Result<Name> {
    let name = parts.pop().ok_or_else(|| Error::syntax("column name must be qualified"))?;
    let schema = parts.pop();
    if parts.is_empty() { Ok(Name { schema, name }) } else { Err(Error::unsupported("a name qualified with a database")) }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    const STATEMENTS: &[&str] = &[
        "create table if not exists s . t ( a serial primary key , b text default 'é' not null , check ( a > 0 ) ) with ( fillfactor = 9 )",
        "alter table only t add constraint c foreign key ( a ) references p on delete set null deferrable , alter b type int using 1",
        "create unique index on t using btree ( lower ( b ) desc nulls last ) where a > 1",
        "alter sequence s increment by - 1 no minvalue restart with 5 owned by t . a",
        "copy t ( a ) to stdout with csv header force quote *",
        "grant select , update on all tables in schema s to public",
        "begin isolation level repeatable read , read only",
        "explain ( analyze , costs off ) select 1",
        "insert into t values ( 1.5 , 'it''s' , - 3 ) ;",
        "fetch backward 2 from c",
    ];

    #[test]
    fn mutated_statements_parse_or_report_a_user_error() {
        let vocabulary: Vec<&str> = STATEMENTS.iter().flat_map(|sql| sql.split(' ')).chain(["'", "\"", "$1", "--", ""]).collect();
        let mut rng = StdRng::seed_from_u64(1);
        for sql in STATEMENTS {
            assert_eq!(parse(sql).unwrap().len(), 1);
            for _ in 0..500 {
                let mut words: Vec<&str> = sql.split(' ').collect();
                *words.choose_mut(&mut rng).unwrap() = vocabulary.choose(&mut rng).unwrap();
                words.truncate(rng.random_range(1..2 * words.len()));
                let sql = words.join(" ");
                shape::Shape::of(&sql);
                assert!(parse(&sql).err().is_none_or(|error| error.code != "XX000"), "{sql}");
            }
        }
    }
}
