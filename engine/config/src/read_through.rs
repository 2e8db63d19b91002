//! The setting `read-through-prefixes`, which names the sinks that a server must not run without.

use std::fmt;
use std::str::FromStr;

const PREFIXES_MAX: usize = 256;
const DEFAULT_NAMESPACE: &str = "0";

/// Key prefixes that are unusable until they have a read-through sink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadThroughPrefixes(Vec<String>);

impl ReadThroughPrefixes {
    /// Each prefix, after the name or number of its namespace.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|word| split(word))
    }
}

fn split(word: &str) -> (&str, &str) {
    word.split_once('=').unwrap_or((DEFAULT_NAMESPACE, word))
}

impl FromStr for ReadThroughPrefixes {
    type Err = String;

    fn from_str(text: &str) -> Result<ReadThroughPrefixes, String> {
        let words = Vec::from_iter(text.split_ascii_whitespace().map(str::to_owned));
        if words.len() > PREFIXES_MAX {
            return Err(format!("expected at most {PREFIXES_MAX} prefixes"));
        }
        for word in &words {
            let (namespace, prefix) = split(word);
            let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            if namespace.is_empty() || !namespace.bytes().all(is_name) {
                return Err(format!(
                    "'{}' does not start with a namespace; write 0= before a prefix that has =",
                    word.escape_debug()
                ));
            }
            if prefix.ends_with('*') {
                return Err(format!(
                    "'{}' is a pattern; omit the *",
                    prefix.escape_debug()
                ));
            }
        }
        Ok(ReadThroughPrefixes(words))
    }
}

impl fmt::Display for ReadThroughPrefixes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_may_name_its_namespace() {
        let prefixes: ReadThroughPrefixes = " cart:  shop=id=7: 2=".parse().unwrap();
        let expected = [("0", "cart:"), ("shop", "id=7:"), ("2", "")];
        assert_eq!(Vec::from_iter(prefixes.iter()), expected);
        assert_eq!(prefixes.to_string().parse(), Ok(prefixes));
        for invalid in ["=cart:", "user:id=", "cart:*", &"a ".repeat(257)] {
            assert!(invalid.parse::<ReadThroughPrefixes>().is_err(), "{invalid}");
        }
    }
}
