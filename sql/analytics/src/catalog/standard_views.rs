//! The views of `information_schema` that clients seldom search. They are queries over other system
//! tables.

use super::{Declaration, Source};

/// The columns that describe a type, from `data_type` to `interval_precision`.
macro_rules! type_columns {
    () => {
        "data_type varchar, character_maximum_length int4, character_octet_length int4, \
         character_set_catalog name=null, character_set_schema name=null, character_set_name \
         name=null, collation_catalog name, collation_schema name, collation_name name, \
         numeric_precision int4, numeric_precision_radix int4, numeric_scale int4, \
         datetime_precision int4, interval_type varchar=null, interval_precision int4=null, "
    };
}

/// A value of the row of `pg_collation` with this OID, unless that is the database's collation.
macro_rules! of_collation {
    ($value:literal, $oid:literal) => {
        concat!(
            "(SELECT ",
            $value,
            " FROM pg_collation WHERE oid = ",
            $oid,
            " AND oid <> 100), "
        )
    };
}

/// The values of `type_columns` for the type `t` with a modifier and a collation.
macro_rules! type_values {
    ($modifier:literal, $collation:literal) => {
        concat!(
            "CASE WHEN t.typcategory = 'A' THEN 'ARRAY' WHEN t.typnamespace = 11 THEN \
             format_type(t.oid, NULL) ELSE 'USER-DEFINED' END, ",
            "_pg_char_max_length(t.oid, ",
            $modifier,
            "), _pg_char_octet_length(t.oid, \
                ",
            $modifier,
            "), ",
            of_collation!("current_database()", $collation),
            of_collation!(
                "(SELECT nspname FROM pg_namespace WHERE oid = collnamespace)",
                $collation
            ),
            of_collation!("collname", $collation),
            "_pg_numeric_precision(t.oid, ",
            $modifier,
            "), \
                    _pg_numeric_precision_radix(t.oid, ",
            $modifier,
            "), _pg_numeric_scale(t.oid, \
                        ",
            $modifier,
            "), _pg_datetime_precision(t.oid, ",
            $modifier,
            "), "
        )
    };
}

macro_rules! scope_columns {
    () => {
        "scope_catalog name=null, scope_schema name=null, scope_name name=null, \
         maximum_cardinality int4=null, dtd_identifier name"
    };
}

/// The database, schema and name of a row of `pg_class`, `pg_type`, `pg_proc` or `pg_constraint`.
macro_rules! path {
    ($row:literal, $prefix:literal) => {
        concat!(
            "current_database(), (SELECT nspname FROM pg_namespace WHERE oid = ",
            $row,
            ".",
            $prefix,
            "namespace), ",
            $row,
            ".",
            $prefix,
            "name"
        )
    };
}

/// The same for the routine `p`, whose specific name ends with its OID.
macro_rules! specific_path {
    () => {
        concat!(path!("p", "pro"), " || '_' || p.oid")
    };
}

/// The grantor and grantee of the privilege `g`.
macro_rules! parties {
    () => {
        "pg_get_userbyid(g.grantor), CASE g.grantee WHEN 0 THEN 'PUBLIC' ELSE \
         pg_get_userbyid(g.grantee) END, "
    };
}

/// Its name and grant option on an object with this owner.
macro_rules! privilege {
    ($owner:literal) => {
        concat!(
            "g.privilege_type, CASE WHEN g.is_grantable OR g.grantee = ",
            $owner,
            " THEN 'YES' ELSE 'NO' END"
        )
    };
}

/// Whether the user's roles have given or received it.
macro_rules! is_own_privilege {
    () => {
        "CASE g.grantee WHEN 0 THEN true ELSE pg_has_role(g.grantee, 'USAGE') OR \
         pg_has_role(g.grantor, 'USAGE') END"
    };
}

/// Restricts a view of privileges to those that name one of the user's roles.
macro_rules! of_enabled_roles {
    ($view:literal) => {
        Source::View(concat!(
            "SELECT * FROM ",
            $view,
            " WHERE grantor IN (TABLE enabled_roles) OR grantee IN (TABLE enabled_roles)"
        ))
    };
}

