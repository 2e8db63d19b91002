//! The value that a column has in the rows that were stored before it was added.
//!
//! [`Column`] is released and cannot get a field, so the value travels in front of the comment,
//! between NULs, which no comment has. Code that shows or changes a comment must use these methods.
//! The stored record of a table has the two apart.

use sql_types::codec;
use sql_types::internal::Datum;

use crate::metadata::Column;

#[doc(hidden)]
impl Column {
    fn annotations(&self) -> (Option<&str>, Option<&str>) {
        match self
            .comment
            .as_deref()
            .and_then(|text| text.strip_prefix('\0')?.split_once('\0'))
        {
            Some((missing, comment)) => (
                Some(missing),
                Some(comment).filter(|comment| !comment.is_empty()),
            ),
            None => (None, self.comment.as_deref()),
        }
    }

    fn annotate(missing: Option<&str>, comment: Option<&str>) -> Option<String> {
        missing
            .map(|missing| format!("\0{missing}\0{}", comment.unwrap_or_default()))
            .or(comment.map(String::from))
    }

    /// Set by `COMMENT ON`.
    pub fn description(&self) -> Option<&str> {
        self.annotations().1
    }

    /// Keeps the missing value.
    pub fn set_description(&mut self, comment: Option<&str>) {
        self.comment = Self::annotate(self.annotations().0, comment);
    }

    /// The missing value in the row encoding, as hexadecimal digits.
    pub fn encoded_missing_value(&self) -> Option<&str> {
        self.annotations().0
    }

    /// Keeps the description.
    pub fn set_encoded_missing_value(&mut self, encoded: Option<&str>) {
        self.comment = Self::annotate(encoded, self.description());
    }

    /// `None` if the column has none, or if it cannot be decoded.
    pub fn missing_value(&self) -> Option<Datum> {
        let value =
            codec::decode_value(&mut &hex::decode(self.encoded_missing_value()?).ok()?[..]).ok()?;
        Some(if self.ty.user_type().is_some() {
            self.ty.restore(&value)
        } else {
            value
        })
    }

    /// NULL removes it.
    pub fn set_missing_value(&mut self, value: &Datum) {
        let mut bytes = Vec::new();
        codec::encode_value(&self.ty.to_stored(value), &mut bytes);
        self.set_encoded_missing_value((!value.is_null()).then(|| hex::encode(bytes)).as_deref());
    }
}
