//! The digest in versions 1 and 2 of the state, which covered all tables at once. The results of
//! these queries are a stored format, so they must not change.

use super::catalog::Table;
use super::source::{DIGEST, Source};
use crate::error::Result;

/// The last column was the reason why a table could not be mirrored.
const RELATIONS: &str = "
    WITH RECURSIVE tree(oid, depth) AS (
        SELECT $1::oid, 0
        UNION ALL
        SELECT inhrelid, depth + 1 FROM tree JOIN pg_inherits ON inhparent = tree.oid
        WHERE (SELECT relispartition FROM pg_class WHERE oid = inhrelid))
    SELECT c.oid, pg_catalog.format('%s.%I', relnamespace::regnamespace, relname), relkind,
        relfilenode, ''
    FROM tree JOIN pg_class c USING (oid) ORDER BY depth, c.oid";

const COLUMNS: &str = "
    SELECT attname, atttypid, format_type(atttypid, -1), typoutput, \
    pg_catalog.array_position(conkey, attnum), attgenerated,
        (attnum, ARRAY(SELECT enumlabel FROM pg_enum e WHERE enumtypid IN (t.oid, typelem, \
    typbasetype) ORDER BY e.oid))
    FROM pg_attribute JOIN pg_type t ON t.oid = atttypid JOIN pg_constraint ON conrelid = attrelid \
    AND contype = 'p'
    WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
    ORDER BY attnum";

const NESTED_TYPES: &str = "
    WITH RECURSIVE direct AS (
        SELECT t.oid, typelem, typbasetype FROM pg_attribute JOIN pg_type t ON t.oid = atttypid \
    WHERE attrelid = $1 AND attnum > 0),
    used(oid) AS (
        SELECT oid FROM direct
        UNION
        SELECT pg_catalog.unnest((
            SELECT ARRAY(VALUES (typelem), (typbasetype) UNION ALL SELECT atttypid FROM \
    pg_attribute WHERE attrelid = typrelid)
            FROM pg_type WHERE oid = used.oid))
        FROM used)
    SELECT attrelid, attnum::text FROM pg_type JOIN pg_attribute ON attrelid = typrelid
    WHERE oid = ANY (ARRAY(SELECT oid FROM used)) AND attnum > 0 AND NOT attisdropped
    UNION ALL
    SELECT oid, enumlabel::text FROM pg_enum WHERE enumtypid = ANY (ARRAY(SELECT oid FROM used))
    AND NOT EXISTS (SELECT FROM direct WHERE enumtypid IN (direct.oid, typelem, typbasetype))
    ORDER BY 1, 2";

const PUBLISHED: &str = "
    SELECT prrelid, (p.xmin, r.oid) FROM pg_publication p JOIN pg_publication_rel r ON prpubid = \
    p.oid
    WHERE pubname = $1 AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND pubviaroot \
    AND prqual IS NULL AND prattrs IS NULL
    ORDER BY prrelid";

pub(super) fn compute(source: &mut Source<'_>, tables: &[Table]) -> Result<u64> {
    let options = source.setup.options;
    let mut tables: Vec<_> = tables.iter().collect();
    tables.sort_by_key(|table| table.oid);
    let mut digest = DIGEST.digest();
    digest.update(&[options.format as u8]);
    for table in tables {
        let oid = table.oid.to_string();
        let mut fields = source.catalog.query::<5>(RELATIONS, &[&oid])?.concat();
        fields.extend(source.catalog.query::<7>(COLUMNS, &[&oid])?.concat());
        fields.extend(source.catalog.query::<2>(NESTED_TYPES, &[&oid])?.concat());
        for field in fields.iter().chain([&table.prefix]) {
            digest.update(field.as_bytes());
            digest.update(b"\0");
        }
    }
    let published = source
        .catalog
        .query::<2>(PUBLISHED, &[&options.postgres_name()])?;
    digest.update(published.concat().concat().as_bytes());
    digest.update(format!("{} {}", source.system_id, source.timeline).as_bytes());
    Ok(digest.finalize())
}
