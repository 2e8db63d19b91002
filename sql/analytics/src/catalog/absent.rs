//! Catalogs of objects that cannot be created here. They are empty, but clients join them when they describe a table.

use super::{Declaration, Source};

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 1261,
        name: "pg_auth_members",
        columns: "roleid oid, member oid, grantor oid, admin_option bool",
        source: Source::Empty,
    },
    Declaration {
        oid: 3501,
        name: "pg_enum",
        columns: "oid oid, enumtypid oid, enumsortorder float4, enumlabel name",
        source: Source::Empty,
    },
    Declaration {
        oid: 3079,
        name: "pg_extension",
        columns: "oid oid, extname name, extowner oid, extnamespace oid, extrelocatable bool, extversion text",
        source: Source::Empty,
    },
    Declaration { oid: 3118, name: "pg_foreign_table", columns: "ftrelid oid, ftserver oid, ftoptions _text", source: Source::Empty },
    Declaration {
        oid: 2611,
        name: "pg_inherits",
        columns: "inhrelid oid, inhparent oid, inhseqno int4, inhdetachpending bool",
        source: Source::Empty,
    },
    Declaration {
        oid: 3350,
        name: "pg_partitioned_table",
        columns: "partrelid oid, partstrat char, partnatts int2, partdefid oid, partattrs int2vector",
        source: Source::Empty,
    },
    Declaration {
        oid: 3256,
        name: "pg_policy",
        columns: "oid oid, polname name, polrelid oid, polcmd char, polpermissive bool, polroles _oid, polqual text, polwithcheck text",
        source: Source::Empty,
    },
    Declaration {
        oid: 6104,
        name: "pg_publication",
        columns: "oid oid, pubname name, pubowner oid, puballtables bool, pubinsert bool, pubupdate bool, pubdelete bool,
            pubtruncate bool, pubviaroot bool",
        source: Source::Empty,
    },
    Declaration { oid: 6237, name: "pg_publication_namespace", columns: "oid oid, pnpubid oid, pnnspid oid", source: Source::Empty },
    Declaration {
        oid: 6106,
        name: "pg_publication_rel",
        columns: "oid oid, prpubid oid, prrelid oid, prqual text, prattrs int2vector",
        source: Source::Empty,
    },
    Declaration {
        oid: 3541,
        name: "pg_range",
        columns: "rngtypid oid, rngsubtype oid, rngmultitypid oid, rngcollation oid, rngsubopc oid",
        source: Source::Empty,
    },
    Declaration {
        oid: 2618,
        name: "pg_rewrite",
        columns: "oid oid, rulename name, ev_class oid, ev_type char, ev_enabled char, is_instead bool",
        source: Source::Empty,
    },
    Declaration { oid: 2396, name: "pg_shdescription", columns: "objoid oid, classoid oid, description text", source: Source::Empty },
    Declaration {
        oid: 3381,
        name: "pg_statistic_ext",
        columns: "oid oid, stxrelid oid, stxname name, stxnamespace oid, stxowner oid, stxstattarget int4, stxkeys int2vector,
            stxkind _char",
        source: Source::Empty,
    },
    Declaration {
        oid: 2620,
        name: "pg_trigger",
        columns: "oid oid, tgrelid oid, tgparentid oid, tgname name, tgfoid oid, tgtype int2, tgenabled char, tgisinternal bool,
            tgconstrrelid oid, tgconstrindid oid, tgconstraint oid, tgdeferrable bool, tginitdeferred bool",
        source: Source::Empty,
    },
];