/// A `FROM` item with everything that is declared with a type.
macro_rules! typed_objects {
    () => {
        "(SELECT table_schema, table_name, 'TABLE', dtd_identifier, udt_schema, udt_name, \
         collation_catalog, collation_schema, collation_name FROM columns \
         UNION ALL SELECT udt_schema, udt_name, 'USER-DEFINED TYPE', dtd_identifier, \
         attribute_udt_schema, attribute_udt_name, collation_catalog, collation_schema, \
         collation_name FROM attributes \
         UNION ALL SELECT domain_schema, domain_name, 'DOMAIN', dtd_identifier, udt_schema, \
         udt_name, collation_catalog, collation_schema, collation_name FROM domains \
         UNION ALL SELECT specific_schema, specific_name, 'ROUTINE', dtd_identifier, udt_schema, \
         udt_name, NULL, NULL, NULL FROM parameters \
         UNION ALL SELECT specific_schema, specific_name, 'ROUTINE', dtd_identifier, \
         type_udt_schema, type_udt_name, NULL, NULL, NULL FROM routines) \
         typed (schema, name, kind, dtd, type_schema, type_name, collation_catalog, \
         collation_schema, collation_name)"
    };
}

/// A `FROM` item that joins each view `v` to the rows of `pg_depend` for what it reads.
macro_rules! view_dependencies {
    () => {
        "pg_class v JOIN pg_depend ON objid = v.oid AND classid = 2618 AND deptype = 'n' AND \
         v.relkind = 'v'"
    };
}

const ROLE_COLUMNS: &str = "grantee name, role_name name, is_grantable varchar";
const ROUTINE_GRANT_COLUMNS: &str = "grantor name, grantee name, specific_catalog name, \
    specific_schema name, specific_name name, routine_catalog name, routine_schema name, \
    routine_name name, privilege_type varchar, is_grantable varchar";
const TYPE_GRANT_COLUMNS: &str = "grantor name, grantee name, udt_catalog name, udt_schema name, \
    udt_name name, privilege_type varchar, is_grantable varchar";
