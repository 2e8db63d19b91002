//! `to_char` of numbers.

use bigdecimal::RoundingMode;

use super::number::{Template, Token};
use super::{in_case_of, ordinal_suffix, roman};
use crate::cast::{fit_integer, float_to_int, numeric_to_int};
use crate::error::ensure;
use crate::{Datum, Numeric, Result, Type};

/// The length of the longest Roman numeral.
const ROMAN_WIDTH: usize = 15;
const NAN: &str = "NaN";

pub(crate) fn format_number(value: &Datum, ty: Type, template: &str) -> Result<String> {
    let mut template = Template::parse(template)?;
    if template.has("EEEE") {
        return scientific(value, &template);
    } else if template.has("RN") {
        return roman_numeral(value, &template);
    }
    template.integer_digits += template.shift;
    let text = plain_digits(value, ty, &mut template)?;
    let is_negative = text.starts_with('-');
    let mut digits = text.trim_start_matches('-').to_owned();
    let integer_digits = digits.find('.').unwrap_or(digits.len());
    if integer_digits > template.integer_digits {
        digits = [
            "#".repeat(template.integer_digits),
            "#".repeat(template.decimals),
        ]
        .join(".");
    }
    let padding = template.integer_digits.saturating_sub(integer_digits);
    Writer::new(&template, &digits, padding, is_negative).finish()
}

fn to_numeric(value: &Datum) -> Numeric {
    match value {
        Datum::Numeric(number) => number.clone(),
        _ => value.as_int().unwrap_or_default().into(),
    }
}

/// The rounded number. A float has fewer decimals than the template if its precision ends first.
fn plain_digits(value: &Datum, ty: Type, template: &mut Template) -> Result<String> {
    let Datum::Float(number) = value else {
        let shifted = to_numeric(value).mul(&Numeric::parse(&format!("1e{}", template.shift))?)?;
        if ty.is_integer() {
            fit_integer(shifted.to_int(), ty)?;
        }
        let rounded = shifted.round(template.decimals as i64, RoundingMode::HalfUp)?;
        return Ok(rounded.to_string());
    };
    let mut number = number * 10_f64.powi(template.shift as i32);
    let mut precision = f64::DIGITS;
    if ty == Type::Float4 {
        number = (number as f32).into();
        precision = f32::DIGITS;
    }
    let print = |number: f64, decimals| format!("{number:.decimals$}").replace("inf", "Infinity");
    let exact_decimals = (precision as usize).saturating_sub(print(number.abs(), 0).len());
    template.decimals = template.decimals.min(exact_decimals);
    Ok(print(number, template.decimals))
}

fn scientific(value: &Datum, template: &Template) -> Result<String> {
    let decimals = template.decimals;
    let number = to_numeric(value);
    let (mantissa, exponent) = match (value, number.finite()) {
        (Datum::Float(float), _) if float.is_finite() => {
            let text = format!("{float:.decimals$e}");
            let (mantissa, exponent) = text.split_once('e').unwrap_or_default();
            (mantissa.to_owned(), exponent.parse().unwrap_or(0))
        }
        (Datum::Float(_), _) | (_, None) => {
            let whole = "#".repeat(template.integer_digits);
            return Ok(format!(" {whole}.{}", "#".repeat(decimals + 4)));
        }
        (_, Some(finite)) => {
            let exponent = finite.order_of_magnitude();
            let (digits, scale) = finite.as_bigint_and_exponent();
            let mantissa = bigdecimal::BigDecimal::new(digits, scale + exponent);
            let rounded = mantissa.with_scale_round(decimals as i64, RoundingMode::HalfUp);
            (Numeric::new(rounded)?.to_string(), exponent)
        }
    };
    let space = if mantissa.starts_with('-') { "" } else { " " };
    Ok(format!("{space}{mantissa}e{exponent:+03}"))
}

fn roman_numeral(value: &Datum, template: &Template) -> Result<String> {
    let number = match value {
        Datum::Float(number) => float_to_int(*number),
        _ => numeric_to_int(&to_numeric(value), Type::Int4)?.as_int(),
    };
    let numeral = match number {
        Some(number @ 1..=3999) => roman(number),
        _ => "#".repeat(ROMAN_WIDTH),
    };
    let width = if template.has("FM") { 0 } else { ROMAN_WIDTH };
    let pieces = template.tokens.iter().map(|token| match token {
        Token::Pattern("RN", written) => format!("{:>width$}", in_case_of(&numeral, written)),
        Token::Pattern(..) => String::new(),
        Token::Text(character) => character.to_string(),
    });
    Ok(pieces.collect())
}

/// Where the sign goes, unless `MI` or `SG` places it.
#[derive(Clone, Copy, PartialEq)]
enum Sign {
    None,
    /// Directly before the first digit.
    Leading(char),
    /// Directly after the last digit.
    Trailing(char),
    Brackets(char, char),
}

