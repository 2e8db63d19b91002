//! The expressions of `APPLY` and `FILTER`. An operand of the wrong type makes the result a missing
//! value.

use super::functions::Function;
use super::lexer::{Lexer, Params};
use super::row::{Budget, Cell, Value};
use crate::args::{at_most, parse_number, quoted};
use crate::limits::{CLAUSES_MAX, DEPTH_MAX, UNIT_BYTES};
use std::cmp::Ordering;
use store::{Error, Result};

/// The bytes that end a name or a number.
const DELIMITERS: &[u8] = b" \t\r\n\x0c(),+-*/%^=<>!&|'\"@$";
/// The left-associative operators, by rising precedence.
const OPERATORS: [&[&str]; 5] = [
    &["||"],
    &["&&"],
    &["==", "!=", "<=", ">=", "<", ">"],
    &["+", "-"],
    &["*", "/", "%"],
];
const COMPARISON_LEVEL: usize = 2;

#[derive(Clone, Debug)]
pub(super) enum Expression {
    Constant(Cell<Vec<u8>>),
    Column(usize),
    Not(Box<Expression>),
    /// An operand, then operators with their right operands. A long chain thus needs no deep
    /// recursion.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
    Call(Function, Vec<Expression>),
}

/// Finds the column that `@name` refers to.
type Resolver<'a> = &'a mut dyn FnMut(&[u8]) -> Result<usize>;

struct Parser<'a, 'p> {
    lexer: Lexer<'a, 'p>,
    column: Resolver<'p>,
    operands: usize,
}

/// `==` and `!=` that are false if either side is missing.
const EQUALS_PRESENT: &str = "===";
const DIFFERS_PRESENT: &str = "!==";

impl Expression {
    /// Makes comparisons with a missing value false, except those with `NULL` itself.
    pub(super) fn require_values(&mut self) {
        let is_null = |operand: &Expression| matches!(operand, Expression::Constant(Cell::Missing));
        match self {
            Expression::Constant(_) | Expression::Column(_) => {}
            Expression::Not(operand) => operand.require_values(),
            Expression::Call(_, arguments) => {
                arguments.iter_mut().for_each(Expression::require_values)
            }
            Expression::Chain(first, rest) => {
                first.require_values();
                for (operator, operand) in rest {
                    operand.require_values();
                    *operator = match *operator {
                        unchanged if is_null(first) || is_null(operand) => unchanged,
                        "==" => EQUALS_PRESENT,
                        "!=" => DIFFERS_PRESENT,
                        other => other,
                    };
                }
            }
        }
    }

    pub(super) fn parse<'a, 'p>(
        text: &'a [u8],
        params: &'p mut Params<'a>,
        column: Resolver<'p>,
    ) -> Result<Expression> {
        let mut parser = Parser {
            lexer: Lexer::new(text, params)?,
            column,
            operands: 0,
        };
        let expression = parser.chain(0, 0)?;
        if parser.lexer.peek().is_some() {
            Err(parser.lexer.expected("an operator"))
        } else {
            Ok(expression)
        }
    }

    pub(super) fn evaluate<'a>(
        &'a self,
        cells: &'a [Cell<Vec<u8>>],
        budget: &mut Budget,
    ) -> Result<Value<'a>> {
        let value = match self {
            Expression::Constant(cell) => cell.map(Into::into),
            Expression::Column(column) => cells[*column].map(Into::into),
            Expression::Not(inner) => Cell::flag(!inner.evaluate(cells, budget)?.is_true()),
            Expression::Chain(first, rest) => {
                let mut left = first.evaluate(cells, budget)?;
                for (operator, right) in rest {
                    left = match *operator {
                        "||" if left.is_true() => return Ok(Cell::flag(true)),
                        "&&" if !left.is_true() => return Ok(Cell::flag(false)),
                        _ => operate(operator, &left, &right.evaluate(cells, budget)?),
                    };
                }
                left
            }
            Expression::Call(function, arguments) => function.call(
                arguments
                    .iter()
                    .map(|argument| argument.evaluate(cells, budget))
                    .collect::<Result<_>>()?,
                budget,
            )?,
        };
        budget.spend(1 + value.bytes() / UNIT_BYTES).map(|()| value)
    }
}

