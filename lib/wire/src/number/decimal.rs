//! Finds the shortest decimal number that parses back to a float.
//!
//! The digits are those of `core::fmt`. The `ryu` and `zmij` crates would change replies: of two
//! equally close candidates they choose the even one, where `core::fmt` chooses the larger.

use std::fmt::Write;

/// The number `significand * 10^scale`. The significand does not end in a zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decimal {
    pub(super) significand: u64,
    pub(super) scale: i32,
}

impl Decimal {
    /// `value` must be positive and finite.
    pub(super) fn shortest(value: f64) -> Decimal {
        Decimal::by_integers(value).unwrap_or_else(|| Decimal::by_formatting(value))
    }

    /// Computes the result exactly in 128 bits. `None` unless `2^-20 <= value < 2^52`.
    fn by_integers(value: f64) -> Option<Decimal> {
        const STORED_BITS: u32 = f64::MANTISSA_DIGITS - 1;
        /// The float below a power of two is closer than the one above. Up to this limit that does
        /// not matter, because a power of two is itself a candidate that ends in a zero.
        const FRACTION_BITS_MAX: u32 = 72;
        // The value is `mantissa / 2^fraction_bits`.
        let mantissa = value.to_bits() & ((1 << STORED_BITS) - 1) | 1 << STORED_BITS;
        let fraction_bits = 1075_u32.checked_sub((value.to_bits() >> STORED_BITS) as u32)?;
        if !(1..=FRACTION_BITS_MAX).contains(&fraction_bits) {
            return None;
        }
        // With this many decimal places, adjacent floats are between one and ten units apart.
        // 1233 / 4096 approximates log10(2).
        let places = ((fraction_bits * 1233) >> 12) + 1;
        // These are in units of the last place, with `shift` bits after the binary point.
        let shift = fraction_bits + 1 - places;
        let half_gap = u128::from(5_u64.pow(places));
        let center = u128::from(2 * mantissa) * half_gap;
        // The candidates lie between the midpoints to the adjacent floats. Those are odd multiples
        // of `2^-shift`, so no candidate is on a boundary.
        let lowest = ((center - half_gap) >> shift) as u64 + 1;
        let highest = ((center + half_gap) >> shift) as u64;
        // At most one candidate ends in a zero, and it is the shortest.
        if highest / 10 * 10 >= lowest {
            return Some(Decimal::trimmed(highest / 10, 1 - places as i32));
        }
        let nearest = ((center >> (shift - 1)) as u64).div_ceil(2);
        Some(Decimal {
            significand: nearest,
            scale: -(places as i32),
        })
    }

    /// Removes up to 15 trailing zeros.
    fn trimmed(mut significand: u64, mut scale: i32) -> Decimal {
        for (zeros, power) in [(8, 100_000_000), (4, 10_000), (2, 100), (1, 10)] {
            if significand.is_multiple_of(power) {
                significand /= power;
                scale += zeros;
            }
        }
        Decimal { significand, scale }
    }

    fn by_formatting(value: f64) -> Decimal {
        let mut parsed = Scientific::default();
        write!(parsed, "{value:e}").expect("the parser accepts any text");
        let exponent = if parsed.is_exponent_negative {
            -parsed.exponent
        } else {
            parsed.exponent
        };
        Decimal {
            significand: parsed.significand,
            scale: exponent - (parsed.digit_count - 1),
        }
    }
}

/// Parses `{:e}` output as it is written, without allocating.
#[derive(Default)]
struct Scientific {
    significand: u64,
    digit_count: i32,
    exponent: i32,
    is_exponent_negative: bool,
    is_in_exponent: bool,
}

impl Write for Scientific {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        for byte in text.bytes() {
            match byte {
                b'e' => self.is_in_exponent = true,
                b'-' => self.is_exponent_negative = true,
                b'0'..=b'9' if self.is_in_exponent => {
                    self.exponent = self.exponent * 10 + i32::from(byte - b'0');
                }
                b'0'..=b'9' => {
                    self.significand = self.significand * 10 + u64::from(byte - b'0');
                    self.digit_count += 1;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn check(value: f64) {
        let expected = Decimal::by_formatting(value);
        assert_eq!(Decimal::shortest(value), expected, "{value:e}");
    }

    #[test]
    fn matches_formatting_around_powers() {
        let of_two = (-30..60).map(|exponent| 2f64.powi(exponent));
        let of_ten = (-9..18).map(|exponent| format!("1e{exponent}").parse().unwrap());
        for power in of_two.chain(of_ten) {
            check(power.next_down());
            check(power);
            check(power.next_up());
        }
    }

    #[test]
    fn tie_goes_to_the_larger_candidate() {
        let value = (1u64 << 50) as f64 + 0.25;
        let expected = Decimal {
            significand: (10 << 50) + 3,
            scale: -1,
        };
        assert_eq!(Decimal::by_integers(value), Some(expected));
        check(value);
    }

    proptest! {
        /// Mantissas that end in zeros give the ties.
        #[test]
        fn matches_formatting_at_every_exponent(bits in 0..1u64 << 52, zeros in 0..52) {
            for exponent in 1000..1078 {
                check(f64::from_bits(exponent << 52 | bits));
                check(f64::from_bits(exponent << 52 | bits >> zeros << zeros));
            }
        }

        #[test]
        fn matches_formatting_of_short_decimals(digits in 1..10_000_000u32) {
            for scale in -14..10 {
                check(format!("{digits}e{scale}").parse().unwrap());
            }
        }
    }
}
