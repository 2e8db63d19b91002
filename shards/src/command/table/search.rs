//! Rows for the `FT.*` commands. They name no keys; their handlers apply ACL key patterns.

use crate::command::spec::Handler::Engine;
use crate::command::spec::{Category, Command, Flags};

const READS: &[Flags] = &[Flags::READONLY, Flags::NOSCRIPT];

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("ft._list", 1, Engine)
        .about("search", "7.4.0", "O(n) in the indexes")
        .flags(READS)
        .says("", "Lists the search indexes of the selected namespace."),
    Command::new("ft.aggregate", -3, Engine).about("search", "7.4.0", "O(n) in the candidate documents, in slices").flags(READS).says(
        "name query [LOAD count field...] [GROUPBY count field...] [REDUCE function count [field] [AS alias]] [SORTBY count field...] \
         [LIMIT offset count] [PARAMS count parameter...] [TIMEOUT milliseconds]",
        "Groups, reduces and sorts the hashes that match a query.",
    ),
    Command::new("ft.create", -5, Engine)
        .about("search", "7.4.0", "O(1); existing keys are indexed in the background")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::NOSCRIPT, Flags::NO_MULTI])
        .says(
            "name [PREFIX count prefix...] SCHEMA field (TAG | TEXT | NUMERIC | VECTOR) [argument...]",
            "Creates a search index over hashes.",
        ),
    Command::new("ft.dropindex", -2, Engine)
        .about("search", "7.4.0", "O(1), or O(n) in the documents with DD")
        .flags(&[Flags::WRITE, Flags::NOSCRIPT, Flags::NO_MULTI])
        .categories(&[Category::Dangerous])
        .says("name [DD]", "Deletes a search index, and with DD also its hashes."),
    Command::new("ft.info", -2, Engine)
        .about("search", "7.4.0", "O(n) in the fields")
        .flags(READS)
        .says("name [_PARTIAL partitions]", "Returns the definition, size and progress of a search index. The option is internal."),
    Command::new("ft.search", -3, Engine).about("search", "7.4.0", "O(n) in the candidate documents, in slices").flags(READS).says(
        "name query [NOCONTENT] [RETURN count field...] [SORTBY field [ASC | DESC]] [LIMIT offset count] [PARAMS count parameter...] \
         [TIMEOUT milliseconds]",
        "Returns the hashes that match a query or are nearest to a vector.",
    ),
];