fn operate(operator: &str, left: &Value<'_>, right: &Value<'_>) -> Value<'static> {
    let arithmetic = |apply: fn(f64, f64) -> f64| {
        Cell::computed(left.number().zip(right.number()).map(|(a, b)| apply(a, b)))
    };
    let comparison =
        |holds: fn(Ordering) -> bool| Cell::flag(compare(left, right).is_some_and(holds));
    match operator {
        "+" => arithmetic(|a, b| a + b),
        "-" => arithmetic(|a, b| a - b),
        "*" => arithmetic(|a, b| a * b),
        "/" => arithmetic(|a, b| a / b),
        "%" => arithmetic(|a, b| a % b),
        "^" => arithmetic(f64::powf),
        EQUALS_PRESENT | DIFFERS_PRESENT
            if matches!(left, Cell::Missing) || matches!(right, Cell::Missing) =>
        {
            Cell::flag(false)
        }
        "==" | EQUALS_PRESENT => comparison(Ordering::is_eq),
        "!=" | DIFFERS_PRESENT => Cell::flag(compare(left, right) != Some(Ordering::Equal)),
        "<" => comparison(Ordering::is_lt),
        "<=" => comparison(Ordering::is_le),
        ">" => comparison(Ordering::is_gt),
        ">=" => comparison(Ordering::is_ge),
        // The left side of `&&` or `||` did not decide.
        _ => Cell::flag(right.is_true()),
    }
}

/// Two strings compare by their bytes. A string that is compared with a number is read as one.
fn compare(left: &Value<'_>, right: &Value<'_>) -> Option<Ordering> {
    match (left, right) {
        (Cell::Missing, Cell::Missing) => Some(Ordering::Equal),
        (Cell::Bytes(left), Cell::Bytes(right)) | (Cell::List(left), Cell::List(right)) => {
            Some(left.cmp(right))
        }
        _ => left.number()?.partial_cmp(&right.number()?),
    }
}

impl Parser<'_, '_> {
    fn chain(&mut self, level: usize, depth: usize) -> Result<Expression> {
        let Some(operators) = OPERATORS.get(level) else {
            return self.unary(depth);
        };
        let first = self.chain(level + 1, depth)?;
        let mut rest = Vec::new();
        while let Some(operator) = self.lexer.one_of(operators) {
            rest.push((operator, self.chain(level + 1, depth)?));
        }
        Ok(if rest.is_empty() {
            first
        } else {
            Expression::Chain(Box::new(first), rest)
        })
    }

    fn unary(&mut self, depth: usize) -> Result<Expression> {
        self.operands += 1;
        at_most(self.operands, CLAUSES_MAX, "operands in an expression")?;
        at_most(depth, DEPTH_MAX, "levels of nesting in an expression")?;
        if self.lexer.eat("!") {
            return Ok(Expression::Not(Box::new(
                self.chain(COMPARISON_LEVEL, depth + 1)?,
            )));
        }
        let (first, operator) = match self.lexer.one_of(&["-", "+"]) {
            Some(sign) => (Expression::Constant(Cell::Computed(0.0)), Some(sign)),
            None => (self.operand(depth)?, self.lexer.one_of(&["^"])),
        };
        Ok(match operator {
            Some(operator) => {
                Expression::Chain(Box::new(first), vec![(operator, self.unary(depth + 1)?)])
            }
            None => first,
        })
    }

    fn operand(&mut self, depth: usize) -> Result<Expression> {
        if self.lexer.eat("(") {
            let inner = self.chain(0, depth + 1)?;
            return self.lexer.expect(")").map(|()| inner);
        } else if self.lexer.eat("@") {
            return (self.column)(&self.lexer.literal(DELIMITERS)).map(Expression::Column);
        } else if self.lexer.eat("$") {
            return Ok(Expression::Constant(Cell::Bytes(
                self.lexer.parameter(DELIMITERS)?,
            )));
        } else if let Some(text) = self.lexer.string()? {
            return Ok(Expression::Constant(Cell::Bytes(text)));
        }
        let mut name = self.lexer.literal(DELIMITERS);
        if matches!(&*name, [b'0'..=b'9' | b'.', .., b'e' | b'E'])
            && let Some(sign) = self.lexer.one_of(&["-", "+"])
        {
            name.extend(sign.bytes().chain(self.lexer.literal(DELIMITERS)));
        }
        match parse_number(&name) {
            Some(number) => Ok(Expression::Constant(Cell::Computed(number))),
            None if name.eq_ignore_ascii_case(b"NULL") => Ok(Expression::Constant(Cell::Missing)),
            None if name.is_empty() => Err(self.lexer.expected("an operand")),
            None if self.lexer.eat("(") => self.call(&name, depth),
            None => Err(Error::syntax(format!(
                "unknown symbol {}; write a field as @name",
                quoted(name)
            ))),
        }
    }

    fn call(&mut self, name: &[u8], depth: usize) -> Result<Expression> {
        let function = Function::named(name)
            .ok_or_else(|| Error::syntax(format!("Unknown function name {}", quoted(name))))?;
        let mut arguments = Vec::new();
        while !self.lexer.eat(")") {
            if !arguments.is_empty() {
                self.lexer.expect(",")?;
            }
            arguments.push(self.chain(0, depth + 1)?);
        }
        function
            .check_arity(arguments.len())
            .map(|()| Expression::Call(function, arguments))
    }
}
