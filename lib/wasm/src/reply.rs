//! Builds a function's reply as RESP, and reads the simple replies of commands.

use crate::MEMORY_BYTES_MAX;

const DEPTH_MAX: usize = 32;

/// A reply that is not an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scalar<'a> {
    /// A null string or array.
    Null,
    /// A string, a status, an error or the digits of an integer.
    Bytes(&'a [u8]),
}

impl<'a> Scalar<'a> {
    /// Reads one whole RESP2 reply. `None` for an array.
    pub fn of(reply: &'a [u8]) -> Option<Scalar<'a>> {
        let (line, rest) = split_line(reply)?;
        match line {
            b"$-1" | b"*-1" => Some(Scalar::Null),
            [b'$', ..] => rest.strip_suffix(b"\r\n").map(Scalar::Bytes),
            [b':' | b'+' | b'-', text @ ..] => Some(Scalar::Bytes(text)),
            _ => None,
        }
    }
}

fn split_line(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = input.iter().position(|byte| *byte == b'\r')?;
    Some((&input[..end], input.get(end + 2..)?))
}

/// A reply in progress. It holds exactly one value, which may be an array.
#[derive(Default)]
pub(crate) struct Reply {
    pub(crate) bytes: Vec<u8>,
    resp3: bool,
    /// The number of missing elements of each unfinished array, outermost first.
    open: Vec<u32>,
}

type Written = Result<(), &'static str>;

impl Reply {
    pub(crate) fn reset(&mut self, resp3: bool) {
        self.bytes.clear();
        self.open.clear();
        self.resp3 = resp3;
    }

    pub(crate) fn null(&mut self) -> Written {
        self.begin_value(0).map(|()| self.put_null())
    }

    pub(crate) fn integer(&mut self, value: i64) -> Written {
        self.begin_value(0).map(|()| self.put_line(b':', value))
    }

    pub(crate) fn string(&mut self, value: &[u8]) -> Written {
        self.begin_value(value.len())?;
        self.put_line(b'$', value.len() as i64);
        self.bytes.extend_from_slice(value);
        self.bytes.extend_from_slice(b"\r\n");
        Ok(())
    }

    pub(crate) fn array(&mut self, length: u32) -> Written {
        self.begin_value(0)?;
        self.put_line(b'*', length.into());
        self.open.push(length);
        if self.open.len() > DEPTH_MAX {
            Err("the reply's arrays are nested more than 32 deep")
        } else {
            Ok(())
        }
    }

    /// Adds a command's RESP2 reply as one value.
    pub(crate) fn forward(&mut self, mut reply: &[u8]) -> Written {
        self.begin_value(reply.len())?;
        while let Some((line, rest)) = split_line(reply) {
            let length = line
                .strip_prefix(b"$")
                .and_then(|digits| str::from_utf8(digits).ok()?.parse::<usize>().ok());
            let (item, after) =
                reply.split_at(reply.len() - rest.len() + length.map_or(0, |length| length + 2));
            if matches!(line, b"$-1" | b"*-1") {
                self.put_null()
            } else {
                self.bytes.extend_from_slice(item)
            }
            reply = after;
        }
        Ok(())
    }

    pub(crate) fn finish(&self) -> Written {
        if self.open.iter().all(|missing| *missing == 0) {
            Ok(())
        } else {
            Err("the reply has fewer elements than reply_array announced")
        }
    }

    fn begin_value(&mut self, bytes: usize) -> Written {
        while self.open.pop_if(|missing| *missing == 0).is_some() {}
        match self.open.last_mut() {
            Some(missing) => *missing -= 1,
            None if self.bytes.is_empty() => {}
            None => {
                return Err("the reply is already complete; use reply_array for several values");
            }
        }
        if self.bytes.len() + bytes > MEMORY_BYTES_MAX {
            Err("the reply exceeds 64 MiB")
        } else {
            Ok(())
        }
    }

    fn put_null(&mut self) {
        self.bytes
            .extend_from_slice(if self.resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    fn put_line(&mut self, kind: u8, number: i64) {
        self.bytes.push(kind);
        self.bytes.extend_from_slice(
            number
                .format_into(&mut core::fmt::NumBuffer::new())
                .as_bytes(),
        );
        self.bytes.extend_from_slice(b"\r\n");
    }
}
