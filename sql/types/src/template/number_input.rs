//! `to_number`. Each element of the template takes about one character of the input.

use std::iter::Peekable;
use std::str::Chars;

use super::number::{Template, Token};
use crate::error::ensure;
use crate::{Numeric, Result};

struct Reader<'a> {
    template: &'a Template<'a>,
    input: Peekable<Chars<'a>>,
    sign: Option<char>,
    /// The digits and the point so far.
    digits: String,
}

pub(crate) fn parse_number(text: &str, template: &str) -> Result<Numeric> {
    let template = Template::parse(template)?;
    for name in ["EEEE", "RN"] {
        ensure!(
            !template.has(name),
            FEATURE_NOT_SUPPORTED,
            "\"{name}\" not supported for input"
        );
    }
    let mut reader = Reader {
        template: &template,
        input: text.chars().peekable(),
        sign: None,
        digits: String::new(),
    };
    for token in &template.tokens {
        reader.read(token);
    }
    let decimals = reader.decimals().unwrap_or(0);
    let sign = reader.sign.unwrap_or(' ');
    let precision = template.integer_digits + template.shift + decimals;
    let number = Numeric::parse(&format!("{sign}{}", reader.digits))?
        .fit(precision as i32, decimals as i32)?;
    if template.has("V") {
        let exponent = Numeric::from(-(template.shift as i64));
        return number.mul(&Numeric::from(10).pow(&exponent)?);
    }
    Ok(number)
}

impl Reader<'_> {
    /// The digits after the point, if that has been read.
    fn decimals(&self) -> Option<usize> {
        self.digits.split_once('.').map(|(_, after)| after.len())
    }

    fn read(&mut self, token: &Token) {
        let template = self.template;
        match *token {
            Token::Text(_) => _ = self.input.next(),
            Token::Pattern("9" | "0" | ".", written) => self.slot(matches!(written, "9" | "0")),
            Token::Pattern(",", _) if !template.has("FM") => _ = self.input.next_if_eq(&','),
            Token::Pattern("L", _) => self.skip_decoration(),
            Token::Pattern("TH", _) if !template.has(".") => {
                self.skip_decoration();
                self.skip_decoration();
            }
            Token::Pattern("MI", _) => self.placed_sign("-"),
            Token::Pattern("PL", _) => self.placed_sign("+"),
            Token::Pattern("SG", _) => self.placed_sign("+-"),
            Token::Pattern(..) => {}
        }
    }

    /// Skips a character, unless it could be part of a number.
    fn skip_decoration(&mut self) {
        self.input.next_if(|next| !"0123456789.,+-".contains(*next));
    }

    fn placed_sign(&mut self, signs: &str) {
        match self.input.next_if(|next| signs.contains(*next)) {
            Some(sign) => self.sign = Some(sign),
            None => self.skip_decoration(),
        }
    }

    fn slot(&mut self, is_digit_slot: bool) {
        let template = self.template;
        let is_sign = |next: &char| matches!(next, '+' | '-');
        self.input.next_if_eq(&' ');
        if is_digit_slot && self.sign.is_none() && self.digits.trim_matches('.').is_empty() {
            let bracket = self
                .input
                .next_if(|next| *next == '<' && template.has("PR"));
            self.sign = bracket.map(|_| '-').or_else(|| self.input.next_if(is_sign));
        }
        let Some(next) = self.input.next() else {
            return;
        };
        let is_read = match (next, self.decimals()) {
            ('0'..='9', Some(decimals)) if decimals == template.decimals => return,
            ('0'..='9', _) => true,
            ('.', None) => template.has("."),
            _ => false,
        };
        self.digits.extend(is_read.then_some(next));
        if self.sign.is_some() || self.digits.trim_matches('.').is_empty() {
            return;
        }
        if template.has("S") && is_read {
            self.sign = self.input.next_if(is_sign);
        } else if ["MI", "PL", "SG"].iter().any(|name| template.has(name)) {
            self.sign = Some(next).filter(is_sign);
        }
    }
}