/// Fills the slots of a template, which are its digits and its point, from left to right.
struct Writer<'a> {
    template: &'a Template<'a>,
    /// Without a sign.
    digits: &'a str,
    /// The slots before the first digit.
    padding: usize,
    is_negative: bool,
    is_unpadded: bool,
    sign: Sign,
    is_sign_open: bool,
    /// With `FM`, the position in `digits` after which only zeros follow.
    last_needed: Option<usize>,
    slot: usize,
    /// The previous slot got a digit, so a group separator is needed.
    follows_digit: bool,
    out: String,
}

impl<'a> Writer<'a> {
    fn new(template: &'a Template, digits: &'a str, padding: usize, is_negative: bool) -> Self {
        let is_unpadded = template.has("FM");
        let symbol = if is_negative { '-' } else { '+' };
        let is_sign_first = template
            .digits_before_sign
            .is_some_and(|before| before != template.integer_digits);
        let sign = match is_negative {
            _ if template.has("MI") || template.has("SG") => Sign::None,
            _ if template.has("S") && is_sign_first => Sign::Leading(symbol),
            _ if template.has("S") => Sign::Trailing(symbol),
            true if template.has("PR") => Sign::Brackets('<', '>'),
            true => Sign::Leading('-'),
            false if is_unpadded => Sign::None,
            false if template.has("PR") => Sign::Brackets(' ', ' '),
            false => Sign::Leading(' '),
        };
        let last_needed = digits
            .find('.')
            .filter(|_| is_unpadded && template.has("."));
        let last_needed = last_needed.map(|_| {
            let significant = digits.trim_end_matches('0').len() - 1;
            let forced = template.last_zero.saturating_sub(padding);
            significant.max(forced.min(digits.len() - 1))
        });
        Self {
            template,
            digits,
            padding,
            is_negative,
            is_unpadded,
            sign,
            is_sign_open: false,
            last_needed,
            slot: 0,
            follows_digit: false,
            out: String::new(),
        }
    }

    fn finish(mut self) -> Result<String> {
        for token in &self.template.tokens {
            let (name, written) = match *token {
                Token::Pattern(name, written) => (name, written),
                Token::Text(character) => {
                    self.out.push(character);
                    continue;
                }
            };
            match name {
                // PostgreSQL's output ends where the three letters run out.
                "9" | "0" | "." if self.digits == NAN && self.slot == self.padding + NAN.len() => {
                    break;
                }
                "9" | "0" | "." => self.fill_slot(name == "0"),
                "," if self.follows_digit => self.out.push(','),
                "MI" | "SG" if self.is_negative => self.out.push('-'),
                "PL" | "SG" if !self.is_negative => self.out.push('+'),
                "," | "MI" | "PL" => self.blank(),
                "L" => self.out.push(' '),
                "TH" if !self.is_negative
                    && !self.template.has(".")
                    && !self.digits.starts_with('#') =>
                {
                    ensure!(
                        self.digits.ends_with(|last: char| last.is_ascii_digit()),
                        INVALID_TEXT_REPRESENTATION,
                        "\"{}\" is not a number",
                        self.digits
                    );
                    self.out += &ordinal_suffix(self.digits, written);
                }
                _ => {}
            }
        }
        Ok(self.out)
    }

    fn blank(&mut self) {
        self.out.extend((!self.is_unpadded).then_some(' '));
    }

    fn fill_slot(&mut self, is_forced: bool) {
        let template = self.template;
        let position = self.slot.checked_sub(self.padding);
        let is_zero_padded = template.first_zero.is_some_and(|first| first <= self.slot);
        // The zero of `0.5` is left out, but not that of `0.` with `FM`.
        let is_lone_zero = position == Some(0)
            && self.digits.starts_with('0')
            && template.first_zero.is_none()
            && template.decimals > 0;
        let ends_with_point = self
            .last_needed
            .is_some_and(|last| self.digits.as_bytes()[last] == b'.');
        if !self.is_sign_open
            && (position.is_some() || is_zero_padded)
            && (!is_lone_zero || ends_with_point)
        {
            self.is_sign_open = true;
            if let Sign::Leading(symbol) | Sign::Brackets(symbol, _) = self.sign {
                self.out.push(symbol);
            }
        }
        self.follows_digit = false;
        let is_dropped = self.last_needed.is_some() && position > self.last_needed && !is_forced;
        match position.map(|position| self.digits.as_bytes().get(position)) {
            None if is_zero_padded => self.digit('0'),
            None => self.blank(),
            Some(Some(b'.')) => self.out.push('.'),
            Some(None) => {}
            _ if is_dropped => {}
            _ if is_lone_zero && ends_with_point => self.out.push('0'),
            _ if is_lone_zero => self.blank(),
            Some(Some(digit)) => self.digit((*digit).into()),
        }
        self.slot += 1;
        let slots = template.integer_digits + template.decimals + usize::from(template.has("."));
        let last_slot = self
            .last_needed
            .map_or(slots, |last| self.padding + last + 1);
        if self.slot == last_slot
            && let Sign::Trailing(symbol) | Sign::Brackets(_, symbol) = self.sign
        {
            self.out.push(symbol);
        }
    }

    fn digit(&mut self, digit: char) {
        self.out.push(digit);
        self.follows_digit = true;
    }
}
