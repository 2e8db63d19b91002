//! The catalogs of text search, and the names of configurations and dictionaries.

use sql_executor::{Context, Row};
use sql_planner::binder::find_search_object;
use sql_planner::metadata::Oid;
use sql_planner::objects::Object;
use sql_syntax::ast::Names;
use sql_types::{BuiltinConfiguration, Dictionary, Mapping, TokenType, Type, quote_ident};

use super::{Declaration, PG_CATALOG, Source, names, object, ordinal};

pub(super) const PG_TS_CONFIG: Oid = 3602;
pub(super) const PG_TS_DICT: Oid = 3600;
const SIMPLE_TEMPLATE: Oid = 3727;
const SNOWBALL_TEMPLATE: Oid = 13_150;
const UNACCENT_TEMPLATE: Oid = 13_513;
pub(super) const TEMPLATES: [(Oid, &str); 3] = [
    (SIMPLE_TEMPLATE, "simple"),
    (SNOWBALL_TEMPLATE, "snowball"),
    (UNACCENT_TEMPLATE, "unaccent"),
];

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_TS_CONFIG,
        name: "pg_ts_config",
        columns: "oid oid, cfgname name, cfgnamespace oid, cfgowner oid, cfgparser oid",
        source: Source::Catalog(configurations),
    },
    Declaration {
        oid: 3603,
        name: "pg_ts_config_map",
        columns: "mapcfg oid, maptokentype int4, mapseqno int4, mapdict oid",
        source: Source::Catalog(mappings),
    },
    Declaration {
        oid: PG_TS_DICT,
        name: "pg_ts_dict",
        columns: "oid oid, dictname name, dictnamespace oid, dictowner oid, dicttemplate oid, \
            dictinitoption text",
        source: Source::Catalog(dictionaries),
    },
    Declaration {
        oid: 3601,
        name: "pg_ts_parser",
        columns: "oid oid, prsname name, prsnamespace oid=11, prsstart regproc=0, prstoken \
            regproc=0, prsend regproc=0, prsheadline regproc=0, prslextype regproc=0",
        source: Source::Catalog(|_| vec![row![TokenType::PARSER_OID, "default"]]),
    },
    Declaration {
        oid: 3764,
        name: "pg_ts_template",
        columns: "oid oid, tmplname name, tmplnamespace oid=11, tmplinit regproc=0, tmpllexize \
            regproc=0",
        source: Source::Catalog(|_| TEMPLATES.map(|(oid, name)| row![oid, name]).into()),
    },
];

/// The columns with the OID, name, schema and owner.
fn identity(context: &Context, object: &Object) -> Row {
    let schema = names::schema_oid(context, &object.schema);
    let owner = names::user_oid(&object.owner);
    row![object.oid, object.name.as_str(), schema, owner]
}

fn builtin_identity(context: &Context, oid: Oid, name: &str) -> Row {
    let schema = names::schema_oid(context, PG_CATALOG);
    row![oid, name, schema, names::user_oid(names::BOOTSTRAP_USER)]
}

fn configurations(context: &Context) -> Vec<Row> {
    let builtin = BuiltinConfiguration::all()
        .iter()
        .map(|own| builtin_identity(context, own.oid, own.name));
    let objects = context.catalog().objects().all();
    let defined = objects
        .filter(|object| object.search_mapping().is_some())
        .map(|object| identity(context, object));
    builtin
        .chain(defined)
        .map(|start| [start, row![TokenType::PARSER_OID]].concat())
        .collect()
}

fn mappings(context: &Context) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut add = |configuration: Oid, mapping: &Mapping| {
        for (ty, dictionaries) in mapping {
            for (position, oid) in dictionaries.iter().enumerate() {
                rows.push(row![configuration, ty.number(), ordinal(position), *oid]);
            }
        }
    };
    for builtin in BuiltinConfiguration::all() {
        add(builtin.oid, &builtin.mapping);
    }
    for object in context.catalog().objects().all() {
        if let Some(mapping) = object.search_mapping() {
            add(object.oid, mapping);
        }
    }
    rows
}

fn dictionaries(context: &Context) -> Vec<Row> {
    let objects = context.catalog().objects();
    let builtin = Dictionary::builtin().filter_map(|(oid, name)| {
        let dictionary = Dictionary::from_oid(oid)?;
        let exists = dictionary != Dictionary::Unaccent || objects.extension("unaccent").is_some();
        exists.then(|| (builtin_identity(context, oid, &name), dictionary))
    });
    let defined = objects
        .all()
        .filter_map(|object| Some((identity(context, object), *object.dictionary()?)));
    builtin
        .chain(defined)
        .map(|(start, dictionary)| [start, template_and_options(dictionary)].concat())
        .collect()
}

fn template_and_options(dictionary: Dictionary) -> Row {
    let (template, options) = match dictionary {
        Dictionary::Simple {
            stop_words,
            accepts,
        } => {
            let list = stop_words.map(|list| ("stopwords", list.name()));
            let accept = (!accepts).then_some(("accept", "false"));
            (SIMPLE_TEMPLATE, [list, accept])
        }
        Dictionary::Snowball {
            language,
            stop_words,
        } => {
            let list = stop_words.map(|list| ("stopwords", list.name()));
            (
                SNOWBALL_TEMPLATE,
                [Some(("language", language.name())), list],
            )
        }
        Dictionary::Unaccent => (UNACCENT_TEMPLATE, [Some(("rules", "unaccent")), None]),
    };
    let options: Vec<_> = options
        .into_iter()
        .flatten()
        .map(|(name, value)| format!("{name} = '{value}'"))
        .collect();
    row![template, (!options.is_empty()).then(|| options.join(", "))]
}

/// Whether its unqualified name refers to a configuration or dictionary. `ty` is `regconfig` or
/// `regdictionary`.
pub(super) fn is_visible(context: &Context, oid: Oid, ty: Type) -> Option<bool> {
    let Some(object) = object(context, oid) else {
        let is_builtin = match ty {
            Type::RegConfig => BuiltinConfiguration::from_oid(oid).is_some(),
            _ => Dictionary::from_oid(oid).is_some(),
        };
        return is_builtin.then_some(true);
    };
    let found = find_search_object(context, &Names(vec![object.name.clone()]), ty);
    Some(found.is_ok_and(|found| found == oid))
}

/// The name of a configuration or dictionary that a user has defined. A built-in one may have the
/// OID of a system view.
pub(super) fn format_defined(context: &Context, oid: Oid) -> Option<String> {
    object(context, oid).and_then(|_| names::format_object(context, oid))
}

/// The output of `regdictionary`, unless the dictionary is in `pg_catalog`.
pub(super) fn format_dictionary(context: &Context, oid: Oid) -> Option<String> {
    if Dictionary::from_oid(oid) != Some(Dictionary::Unaccent) {
        return format_defined(context, oid);
    }
    let extension = context.catalog().objects().extension("unaccent")?;
    Some(names::format_object(context, extension.oid)? + &quote_ident(&extension.name))
}
