//! Builds a request argument by argument. A request is an array of bulk strings, so this uses
//! [`Reply`].

use crate::number::Digits;
use crate::reply::{Proto, Reply};

/// The encoded arguments of a request, or of a part of one, whose count is not known in advance.
#[derive(Default)]
pub struct ArgList {
    count: usize,
    encoded: Vec<u8>,
}

impl ArgList {
    /// A list that starts with `args`.
    pub fn of(args: &[&str]) -> ArgList {
        /// Holds most requests without growing.
        const CAPACITY_BYTES: usize = 256;
        let mut list = ArgList {
            count: 0,
            encoded: Vec::with_capacity(CAPACITY_BYTES),
        };
        for arg in args {
            list.push(arg);
        }
        list
    }

    /// Adds one argument.
    #[inline]
    pub fn push(&mut self, arg: impl AsRef<[u8]>) {
        self.push_bytes(arg.as_ref());
    }

    /// Not generic, so that it is compiled at this crate's optimization level.
    fn push_bytes(&mut self, arg: &[u8]) {
        Reply::new(&mut self.encoded, Proto::Resp2).bulk(arg);
        self.count += 1;
    }

    /// Adds all arguments of `other`.
    pub fn append(&mut self, other: &ArgList) {
        self.encoded.extend_from_slice(&other.encoded);
        self.count += other.count;
    }

    /// The number of arguments.
    #[inline]
    pub fn count(&self) -> usize {
        self.count
    }

    /// The encoded size of the arguments.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.encoded.len()
    }

    /// The complete request. It has no spare capacity, so it converts to a shared buffer without
    /// another allocation.
    pub fn request(&self) -> Vec<u8> {
        let count = Digits::of_u64(self.count as u64);
        [b"*", count.as_bytes(), b"\r\n", &self.encoded].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::put_request;

    #[test]
    fn a_list_encodes_like_a_whole_request() {
        let long = "x".repeat(300);
        let mut list = ArgList::of(&["SET", ""]);
        list.append(&ArgList::of(&["a\r\nb"]));
        list.push(&long);
        let expected = format!("*4\r\n$3\r\nSET\r\n$0\r\n\r\n$4\r\na\r\nb\r\n$300\r\n{long}\r\n");
        assert_eq!(list.request(), expected.as_bytes());
        assert_eq!(list.count(), 4);
        assert_eq!(list.size_bytes(), expected.len() - "*4\r\n".len());

        let mut whole = Vec::new();
        put_request(&mut whole, &[b"SET", b"", b"a\r\nb", long.as_bytes()]);
        assert_eq!(whole, expected.as_bytes());
    }
}
