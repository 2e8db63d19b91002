//! Text search configurations and dictionaries. The parser and the templates are built in.

use sql_planner::binder::find_search_object;
use sql_planner::metadata::Oid;
use sql_planner::objects::{Definition, Object};
use sql_syntax::ast::{self, Names, Node};
use sql_types::{
    BuiltinConfiguration, Dictionary, Env, Error, Language, Mapping, Result, TokenType, Type,
};

use super::Editor;
use crate::foundation::settings::parse_bool;
use crate::syntax::{Name, text};

/// For one type of token.
const DICTIONARIES_MAX: usize = 100;

impl Editor {
    pub(super) async fn create_search_configuration(
        &mut self,
        create: &ast::DefineStmt,
    ) -> Result<()> {
        let mapping = match &create.definition[..] {
            [option] if option.defname == "copy" => self.copied_mapping(&names(&option.arg)?)?,
            [option] if option.defname == "parser" => {
                let parser = names(&option.arg)?;
                ensure!(
                    matches!(parser.split()?, (None | Some("pg_catalog"), "default")),
                    UNDEFINED_OBJECT,
                    "text search parser \"{}\" does not exist",
                    parser.join(".")
                );
                Mapping::new()
            }
            _ => bail!(
                SYNTAX_ERROR,
                "a text search configuration needs either PARSER or COPY"
            ),
        };
        self.create_search_object(&create.defnames, Definition::SearchConfiguration(mapping))
            .await
    }

    fn copied_mapping(&self, source: &Names) -> Result<Mapping> {
        let oid = find_search_object(&*self.context, source, Type::RegConfig)?;
        let builtin = BuiltinConfiguration::from_oid(oid).map(|own| &own.mapping);
        let mapping = builtin.or_else(|| self.context.search_mapping(oid));
        mapping
            .cloned()
            .ok_or_else(|| Error::internal("a text search configuration is missing"))
    }

    pub(super) async fn create_dictionary(&mut self, create: &ast::DefineStmt) -> Result<()> {
        let is_template = |option: &&ast::DefElem| option.defname == "template";
        let Some(template) = create.definition.iter().find(is_template) else {
            bail!(
                INVALID_OBJECT_DEFINITION,
                "text search template is required"
            );
        };
        let language = create
            .definition
            .iter()
            .find(|option| option.defname == "language");
        let mut dictionary = match (names(&template.arg)?.name(), language) {
            ("simple", _) => Dictionary::Simple {
                stop_words: None,
                accepts: true,
            },
            ("snowball", Some(language)) => Dictionary::Snowball {
                language: language_of(&language.arg)?,
                stop_words: None,
            },
            ("snowball", None) => bail!(INVALID_PARAMETER_VALUE, "missing Language parameter"),
            (name @ ("ispell" | "synonym" | "thesaurus" | "unaccent"), _) => {
                return Err(Error::unsupported(format_args!(
                    "the text search template {name}, which reads a file,"
                )));
            }
            (name, _) => bail!(
                UNDEFINED_OBJECT,
                "text search template \"{name}\" does not exist"
            ),
        };
        for option in create.definition.iter().filter(|own| !is_template(own)) {
            configure(&mut dictionary, option)?;
        }
        self.create_search_object(&create.defnames, Definition::Dictionary(dictionary))
            .await
    }

    async fn create_search_object(&mut self, name: &Names, definition: Definition) -> Result<()> {
        let name = Name::from_parts(name)?;
        let schema = self.creation_schema(&name).await?;
        let object = self
            .new_object(&schema, &name.name, None, definition)
            .await?;
        self.save_under_new_name(object).await
    }

    /// `ty` is `regconfig` or `regdictionary`.
    pub(super) fn owned_search_object(&self, name: &Names, ty: Type) -> Result<Object> {
        let oid = find_search_object(&*self.context, name, ty)?;
        match self.context.catalog().objects().get(oid) {
            Some(object) => self.require_owner(object),
            None => Err(Error::unsupported("changing a built-in text search object")
                .with_hint("Create a copy of it, and change that.")),
        }
    }

    pub(super) async fn alter_dictionary(
        &mut self,
        change: &ast::AlterTsDictionaryStmt,
    ) -> Result<()> {
        let mut object = self.owned_search_object(&change.dictname, Type::RegDictionary)?;
        if let Definition::Dictionary(dictionary) = &mut object.definition {
            for option in &change.options {
                configure(dictionary, option)?;
            }
        }
        self.save_object(object).await
    }

