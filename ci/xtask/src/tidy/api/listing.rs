//! The listing of a public API, and its text format.
//!
//! ```text
//! shards::Slot: exhaustive struct       a path and its signature
//!   .0: u16                             the members of that type
//!   ::of(): fn(&[u8]) -> Slot
//!   impl Clone | Copy
//! shards::slot::Slot: = shards::Slot    another path to the type
//! ?Cursor: struct                       a type without a stable path, which a signature exposes
//! ```
//!
//! `exhaustive` means that users can match the item exhaustively or build it with a literal, and
//! `unit` that it also has no braces.

use std::collections::BTreeMap;
use std::fmt;

use proc_macro2::Span;

/// Starts the signature of a further path to a type.
pub(super) const SAME_AS: &str = "= ";
/// Ends the signature of a type alias that does less than a `pub use`: it can neither import
/// variants nor call a constructor.
pub(super) const BY_ALIAS: &str = " (type alias)";
/// Starts the name of a type without a stable path.
pub(super) const UNNAMEABLE: &str = "?";
/// Starts the name of a member that is a trait impl.
pub(super) const IMPL: &str = " impl ";

/// Entries by path.
#[derive(Default)]
pub(super) struct Listing(pub(super) BTreeMap<String, Entry>);

#[derive(Default)]
pub(super) struct Entry {
    pub(super) signature: String,
    pub(super) members: Vec<Member>,
    pub(super) location: Location,
}

#[derive(Default)]
pub(super) struct Member {
    /// What follows the type's path: `.field`, `::method()`, `::Variant`, `::Variant.field` or
    /// ` impl Trait`.
    pub(super) name: String,
    pub(super) signature: String,
    pub(super) location: Location,
}

/// Empty in a listing that was parsed from text.
#[derive(Clone, Default)]
pub(super) struct Location {
    pub(super) file: String,
    pub(super) line: usize,
}

impl Location {
    /// The location of `span` in the same file.
    pub(super) fn at(&self, span: Span) -> Location {
        Location {
            file: self.file.clone(),
            line: span.start().line,
        }
    }
}

impl Entry {
    pub(super) fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// The path under which the type's members are listed, if it is not this entry's.
    pub(super) fn same_as(&self) -> Option<&str> {
        Some(
            self.signature
                .strip_prefix(SAME_AS)?
                .trim_end_matches(BY_ALIAS),
        )
    }
}

impl Listing {
    pub(super) fn parse(text: &str) -> Result<Listing, String> {
        let mut entries: Vec<(String, Entry)> = Vec::new();
        for line in text.lines() {
            let malformed = || format!("malformed line in the API listing: {line}");
            let split = || {
                line.trim_start()
                    .split_once(": ")
                    .map(|(name, rest)| (name.to_string(), rest.to_string()))
                    .ok_or_else(malformed)
            };
            if !line.starts_with(' ') {
                let (path, signature) = split()?;
                entries.push((
                    path,
                    Entry {
                        signature,
                        ..Entry::default()
                    },
                ));
                continue;
            }
            let members = &mut entries.last_mut().ok_or_else(malformed)?.1.members;
            if let Some(traits) = line[1..].strip_prefix(IMPL) {
                members.extend(traits.split(" | ").map(|name| Member {
                    name: format!("{IMPL}{name}"),
                    ..Member::default()
                }));
            } else {
                let (name, signature) = split()?;
                members.push(Member {
                    name,
                    signature,
                    ..Member::default()
                });
            }
        }
        Ok(Listing(entries.into_iter().collect()))
    }
}

impl fmt::Display for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (path, entry) in &self.0 {
            writeln!(f, "{path}: {}", entry.signature)?;
            let mut traits = Vec::new();
            for member in &entry.members {
                match member.name.strip_prefix(IMPL) {
                    Some(name) => traits.push(name),
                    None => writeln!(f, "  {}: {}", member.name, member.signature)?,
                }
            }
            if !traits.is_empty() {
                writeln!(f, " {IMPL}{}", traits.join(" | "))?;
            }
        }
        Ok(())
    }
}
