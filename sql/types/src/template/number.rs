//! The syntax of templates for numbers.

use super::{check_length, take_literal, take_pattern};
use crate::Result;
use crate::error::ensure;

/// None comes after one of its own prefixes. `B`, `C` and `SP` have no effect.
const PATTERNS: &str = ", . 0 9 B C D EEEE FM G L MI PL PR RN SG SP S TH V";

pub(super) enum Token<'a> {
    /// Its name, in which `D` has become `.` and `G` has become `,`, and how it was written.
    Pattern(&'static str, &'a str),
    Text(char),
}

#[derive(Default)]
pub(super) struct Template<'a> {
    pub(super) tokens: Vec<Token<'a>>,
    /// The digits before the point or `V`.
    pub(super) integer_digits: usize,
    pub(super) decimals: usize,
    /// The digits after `V`.
    pub(super) shift: usize,
    /// The digits before the first `0`, if that is in the integer part.
    pub(super) first_zero: Option<usize>,
    /// The digits up to the last `0`.
    pub(super) last_zero: usize,
    /// The digits before `S`, if that is in the integer part.
    pub(super) digits_before_sign: Option<usize>,
}

impl<'a> Template<'a> {
    pub(super) fn parse(mut rest: &'a str) -> Result<Self> {
        check_length(rest)?;
        let mut template = Self::default();
        while !rest.is_empty() {
            let found = PATTERNS
                .split(' ')
                .find_map(|name| Some((name, take_pattern(&mut rest, name)?)));
            match found {
                Some(("D", written)) => template.add(".", written)?,
                Some(("G", written)) => template.add(",", written)?,
                Some((name, written)) => template.add(name, written)?,
                None => {
                    let (text, _) = take_literal(&mut rest);
                    template.tokens.extend(text.chars().map(Token::Text));
                }
            }
        }
        Ok(template)
    }

    pub(super) fn has(&self, wanted: &str) -> bool {
        self.tokens
            .iter()
            .any(|token| matches!(token, Token::Pattern(name, _) if *name == wanted))
    }

    fn add(&mut self, name: &'static str, written: &'a str) -> Result<()> {
        let excluded = match name {
            "9" | "0" => "PR",
            "." => ". V",
            "V" => ".",
            "S" => "S PL MI SG PR",
            "MI" | "PL" | "SG" => "S",
            "PR" => "S PL MI SG",
            "EEEE" => "FM S PR MI PL SG RN V",
            _ => "",
        };
        for earlier in excluded.split(' ').chain(["EEEE"]) {
            ensure!(
                !self.has(earlier),
                SYNTAX_ERROR,
                "cannot use \"{written}\" after \"{earlier}\" in a number format"
            );
        }
        let is_fraction = self.has(".");
        match name {
            "9" if self.has("V") => self.shift += 1,
            "9" | "0" if is_fraction => self.decimals += 1,
            "9" => self.integer_digits += 1,
            "0" => {
                self.first_zero.get_or_insert(self.integer_digits);
                self.integer_digits += 1;
            }
            "S" if !is_fraction => self.digits_before_sign = Some(self.integer_digits),
            _ => {}
        }
        if name == "0" {
            self.last_zero = self.integer_digits + self.decimals;
        }
        self.tokens.push(Token::Pattern(name, written));
        Ok(())
    }
}