const USAGE_GRANT_COLUMNS: &str = "grantor name, grantee name, object_catalog name, object_schema \
    name, object_name name, object_type varchar, privilege_type varchar, is_grantable varchar";

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 13_227,
        name: "information_schema_catalog_name",
        columns: "catalog_name name",
        source: Source::View("SELECT current_database()"),
    },
    Declaration {
        oid: 13_325,
        name: "enabled_roles",
        columns: "role_name name",
        source: Source::View("SELECT rolname FROM pg_roles WHERE pg_has_role(oid, 'USAGE')"),
    },
    Declaration {
        oid: 13_236,
        name: "applicable_roles",
        columns: ROLE_COLUMNS,
        source: Source::View(
            "SELECT pg_get_userbyid(member), pg_get_userbyid(roleid), CASE WHEN admin_option THEN \
             'YES' ELSE 'NO' END FROM pg_auth_members WHERE pg_has_role(member, 'USAGE')",
        ),
    },
    Declaration {
        oid: 13_241,
        name: "administrable_role_authorizations",
        columns: ROLE_COLUMNS,
        source: Source::View("SELECT * FROM applicable_roles WHERE is_grantable = 'YES'"),
    },
    Declaration {
        oid: 13_250,
        name: "character_sets",
        columns: "character_set_catalog name=null, character_set_schema name=null, \
                  character_set_name name=UTF8, character_repertoire name=UCS, form_of_use \
                  name=UTF8, default_collate_catalog name, default_collate_schema name=null, \
                  default_collate_name name=null",
        source: Source::View("SELECT current_database()"),
    },
    Declaration {
        oid: 13_265,
        name: "collations",
        columns: "collation_catalog name, collation_schema name, collation_name name, \
                  pad_attribute varchar",
        source: Source::View(concat!(
            "SELECT ",
            path!("c", "coll"),
            ", 'NO PAD' FROM pg_collation c"
        )),
    },
    Declaration {
        oid: 13_270,
        name: "collation_character_set_applicability",
        columns: "collation_catalog name, collation_schema name, collation_name name, \
                  character_set_catalog name=null, character_set_schema name=null, \
                  character_set_name name=UTF8",
        source: Source::View(
            "SELECT collation_catalog, collation_schema, collation_name FROM collations",
        ),
    },
    Declaration {
        oid: 13_245,
        name: "attributes",
        columns: concat!(
            "udt_catalog name, udt_schema name, udt_name name, attribute_name name, \
             ordinal_position int4, attribute_default varchar=null, is_nullable varchar=YES, ",
            type_columns!(),
            "attribute_udt_catalog name, attribute_udt_schema name, attribute_udt_name name, ",
            scope_columns!(),
            ", is_derived_reference_attribute varchar=NO"
        ),
        source: Source::View(concat!(
            "SELECT ",
            path!("c", "rel"),
            ", attname, attnum, ",
            type_values!("atttypmod", "attcollation"),
            path!("t", "typ"),
            ", attnum FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON \
             t.oid = atttypid WHERE relkind = 'c' AND has_type_privilege(reltype, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_320,
        name: "domains",
        columns: concat!(
            "domain_catalog name, domain_schema name, domain_name name, ",
            type_columns!(),
            "domain_default varchar, udt_catalog name, udt_schema name, udt_name name, ",
            scope_columns!(),
            "=1"
        ),
        source: Source::View(concat!(
            "SELECT ",
            path!("d", "typ"),
            ", ",
            type_values!("d.typtypmod", "d.typcollation"),
            "d.typdefault, ",
            path!("t", "typ"),
            " FROM pg_type d JOIN pg_type t ON t.oid = d.typbasetype WHERE \
             has_type_privilege(d.oid, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_310,
        name: "domain_constraints",
        columns: "constraint_catalog name, constraint_schema name, constraint_name name, \
                  domain_catalog name, domain_schema name, domain_name name, is_deferrable \
                  varchar=NO, initially_deferred varchar=NO",
        source: Source::View(concat!(
            "SELECT ",
            path!("c", "con"),
            ", ",
            path!("t", "typ"),
            " FROM pg_constraint c JOIN pg_type t ON t.oid = contypid WHERE \
             has_type_privilege(t.oid, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_315,
        name: "domain_udt_usage",
        columns: "udt_catalog name, udt_schema name, udt_name name, domain_catalog name, \
                  domain_schema name, domain_name name",
        source: Source::View(
            "SELECT udt_catalog, udt_schema, udt_name, domain_catalog, domain_schema, domain_name \
             FROM domains",
        ),
    },
    Declaration {
        oid: 13_463,
        name: "user_defined_types",
        columns: "user_defined_type_catalog name, user_defined_type_schema name, \
                  user_defined_type_name name, user_defined_type_category varchar=STRUCTURED, \
                  is_instantiable varchar=YES, is_final varchar=null, ordering_form varchar=null, \
                  ordering_category varchar=null, ordering_routine_catalog name=null, \
                  ordering_routine_schema name=null, ordering_routine_name name=null, \
                  reference_type varchar=null, data_type varchar=null, character_maximum_length \
                  int4=null, character_octet_length int4=null, character_set_catalog name=null, \
                  character_set_schema name=null, character_set_name name=null, collation_catalog \
                  name=null, collation_schema name=null, collation_name name=null, \
                  numeric_precision int4=null, numeric_precision_radix int4=null, numeric_scale \
                  int4=null, datetime_precision int4=null, interval_type varchar=null, \
                  interval_precision int4=null, source_dtd_identifier name=null, \
                  ref_dtd_identifier name=null",
        source: Source::View(concat!(
            "SELECT ",
            path!("c", "rel"),
            " FROM pg_class c WHERE relkind = 'c' AND has_type_privilege(reltype, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_488,
        name: "data_type_privileges",
        columns: "object_catalog name, object_schema name, object_name name, object_type varchar, \
                  dtd_identifier name",
        source: Source::View(concat!(
            "SELECT current_database(), schema, name, kind, dtd FROM ",
            typed_objects!()
        )),
    },
    Declaration {
        oid: 13_493,
        name: "element_types",
        columns: concat!(
            "object_catalog name, object_schema name, object_name name, object_type varchar, \
             collection_type_identifier name, ",
            type_columns!(),
            "domain_default varchar=null, udt_catalog name, udt_schema name, udt_name name, ",
            scope_columns!()
        ),
        source: Source::View(concat!(
            "SELECT current_database(), schema, name, kind, dtd, CASE t.typnamespace WHEN 11 THEN \
             format_type(t.oid, NULL) ELSE 'USER-DEFINED' END, NULL, NULL, collation_catalog, \
             collation_schema, collation_name, NULL, NULL, NULL, NULL, ",
            path!("t", "typ"),
            ", 'a' || dtd FROM ",
            typed_objects!(),
            " JOIN pg_namespace n ON nspname = type_schema JOIN pg_type a ON a.typname = type_name \
             AND a.typnamespace = n.oid JOIN pg_type t ON t.oid = a.typelem WHERE a.typcategory = \
             'A'"
        )),
    },
    Declaration {
        oid: 13_275,
        name: "column_column_usage",
        columns: "table_catalog name, table_schema name, table_name name, column_name name, \
                  dependent_column name",
        source: Source::View(concat!(
            "SELECT DISTINCT ",
            path!("c", "rel"),
            ", source.attname, own.attname FROM pg_class c JOIN pg_attrdef d ON adrelid = c.oid \
             JOIN pg_attribute own ON own.attrelid = c.oid AND own.attnum = adnum JOIN pg_depend \
             ON objid = d.oid AND classid = 2604 AND refobjid = c.oid AND deptype = 'n' JOIN \
             pg_attribute source ON source.attrelid = c.oid AND source.attnum = refobjsubid WHERE \
             pg_has_role(relowner, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_280,
        name: "column_domain_usage",
        columns: "domain_catalog name, domain_schema name, domain_name name, table_catalog name, \
                  table_schema name, table_name name, column_name name",
        source: Source::View(
            "SELECT domain_catalog, domain_schema, domain_name, table_catalog, table_schema, \
             table_name, column_name FROM columns WHERE domain_name IS NOT NULL",
        ),
    },
    Declaration {
        oid: 13_290,
        name: "column_udt_usage",
        columns: "udt_catalog name, udt_schema name, udt_name name, table_catalog name, \
                  table_schema name, table_name name, column_name name",
        source: Source::View(
            "SELECT udt_catalog, udt_schema, udt_name, table_catalog, table_schema, table_name, \
             column_name FROM columns",
        ),
    },
    Declaration {
        oid: 13_305,
        name: "constraint_table_usage",
        columns: "table_catalog name, table_schema name, table_name name, constraint_catalog name, \
                  constraint_schema name, constraint_name name",
        source: Source::View(concat!(
            "SELECT ",
            path!("r", "rel"),
            ", ",
            path!("c", "con"),
            " FROM pg_constraint c JOIN pg_class r ON r.oid = CASE contype WHEN 'f' THEN confrelid \
             ELSE conrelid END WHERE contype IN ('f', 'p', 'u') AND pg_has_role(relowner, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_255,
        name: "check_constraint_routine_usage",
        columns: "constraint_catalog name, constraint_schema name, constraint_name name, \
                  specific_catalog name, specific_schema name, specific_name name",
        source: Source::View(concat!(
            "SELECT DISTINCT ",
            path!("c", "con"),
            ", ",
            specific_path!(),
            " FROM pg_constraint c JOIN pg_depend ON objid = c.oid AND refclassid = 1255 JOIN \
             pg_proc p ON p.oid = refobjid WHERE pg_has_role(proowner, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_435,
        name: "triggered_update_columns",
        columns: "trigger_catalog name, trigger_schema name, trigger_name name, \
                  event_object_catalog name, event_object_schema name, event_object_table name, \
                  event_object_column name",
        source: Source::View(concat!(
            "SELECT current_database(), nspname, tgname, ",
            path!("c", "rel"),
            ", attname FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid JOIN pg_namespace n ON \
             n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid AND attnum = ANY (tgattr) \
             WHERE has_column_privilege(c.oid, attnum, 'INSERT, UPDATE, REFERENCES')"
        )),
    },
    Declaration {
        oid: 13_468,
        name: "view_column_usage",
        columns: "view_catalog name, view_schema name, view_name name, table_catalog name, \
                  table_schema name, table_name name, column_name name",
        source: Source::View(concat!(
            "SELECT DISTINCT ",
            path!("v", "rel"),
            ", ",
            path!("c", "rel"),
            ", attname FROM ",
            view_dependencies!(),
            " JOIN pg_class c ON c.oid = refobjid JOIN pg_attribute ON attrelid = c.oid AND attnum \
             = refobjsubid WHERE pg_has_role(c.relowner, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_478,
        name: "view_table_usage",
        columns: "view_catalog name, view_schema name, view_name name, table_catalog name, \
                  table_schema name, table_name name",
        source: Source::View(concat!(
            "SELECT DISTINCT ",
            path!("v", "rel"),
            ", ",
            path!("c", "rel"),
            " FROM ",
            view_dependencies!(),
            " JOIN pg_class c ON c.oid = refobjid WHERE c.relkind IN ('r', 'p', 'v') AND \
             pg_has_role(c.relowner, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_473,
        name: "view_routine_usage",
        columns: "table_catalog name, table_schema name, table_name name, specific_catalog name, \
                  specific_schema name, specific_name name",
        source: Source::View(concat!(
            "SELECT DISTINCT ",
            path!("v", "rel"),
            ", ",
            specific_path!(),
            " FROM ",
            view_dependencies!(),
            " JOIN pg_proc p ON p.oid = refobjid WHERE pg_has_role(proowner, 'USAGE')"
        )),
    },
    Declaration {
        oid: 13_344,
        name: "role_column_grants",
        columns: "grantor name, grantee name, table_catalog name, table_schema name, table_name \
                  name, column_name name, privilege_type varchar, is_grantable varchar",
        source: of_enabled_roles!("column_privileges"),
    },
    Declaration {
        oid: 13_353,
        name: "routine_privileges",
        columns: ROUTINE_GRANT_COLUMNS,
        source: Source::View(concat!(
            "SELECT ",
            parties!(),
            specific_path!(),
            ", ",
            path!("p", "pro"),
            ", ",
            privilege!("proowner"),
            " FROM pg_proc p, aclexplode(coalesce(proacl, acldefault('f', proowner))) g WHERE ",
            is_own_privilege!()
        )),
    },
    Declaration {
        oid: 13_358,
        name: "role_routine_grants",
        columns: ROUTINE_GRANT_COLUMNS,
        source: of_enabled_roles!("routine_privileges"),
    },
    Declaration {
        oid: 13_445,
        name: "udt_privileges",
        columns: TYPE_GRANT_COLUMNS,
        source: Source::View(concat!(
            "SELECT ",
            parties!(),
            path!("t", "typ"),
            ", 'TYPE ' || ",
            privilege!("typowner"),
            " FROM pg_type t, aclexplode(coalesce(typacl, acldefault('T', typowner))) g WHERE \
             typtype = 'c' AND ",
            is_own_privilege!()
        )),
    },
    Declaration {
        oid: 13_450,
        name: "role_udt_grants",
        columns: TYPE_GRANT_COLUMNS,
        source: of_enabled_roles!("udt_privileges"),
    },
    Declaration {
        oid: 13_454,
        name: "usage_privileges",
        columns: USAGE_GRANT_COLUMNS,
        source: Source::View(concat!(
            "SELECT ",
            parties!(),
            path!("t", "typ"),
            ", 'DOMAIN', ",
            privilege!("typowner"),
            " FROM pg_type t, aclexplode(coalesce(typacl, acldefault('T', typowner))) g WHERE \
             typtype = 'd' AND ",
            is_own_privilege!(),
            " UNION ALL SELECT ",
            parties!(),
            path!("c", "rel"),
            ", 'SEQUENCE', ",
            privilege!("relowner"),
            " FROM pg_class c, aclexplode(coalesce(relacl, acldefault('s', relowner))) g WHERE \
             relkind = 'S' AND g.privilege_type = 'USAGE' AND ",
            is_own_privilege!()
        )),
    },
    Declaration {
        oid: 13_459,
        name: "role_usage_grants",
        columns: USAGE_GRANT_COLUMNS,
        source: of_enabled_roles!("usage_privileges"),
    },
];
