//! The settings that limit a query's memory and temporary files.

use super::Context;

/// A query's temporary file may be this many times its memory limit.
const SPILL_FACTOR: usize = 16;

impl Context {
    /// A setting in bytes. `None` if it is negative or invalid.
    pub fn size_hint(&self, name: &str) -> Option<usize> {
        parse_size(self.hint(name))
    }

    /// The most that one query or one stored result may spill.
    pub fn temp_file_limit(&self) -> usize {
        let limit = self.memory().limit().saturating_mul(SPILL_FACTOR);
        let own = self.size_hint("temp_file_limit");
        own.map_or(limit, |own| own.min(limit))
    }
}

/// Reads a size in PostgreSQL's units. A bare number counts kilobytes.
fn parse_size(text: &str) -> Option<usize> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let shift = [
        ("B", 0),
        ("", 10),
        ("kB", 10),
        ("MB", 20),
        ("GB", 30),
        ("TB", 40),
    ]
    .iter()
    .find(|(name, _)| *name == unit.trim())?
    .1;
    let number: f64 = number.trim().parse().ok()?;
    (number >= 0.0).then_some((number * (1_u64 << shift) as f64) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_postgresql_units() {
        let sizes = ["64", "1.5 MB", "2GB", "-1", "4mb", ""].map(parse_size);
        assert_eq!(
            sizes,
            [
                Some(64 << 10),
                Some(3 << 19),
                Some(2 << 30),
                None,
                None,
                None
            ]
        );
    }
}