    pub(super) async fn alter_search_configuration(
        &mut self,
        change: &ast::AlterTsConfigurationStmt,
    ) -> Result<()> {
        let mut object = self.owned_search_object(&change.cfgname, Type::RegConfig)?;
        if let Definition::SearchConfiguration(mapping) = &mut object.definition {
            self.change_mapping(mapping, change)?;
        }
        self.save_object(object).await
    }

    fn change_mapping(
        &self,
        mapping: &mut Mapping,
        change: &ast::AlterTsConfigurationStmt,
    ) -> Result<()> {
        let types = change.tokentype.iter().map(|alias| token_type(alias));
        let types = types.collect::<Result<Vec<_>>>()?;
        let dictionaries = self.dictionaries(&change.dicts)?;
        if let (true, &[old, new]) = (change.replace, &dictionaries[..]) {
            let lists = mapping
                .iter_mut()
                .filter(|(ty, _)| types.is_empty() || types.contains(ty));
            for oid in lists.flat_map(|(_, list)| list).filter(|oid| **oid == old) {
                *oid = new;
            }
            return Ok(());
        }
        for ty in types {
            let alias = ty.alias();
            if change.kind == "ALTER_TSCONFIG_DROP_MAPPING" {
                let removed = mapping.remove(&ty).ok_or_else(|| {
                    error!(
                        UNDEFINED_OBJECT,
                        "mapping for token type \"{alias}\" does not exist"
                    )
                });
                self.skip_if(change.missing_ok, removed)?;
                continue;
            }
            if !ty.is_indexable() {
                let feature = format!("a dictionary for the token type \"{alias}\"");
                return Err(sql_types::Error::unsupported(feature));
            }
            let old = mapping.insert(ty, dictionaries.clone());
            ensure!(
                old.is_none() || change.r#override,
                DUPLICATE_OBJECT,
                "mapping for token type \"{alias}\" already exists"
            );
        }
        Ok(())
    }

    fn dictionaries(&self, listed: &[Node]) -> Result<Vec<Oid>> {
        ensure!(
            listed.len() <= DICTIONARIES_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a type of token can have at most {DICTIONARIES_MAX} dictionaries"
        );
        let find = |name| find_search_object(&*self.context, &names(name)?, Type::RegDictionary);
        listed.iter().map(find).collect()
    }
}

/// A possibly qualified name, in any of the forms that statements give it.
pub(super) fn names(name: &Node) -> Result<Names> {
    match name {
        Node::TypeName(name) => Ok(name.names.clone()),
        _ => Names::of(name.items()).ok_or_else(|| error!(SYNTAX_ERROR, "a name is required")),
    }
}

fn token_type(alias: &str) -> Result<TokenType> {
    TokenType::all()
        .find(|ty| ty.alias() == alias)
        .ok_or_else(|| {
            error!(
                INVALID_PARAMETER_VALUE,
                "token type \"{alias}\" does not exist"
            )
        })
}

fn language_of(name: &Node) -> Result<Language> {
    Language::named(&text(name)?.to_lowercase())
}

/// An option without a value gets its default again.
fn configure(dictionary: &mut Dictionary, option: &ast::DefElem) -> Result<()> {
    let value = option.arg.given();
    match (option.defname.as_str(), dictionary, value) {
        (
            "stopwords",
            Dictionary::Simple { stop_words, .. } | Dictionary::Snowball { stop_words, .. },
            _,
        ) => *stop_words = value.map(stop_word_list).transpose()?,
        ("accept", Dictionary::Simple { accepts, .. }, None) => *accepts = true,
        ("accept", Dictionary::Simple { accepts, .. }, Some(value)) => {
            *accepts = parse_bool(&text(value)?)
                .ok_or_else(|| error!(SYNTAX_ERROR, "accept requires a Boolean value"))?;
        }
        ("language", Dictionary::Snowball { language, .. }, Some(name)) => {
            *language = language_of(name)?;
        }
        (name, ..) => bail!(
            INVALID_PARAMETER_VALUE,
            "invalid parameter for this dictionary: \"{name}\""
        ),
    }
    Ok(())
}

fn stop_word_list(name: &Node) -> Result<Language> {
    let name = text(name)?;
    let mut languages = Language::all().filter(|language| language.has_stop_words());
    languages.find(|own| own.name() == name).ok_or_else(|| {
        Error::unsupported(format_args!("the list of stop words \"{name}\""))
            .with_hint("pg_ts_dict shows the built-in lists.")
    })
}
