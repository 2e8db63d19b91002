//! Rows for the `FT.*` commands. They name no keys; their handlers apply ACL key patterns.

use super::row::{Group, Row};
use crate::acl::Reach;
use crate::command::properties::{Attribute, Databases};
use crate::command::spec::Handler::Engine;
use crate::command::spec::{Category, Flags};

const READS: &[Flags] = &[Flags::READONLY, Flags::NOSCRIPT];
const SELECTED_DATABASE: Databases = |_, db| vec![Reach::Current(db)];

pub(super) const GROUP: Group = Group { name: "search", categories: &[], rows: COMMANDS };

/// In alphabetical order.
const COMMANDS: &[Row] = &[
    Row::new("ft._list", 1, Engine)
        .about("7.4.0", "O(n) in the indexes")
        .flags(READS)
        .databases(SELECTED_DATABASE)
        .says("", "Lists the search indexes of the selected namespace."),
    Row::new("ft.aggregate", -3, Engine)
        .about("7.4.0", "O(n) in the candidate documents, in slices")
        .flags(READS)
        .attributes(&[Attribute::ReadsIndex])
        .databases(SELECTED_DATABASE)
        .says(
            "name query [LOAD count field...] [GROUPBY count field...] [REDUCE function count [field] [AS alias]] [SORTBY count field...] \
         [LIMIT offset count] [PARAMS count parameter...] [TIMEOUT milliseconds]",
            "Groups, reduces and sorts the hashes that match a query.",
        ),
    Row::new("ft.create", -5, Engine)
        .about("7.4.0", "O(1); existing keys are indexed in the background")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::NOSCRIPT, Flags::NO_MULTI])
        .attributes(&[Attribute::Audited])
        .databases(SELECTED_DATABASE)
        .says(
            "name [PREFIX count prefix...] SCHEMA field (TAG | TEXT | NUMERIC | VECTOR) [argument...]",
            "Creates a search index over hashes.",
        ),
    Row::new("ft.dropindex", -2, Engine)
        .about("7.4.0", "O(1), or O(n) in the documents with DD")
        .flags(&[Flags::WRITE, Flags::NOSCRIPT, Flags::NO_MULTI])
        .categories(&[Category::Dangerous])
        .attributes(&[Attribute::Audited, Attribute::ReadsIndex])
        .databases(SELECTED_DATABASE)
        .says("name [DD]", "Deletes a search index, and with DD also its hashes."),
    Row::new("ft.info", -2, Engine)
        .about("7.4.0", "O(n) in the fields")
        .flags(READS)
        .databases(SELECTED_DATABASE)
        .says("name [_PARTIAL partitions]", "Returns the definition, size and progress of a search index. The option is internal."),
    Row::new("ft.search", -3, Engine)
        .about("7.4.0", "O(n) in the candidate documents, in slices")
        .flags(READS)
        .attributes(&[Attribute::ReadsIndex])
        .databases(SELECTED_DATABASE)
        .says(
            "name query [NOCONTENT] [RETURN count field...] [SORTBY field [ASC | DESC]] [LIMIT offset count] [PARAMS count parameter...] \
         [TIMEOUT milliseconds]",
            "Returns the hashes that match a query or are nearest to a vector.",
        ),
];
