//! The names of text search configurations and dictionaries.

use sql_syntax::ast::Names;
use sql_types::{
    BuiltinConfiguration, Dictionary, Error, Result, Type, parse_qualified_name, sqlstate,
};

use super::{Binder, Catalog};
use crate::metadata::Oid;

/// The OID that a name has as a value of `ty`, which is `regconfig` or `regdictionary`.
pub fn find_search_object(catalog: &dyn Catalog, name: &Names, ty: Type) -> Result<Oid> {
    let (qualifier, bare) = name.split()?;
    let is_configuration = ty == Type::RegConfig;
    let (builtin, noun) = if is_configuration {
        let builtin = BuiltinConfiguration::named(qualifier, bare)?;
        (builtin.map(|own| own.oid), "configuration")
    } else {
        (Dictionary::builtin_oid(qualifier, bare)?, "dictionary")
    };
    if let Some(oid) = builtin {
        return Ok(oid);
    }
    for schema in catalog.schemas(qualifier)? {
        let found = catalog.objects().named(bare).find(|object| {
            let is_of_kind = if is_configuration {
                object.search_mapping().is_some()
            } else {
                object.dictionary().is_some()
            };
            is_of_kind && object.schema == schema
        });
        if let Some(object) = found {
            return Ok(object.oid);
        }
    }
    Err(Error::new(
        sqlstate::UNDEFINED_OBJECT,
        format!("text search {noun} \"{}\" does not exist", name.join(".")),
    ))
}

impl Binder<'_> {
    /// Resolves a constant that names a configuration or dictionary. An index on an expression
    /// with it then matches, whatever the search path is.
    pub(super) fn search_constant(&self, text: &str, ty: Type) -> Result<Option<Oid>> {
        let is_name = text != "-" && text.parse::<Oid>().is_err();
        if !(is_name && matches!(ty, Type::RegConfig | Type::RegDictionary)) {
            return Ok(None);
        }
        let oid = find_search_object(self.catalog, &Names(parse_qualified_name(text)?), ty)?;
        Ok(Some(oid))
    }
}
