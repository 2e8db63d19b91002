//! The errors of search commands that have no code, as in Redis.

use std::fmt;

/// A missing or conflicting index, alias or cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchError {
    /// The index does not exist.
    UnknownIndex,
    /// The same for `FT.DROPINDEX`, where Redis capitalizes it differently.
    UnknownIndexToDrop,
    /// The index for a new alias does not exist.
    UnknownAliasTarget,
    /// The index name is taken.
    IndexExists,
    /// The alias is taken.
    AliasExists,
    /// The alias is the name of an index.
    AliasIsIndex,
    /// The alias does not exist.
    UnknownAlias,
    /// The cursor to read does not exist.
    UnknownCursor(u64),
    /// The cursor to delete does not exist.
    UnknownCursorToDelete,
}

const WITHOUT_FIELDS: [SearchError; 8] = [
    SearchError::UnknownIndex,
    SearchError::UnknownIndexToDrop,
    SearchError::UnknownAliasTarget,
    SearchError::IndexExists,
    SearchError::AliasExists,
    SearchError::AliasIsIndex,
    SearchError::UnknownAlias,
    SearchError::UnknownCursorToDelete,
];

impl SearchError {
    /// The first word, which stands where other errors have their code, and the rest.
    pub fn words(self) -> (&'static str, String) {
        let (first, rest) = self.opening();
        match self {
            SearchError::UnknownCursor(id) => (first, format!("{rest}{id}")),
            _ => (first, rest.to_owned()),
        }
    }

    pub(super) fn parse(text: &str) -> Option<SearchError> {
        let words = text.split_once(' ')?;
        let (first, rest) = SearchError::UnknownCursor(0).opening();
        if words.0 == first
            && let Some(id) = words.1.strip_prefix(rest)
        {
            return id.parse().ok().map(SearchError::UnknownCursor);
        }
        WITHOUT_FIELDS
            .into_iter()
            .find(|error| error.opening() == words)
    }

    /// The text before any field.
    fn opening(self) -> (&'static str, &'static str) {
        match self {
            SearchError::UnknownIndex => ("Unknown", "index name"),
            SearchError::UnknownIndexToDrop => ("Unknown", "Index name"),
            SearchError::UnknownAliasTarget => {
                ("Unknown", "index name (or name is an alias itself)")
            }
            SearchError::IndexExists => ("Index", "already exists"),
            SearchError::AliasExists => ("Alias", "already exists"),
            SearchError::AliasIsIndex => ("Alias", "conflicts with an existing index name"),
            SearchError::UnknownAlias => ("Alias", "does not exist"),
            SearchError::UnknownCursor(_) => ("Cursor", "not found, id: "),
            SearchError::UnknownCursorToDelete => ("Cursor", "does not exist"),
        }
    }
}

impl fmt::Display for SearchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, rest) = self.words();
        write!(f, "{first} {rest}")
    }
}
