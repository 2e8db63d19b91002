//! Catalogs of databases, schemas, extensions and settings.

use sql_executor::{Context, Description, Row};

use sql_planner::metadata::Oid;
use sql_planner::metadata::Privilege::{Connect, Temporary};
use sql_planner::objects::{Builtin, BuiltinKind};
use sql_types::{EXTENSIONS, Result};

use super::names::{BOOTSTRAP_USER, SYSTEM_SCHEMAS, schema_oid, user_oid};
use super::{Declaration, PG_CATALOG, Selection, Source};
use super::{builtin_privileges, privileges};

pub(super) const PG_DATABASE: Oid = 1262;
pub(super) const PG_EXTENSION: Oid = 3079;
pub(super) const PG_NAMESPACE: Oid = 2615;

/// Clients expect PL/pgSQL to be an extension that is always installed.
pub(super) const PLPGSQL_EXTENSION: Oid = 13_601;
const PLPGSQL: (&str, &str) = ("plpgsql", "1.0");

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_DATABASE,
        name: "pg_database",
        columns: "oid oid, datname name, datdba oid, encoding int4=6, datlocprovider char, \
            datistemplate bool=f, datallowconn bool=t,
            datconnlimit int4=-1, dattablespace oid=1663, datcollate text, datctype text, \
            daticulocale text,
            datcollversion text, datacl _text, datfrozenxid int8=0, datminmxid int8=0",
        source: Source::Engine(|selection| Box::pin(databases(selection.context))),
    },
    Declaration {
        oid: PG_NAMESPACE,
        name: "pg_namespace",
        columns: "oid oid, nspname name, nspowner oid, nspacl _text",
        source: Source::Selected(namespaces),
    },
    Declaration {
        oid: 12_485,
        name: "pg_available_extension_versions",
        columns: "name name, version text, installed bool, superuser bool=t, trusted bool=t, \
                  relocatable bool, schema name=null, requires _name=null, comment text=null",
        source: Source::View(
            "SELECT name, default_version, installed_version IS NOT NULL, name <> 'plpgsql' FROM \
             pg_available_extensions",
        ),
    },
    Declaration {
        oid: 12_122,
        name: "pg_timezone_abbrevs",
        columns: "abbrev text, utc_offset interval, is_dst bool",
        source: Source::View("SELECT * FROM pg_timezone_abbrevs()"),
    },
    Declaration {
        oid: 12_126,
        name: "pg_timezone_names",
        columns: "name text, abbrev text, utc_offset interval, is_dst bool",
        source: Source::View("SELECT * FROM pg_timezone_names()"),
    },
    Declaration {
        oid: PG_EXTENSION,
        name: "pg_extension",
        columns: "oid oid, extname name, extowner oid, extnamespace oid, extrelocatable bool, \
            extversion text, extconfig _oid=null,
                  extcondition _text=null",
        source: Source::Catalog(extensions),
    },
    Declaration {
        oid: 12_003,
        name: "pg_available_extensions",
        columns: "name name, default_version text, installed_version text, comment text=null",
        source: Source::Catalog(|context| {
            let is_installed =
                |name| name == PLPGSQL.0 || context.catalog().objects().extension(name).is_some();
            EXTENSIONS
                .into_iter()
                .chain([PLPGSQL])
                .map(|(name, version)| row![name, version, is_installed(name).then_some(version)])
                .collect()
        }),
    },
    Declaration {
        oid: 826,
        name: "pg_default_acl",
        columns: "oid oid, defaclrole oid, defaclnamespace oid, defaclobjtype char, defaclacl \
            _text",
        source: Source::PerObject(|_, object| privileges::default_grants(object)),
    },
    Declaration {
        oid: 12_002,
        name: "pg_settings",
        columns: "name text, setting text, unit text, category text, short_desc text, extra_desc \
                  text=null, context text, vartype text, source text, min_val text=null, max_val \
                  text=null, enumvals _text, boot_val text, reset_val text, sourcefile text=null, \
                  sourceline int4=null, pending_restart bool=f",
        source: Source::Catalog(|context| {
            context
                .parameter_descriptions()
                .into_iter()
                .map(setting)
                .collect()
        }),
    },
];

fn setting(own: Description) -> Row {
    row![
        own.name,
        own.setting,
        own.unit,
        own.category,
        own.short_desc,
        own.context,
        own.vartype,
        own.source,
        super::optional_array(own.enumvals),
        own.boot_val,
        own.reset_val
    ]
}

async fn databases(context: &Context) -> Result<Vec<Row>> {
    let own = context.catalog().database_access_list();
    let mut rows = Vec::new();
    for database in context.databases().await? {
        let is_own = database.oid == context.catalog().database().oid;
        let locale = context.locale_of(database.oid).await?;
        rows.push(row![
            database.oid,
            database.name,
            user_oid(&database.owner),
            if locale.icu.is_some() { "i" } else { "c" },
            locale.collate,
            locale.ctype,
            locale.icu,
            locale.collation.version(),
            privileges::to_value(&own, &[Temporary, Connect]).filter(|_| is_own)
        ]);
    }
    Ok(rows)
}

fn extensions(context: &Context) -> Vec<Row> {
    let installed = EXTENSIONS.into_iter().filter_map(|(name, version)| {
        let extension = context.catalog().objects().extension(name)?;
        Some(row![
            extension.oid,
            name,
            user_oid(&extension.owner),
            schema_oid(context, &extension.schema),
            true,
            version
        ])
    });
    [row![
        PLPGSQL_EXTENSION,
        PLPGSQL.0,
        user_oid(BOOTSTRAP_USER),
        schema_oid(context, PG_CATALOG),
        false,
        PLPGSQL.1
    ]]
    .into_iter()
    .chain(installed)
    .collect()
}

fn namespaces(selection: &Selection) -> Vec<Row> {
    let mut rows = SYSTEM_SCHEMAS
        .map(|(oid, name)| {
            let builtin = Builtin::new(BuiltinKind::Schema, name);
            let list = builtin_privileges::of(selection.context, &builtin);
            row![oid, name, user_oid(BOOTSTRAP_USER), list]
        })
        .to_vec();
    for schema in selection.schemas() {
        rows.push(row![
            schema.oid,
            &*schema.name,
            user_oid(&schema.owner),
            privileges::of(selection.context, schema.oid)
        ]);
    }
    rows
}
