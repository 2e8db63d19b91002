//! Converts between etcd's permissions and the key rules of an ACL role, such as `%R~/config/*`.

use crate::store::pb::{self, permission::Type};
use tonic::Status;

const SPECIAL: &[u8] = b"*?[]\\";
/// As a key and as the end of a range, this makes the range unbounded.
const ALL: &[u8] = b"\0";
const ACCESSES: [(Type, &[u8]); 3] = [
    (Type::Read, b"%R~"),
    (Type::Write, b"%W~"),
    (Type::Readwrite, b"~"),
];

/// The glob pattern for a key or a prefix.
pub(super) fn pattern(key: &[u8], range_end: &[u8]) -> Result<Vec<u8>, Status> {
    if (key.is_empty() || key == ALL) && range_end == ALL {
        return Ok(b"*".to_vec());
    } else if key.is_empty() || !(range_end.is_empty() || range_end == prefix_end(key)) {
        return Err(Status::invalid_argument(
            "a permission must be for one key or for a prefix; other ranges are not supported",
        ));
    } else if key.iter().any(|byte| *byte <= b' ') {
        return Err(Status::invalid_argument(
            "the key of a permission cannot contain spaces or control characters",
        ));
    }
    let escaped = key.iter().flat_map(|byte| {
        SPECIAL
            .contains(byte)
            .then_some(b'\\')
            .into_iter()
            .chain([*byte])
    });
    Ok(escaped
        .chain((!range_end.is_empty()).then_some(b'*'))
        .collect())
}

pub(super) fn rule(access: Type, pattern: &[u8]) -> Vec<u8> {
    [ACCESSES[access as usize].1, pattern].concat()
}

/// A rule's access and pattern.
pub(super) fn split(rule: &[u8]) -> (Type, &[u8]) {
    ACCESSES
        .iter()
        .find_map(|(access, prefix)| Some((*access, rule.strip_prefix(*prefix)?)))
        .unwrap_or((Type::Readwrite, rule))
}

/// A pattern that is neither a key nor a prefix is shown as it is written.
pub(super) fn permission(rule: &[u8]) -> pb::Permission {
    let (access, pattern) = split(rule);
    let mut key = Vec::new();
    let mut bytes = pattern.iter();
    let range_end = loop {
        match bytes.next() {
            None => break Vec::new(),
            Some(b'*') if bytes.len() == 0 => break prefix_end(&key),
            Some(b'\\') => key.extend(bytes.next()),
            Some(b'*' | b'?' | b'[') => {
                key = pattern.to_vec();
                break Vec::new();
            }
            Some(byte) => key.push(*byte),
        }
    };
    pb::Permission {
        perm_type: access.into(),
        key: if key.is_empty() {
            ALL.into()
        } else {
            key.into()
        },
        range_end: range_end.into(),
    }
}

fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    prefix.iter().rposition(|byte| *byte < 0xff).map_or_else(
        || ALL.to_vec(),
        |last| [&prefix[..last], &[prefix[last] + 1]].concat(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_prefixes_survive_the_conversion() {
        let cases: [(&[u8], &[u8], &[u8]); 5] = [
            (b"/a", b"", b"%R~/a"),
            (b"/a/", b"/a0", b"%R~/a/*"),
            (b"a*[", b"", b"%R~a\\*\\["),
            (b"\\\xff", b"]", b"%R~\\\\\xff*"),
            (ALL, ALL, b"%R~*"),
        ];
        for (key, range_end, expected) in cases {
            assert_eq!(
                rule(Type::Read, &pattern(key, range_end).unwrap()),
                expected
            );
            assert_eq!(
                permission(expected),
                pb::Permission {
                    perm_type: 0,
                    key: key.into(),
                    range_end: range_end.into()
                }
            );
        }
        assert!(
            [("a", "c"), ("a", "\0"), ("", ""), ("a b", "")]
                .iter()
                .all(|(key, end)| pattern(key.as_bytes(), end.as_bytes()).is_err())
        );
        assert_eq!(permission(b"~a*b").key, "a*b");
    }
}
