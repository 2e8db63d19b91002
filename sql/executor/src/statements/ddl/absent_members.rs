//! The members that PostgreSQL's extensions have and ours lack, such as the support functions of
//! their indexes. A dump names each one that `GRANT ... ON ALL FUNCTIONS IN SCHEMA` has covered.

use sql_syntax::ast::{self, Node};

use super::Editor;

/// The names by extension. `*` at either end stands for any text. A name may also have overloads
/// that exist.
const PATTERNS: [(&str, &str); 12] = [
    ("btree_gin", "gin_*"),
    ("btree_gist", "gbt* *_dist"),
    ("citext", "citext* textic* min max"),
    ("fuzzystrmatch", "metaphone"),
    (
        "hstore",
        "hstore* ghstore* gin_* hs_* fetchval slice_array isexists isdefined exists_* tconvert",
    ),
    (
        "ltree",
        "ltree* _ltree* lquery_* ltxtq_* _ltxtq_* _lt_q_* _ltq_* lt_q_* ltq_*",
    ),
    ("pg_stat_statements", "pg_stat_statements*"),
    ("pg_trgm", "gtrgm* gin_* *_op *_dist"),
    (
        "pgcrypto",
        "armor dearmor decrypt* encrypt* pgp_* gen_random_uuid",
    ),
    ("tsm_system_rows", "system_rows"),
    ("unaccent", "unaccent_*"),
    (
        "vector",
        "vector* halfvec* sparsevec* array_to_* hnsw* ivfflat* *_distance inner_product l2_*",
    ),
];

fn matches(pattern: &str, name: &str) -> bool {
    if let Some(prefix) = pattern.strip_suffix('*') {
        name.starts_with(prefix)
    } else if let Some(suffix) = pattern.strip_prefix('*') {
        name.ends_with(suffix)
    } else {
        name == pattern
    }
}

impl Editor {
    /// Call when the target of a `GRANT` or `REVOKE` does not exist. Returns whether it is such a
    /// member, after a notice. Only the qualified names of a dump count, so that a misspelled name
    /// usually stays an error.
    pub(super) fn skip_absent_member(&self, object: &Node) -> bool {
        let names = match object {
            Node::ObjectWithArgs(function) => Some(function.objname.clone()),
            other => ast::Names::of(other.items()),
        };
        let Some(Ok((Some(schema), name))) = names.as_ref().map(ast::Names::split) else {
            return false;
        };
        let objects = self.context.catalog().objects();
        let is_member = |(extension, patterns): &&(&str, &str)| {
            let installed = objects.extension(extension);
            installed.is_some_and(|own| own.schema == schema)
                && patterns.split(' ').any(|pattern| matches(pattern, name))
        };
        let Some((extension, _)) = PATTERNS.iter().find(is_member) else {
            return false;
        };
        self.notice(format!(
            "extension \"{extension}\" has no such member \"{name}\" here, skipping"
        ));
        true
    }
}
