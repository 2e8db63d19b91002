//! Rows for the `FT.*` commands. They name no keys; their handlers apply ACL key patterns.

use super::row::{Group, Row};
use crate::acl::Reach;
use crate::command::properties::{Attribute, Databases};
use crate::command::spec::Handler::Engine;
use crate::command::spec::{Category, Flags};

const READS: &[Flags] = &[Flags::READONLY, Flags::NOSCRIPT];
const DEFINES: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::NOSCRIPT, Flags::NO_MULTI];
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
            "name query [ADDSCORES] [LOAD count field...] [APPLY expression AS alias] [FILTER expression] [GROUPBY count field...] \
         [REDUCE function count [field] [AS alias]] [SORTBY count field...] [LIMIT offset count] [WITHCURSOR [COUNT count]] \
         [PARAMS count parameter...] [TIMEOUT milliseconds] [DIALECT dialect]",
            "Transforms, groups and sorts the documents that match a query.",
        ),
    Row::new("ft.aliasadd", 3, Engine)
        .about("7.4.0", "O(n) in the indexes and aliases")
        .flags(DEFINES)
        .attributes(&[Attribute::Audited])
        .databases(SELECTED_DATABASE)
        .says("alias name", "Gives a search index another name."),
    Row::new("ft.aliasdel", 2, Engine)
        .about("7.4.0", "O(n) in the indexes and aliases")
        .flags(&[Flags::WRITE, Flags::NOSCRIPT, Flags::NO_MULTI])
        .attributes(&[Attribute::Audited])
        .databases(SELECTED_DATABASE)
        .says("alias", "Removes an alias of a search index."),
    Row::new("ft.aliasupdate", 3, Engine)
        .about("7.4.0", "O(n) in the indexes and aliases")
        .flags(DEFINES)
        .attributes(&[Attribute::Audited])
        .databases(SELECTED_DATABASE)
        .says("alias name", "Points a new or existing alias at a search index."),
    Row::new("ft.alter", -6, Engine)
        .about("7.4.0", "O(1); the index is rebuilt in the background")
        .flags(DEFINES)
        .attributes(&[Attribute::Audited])
        .databases(SELECTED_DATABASE)
        .says("name SCHEMA ADD field (TAG | TEXT | NUMERIC | GEO | VECTOR) [argument...]", "Adds fields to a search index."),
    Row::new("ft.create", -5, Engine)
        .about("7.4.0", "O(1); existing keys are indexed in the background")
        .flags(DEFINES)
        .attributes(&[Attribute::Audited])
        .databases(SELECTED_DATABASE)
        .says(
            "name [ON (HASH | JSON)] [PREFIX count prefix...] [LANGUAGE language] [STOPWORDS count word...] \
         SCHEMA field (TAG | TEXT | NUMERIC | GEO | VECTOR) [argument...]",
            "Creates a search index over hashes or JSON documents.",
        ),
    Row::container("ft.cursor", "7.4.0", CURSOR).says("", "Reads and deletes the cursors of aggregations."),
    Row::new("ft.dropindex", -2, Engine)
        .about("7.4.0", "O(1), or O(n) in the documents with DD")
        .flags(&[Flags::WRITE, Flags::NOSCRIPT, Flags::NO_MULTI])
        .categories(&[Category::Dangerous])
        .attributes(&[Attribute::Audited, Attribute::ReadsIndex])
        .databases(SELECTED_DATABASE)
        .says("name [DD]", "Deletes a search index, and with DD also its documents."),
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
            "name query [NOCONTENT] [VERBATIM] [WITHSCORES] [RETURN count field...] [HIGHLIGHT] [SUMMARIZE] [SORTBY field [ASC | DESC]] \
         [LIMIT offset count] [PARAMS count parameter...] [TIMEOUT milliseconds] [DIALECT dialect]",
            "Returns the documents that match a query or are nearest to a vector.",
        ),
    Row::new("ft.tagvals", -3, Engine)
        .about("7.4.0", "O(n) in the documents, in slices")
        .flags(READS)
        .attributes(&[Attribute::ReadsIndex])
        .databases(SELECTED_DATABASE)
        .says("name field [_PARTIAL partitions]", "Lists the distinct tags of a field. The option is internal."),
];

const CURSOR: &[Row] = &[
    Row::new("ft.cursor|del", 4, Engine)
        .about("7.4.0", "O(n) in the unread rows")
        .flags(READS)
        .databases(SELECTED_DATABASE)
        .says("name cursor", "Deletes a cursor."),
    Row::help("ft.cursor|help", "7.4.0"),
    Row::new("ft.cursor|read", -4, Engine)
        .about("7.4.0", "O(n) in the returned rows")
        .flags(READS)
        .databases(SELECTED_DATABASE)
        .says("name cursor [COUNT count]", "Returns the next rows of a cursor."),
];
