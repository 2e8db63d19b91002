//! The value of a variable. A [`Datum`] is immutable, so an array or a string that assignments
//! edit moves to a buffer, and is copied only when something reads it as a whole.

use std::sync::OnceLock;

use sql_types::{ArrayBuffer, Datum, MAX_VALUE_BYTES};

#[derive(Clone)]
pub(super) struct Value {
    /// Empty if the buffer has changed since the last read.
    whole: OnceLock<Datum>,
    buffer: Option<Box<Buffer>>,
}

#[derive(Clone)]
enum Buffer {
    Array(ArrayBuffer),
    Text(String),
}

impl From<Datum> for Value {
    fn from(value: Datum) -> Self {
        Self {
            whole: value.into(),
            buffer: None,
        }
    }
}

impl Value {
    /// The first read after an edit takes linear time.
    pub(super) fn get(&self) -> &Datum {
        self.whole.get_or_init(|| match self.buffer.as_deref() {
            Some(Buffer::Array(array)) => array.to_datum(),
            Some(Buffer::Text(text)) => text.as_str().into(),
            None => unreachable!("a value without a buffer is never edited"),
        })
    }

    /// An array followed by some NULLs, and their number, in constant time.
    pub(super) fn padded(&self) -> (Datum, usize) {
        match self.buffer.as_deref() {
            Some(Buffer::Array(array)) => (array.padded(), array.spare()),
            _ => (self.get().clone(), 0),
        }
    }

    /// Returns false if the value is NULL or empty, or if `edit` does. It is then unchanged.
    pub(super) fn edit_array(&mut self, edit: impl FnOnce(&mut ArrayBuffer) -> bool) -> bool {
        if self.buffer.is_none() {
            self.buffer = ArrayBuffer::new(self.get()).map(|array| Box::new(Buffer::Array(array)));
        }
        let Some(Buffer::Array(array)) = self.buffer.as_deref_mut() else {
            return false;
        };
        // This comes first, because the buffer would have to copy items that it shares.
        self.whole.take();
        edit(array)
    }

    /// Returns false if the value is NULL or would exceed the size limit. It is then unchanged.
    pub(super) fn append_text(&mut self, suffix: &str) -> bool {
        if self.buffer.is_none()
            && let Datum::Text(text) = self.get()
        {
            self.buffer = Some(Box::new(Buffer::Text(text.to_string())));
        }
        let Some(Buffer::Text(text)) = self.buffer.as_deref_mut() else {
            return false;
        };
        if size_of::<Datum>() + text.len() + suffix.len() > MAX_VALUE_BYTES {
            return false;
        }
        self.whole.take();
        text.push_str(suffix);
        true
    }
}
