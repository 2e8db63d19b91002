//! Index definitions: the arguments of `FT.CREATE` and `FT.ALTER`, and their stored form.
//!
//! A definition keeps the text rules that it was created with. Those of feature level 3 have no
//! stemming, stop words or ranking.

use crate::args::{at_most, counted, name, number, quoted, refuse, ticked, unknown, unsupported};
use crate::limits::{FIELDS_MAX, NAME_BYTES_MAX};
use crate::query::condition::Condition;
use crate::text::language::{DEFAULT_STOP_WORDS, Language};
use crate::text::{Analyzer, TagOptions, fold_case};
use crate::vector::{LEVEL_3_COMPONENT_MAX, VectorOptions};
use store::{Args, Error, FeatureLevel, Result};

const DEFINITION_BYTES_MAX: usize = 64 << 10;
const STOP_WORDS_MAX: usize = 1024;
/// The stored arguments start with these if the index has the text rules of level 4. No index has
/// an empty name.
const LEVEL_4_RULES: [&[u8]; 2] = [b"", b"4"];
/// Likewise for those of level 6.
const LEVEL_6_RULES: [&[u8]; 2] = [b"", b"6"];
const TYPES: [&str; 6] = ["TAG", "TEXT", "NUMERIC", "GEO", "GEOSHAPE", "VECTOR"];

/// Which keys an index covers, and how their fields are indexed.
#[derive(Debug, PartialEq)]
pub struct Schema {
    name: String,
    prefixes: Vec<Vec<u8>>,
    pub(crate) is_json: bool,
    pub(crate) fields: Vec<Field>,
    /// The level whose text rules apply.
    pub(crate) rules: FeatureLevel,
    pub(crate) analyzer: Analyzer,
    pub(crate) has_own_stop_words: bool,
    pub(crate) language: Language,
    /// The factor of every document's score.
    pub(crate) score: f64,
    /// Where a document has its own factor.
    pub(crate) score_field: Option<String>,
    pub(crate) payload_field: Option<String>,
    /// `FILTER`
    pub(crate) condition: Option<Condition>,
    /// Options without a value.
    pub(crate) flags: Vec<&'static str>,
    encoded: Vec<u8>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Field {
    /// The name in the hash, or a JSONPath.
    pub(crate) identifier: String,
    /// The name in queries.
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// Options without a value. Clients compare them, and the weight, with their own schema.
    pub(crate) flags: Vec<&'static str>,
    pub(crate) weight: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Tag(TagOptions),
    Text,
    Numeric,
    Geo,
    Shape { is_spherical: bool },
    Vector(VectorOptions),
}

impl Field {
    pub(crate) fn is_sorted_in_lower_case(&self) -> bool {
        self.has("SORTABLE") && !self.has("UNF") && !self.has("CASESENSITIVE")
    }
}

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Kind::Tag(_) => "TAG",
            Kind::Text => "TEXT",
            Kind::Numeric => "NUMERIC",
            Kind::Geo => "GEO",
            Kind::Shape { .. } => "GEOSHAPE",
            Kind::Vector(_) => "VECTOR",
        }
    }
}

fn marker_of(rules: FeatureLevel) -> &'static [&'static [u8]] {
    match rules {
        FeatureLevel::V6 => &LEVEL_6_RULES,
        FeatureLevel::V4 => &LEVEL_4_RULES,
        _ => &[],
    }
}

impl Schema {
    /// Parses the arguments after `FT.CREATE`.
    pub fn parse(arguments: &[&[u8]]) -> Result<Schema> {
        Schema::parse_with_rules(FeatureLevel::V6, arguments)
    }

    /// Only a stored definition has earlier rules than the newest.
    pub(crate) fn parse_with_rules(rules: FeatureLevel, arguments: &[&[u8]]) -> Result<Schema> {
        at_most(
            arguments.iter().map(|argument| argument.len()).sum(),
            DEFINITION_BYTES_MAX,
            "bytes in an index definition",
        )?;
        let args = &mut Args::new(arguments);
        let has_level_4_rules = rules >= FeatureLevel::V4;
        let stored = marker_of(rules).iter().chain(arguments);
        let stop_words = DEFAULT_STOP_WORDS
            .split(' ')
            .filter(|_| has_level_4_rules)
            .map(Vec::from)
            .collect();
        let mut schema = Schema {
            name: name(args, "the index name")?,
            prefixes: vec![Vec::new()],
            is_json: false,
            fields: Vec::new(),
            rules,
            analyzer: Analyzer {
                uses_word_boundaries: has_level_4_rules,
                reads_escapes: rules >= FeatureLevel::V6,
                stop_words,
            },
            has_own_stop_words: false,
            language: if has_level_4_rules {
                Language::ENGLISH
            } else {
                Language::NONE
            },
            score: 1.0,
            score_field: None,
            payload_field: None,
            condition: None,
            flags: Vec::new(),
            encoded: stored
                .flat_map(|argument| [&(argument.len() as u32).to_le_bytes(), *argument].concat())
                .collect(),
        };
        let mut condition = None;
        while !args.keyword("SCHEMA") {
            if args.keyword("FILTER") {
                condition = Some(args.text("the filter")?);
            } else {
                schema.parse_option(args)?;
            }
        }
        schema.fields = parse_fields(args, &schema)?;
        schema.condition = condition
            .map(|text| Condition::parse(text, &schema))
            .transpose()?;
        Ok(schema)
    }

    fn parse_option(&mut self, args: &mut Args<'_>) -> Result<()> {
        const FLAGS: [&str; 5] = ["NOOFFSETS", "NOHL", "NOFREQS", "NOFIELDS", "MAXTEXTFIELDS"];
        let option = args.one_of(&[
            "ON",
            "PREFIX",
            "SCORE",
            "SCORE_FIELD",
            "PAYLOAD_FIELD",
            "STOPWORDS",
            "LANGUAGE",
            "INDEXALL",
        ]);
        match option.or_else(|| args.one_of(&FLAGS)) {
            Some("SCORE_FIELD") => self.score_field = Some(name(args, "a field name")?),
            Some("PAYLOAD_FIELD") => self.payload_field = Some(name(args, "a field name")?),
            Some("INDEXALL") if args.one_of(&["ENABLE", "DISABLE"]).is_none() => {
                return unknown(args);
            }
            Some("ON") => {
                self.is_json =
                    !args.keyword("HASH") && (args.keyword("JSON") || refuse(args, "key type")?)
            }
            Some("PREFIX") => {
                self.prefixes = counted(args, "PREFIX", FIELDS_MAX)?
                    .into_iter()
                    .map(Vec::from)
                    .collect();
                self.prefixes.resize(self.prefixes.len().max(1), Vec::new());
                self.prefixes.iter().try_for_each(|prefix| {
                    at_most(prefix.len(), NAME_BYTES_MAX, "bytes in a prefix")
                })?;
            }
            Some("SCORE") => self.score = number(args, "SCORE")?,
            Some("STOPWORDS") => {
                self.analyzer.stop_words = counted(args, "STOPWORDS", STOP_WORDS_MAX)?
                    .into_iter()
                    .map(|word| fold_case(word).into())
                    .collect();
                self.has_own_stop_words = true;
            }
            Some("LANGUAGE") => self.language = Language::parse(args)?,
            Some(flag) => self.flags.push(flag),
            None if args.is_empty() => return Err(Error::syntax("No schema found")),
            None => return unknown(args),
        }
        Ok(())
    }

    /// The definition after `FT.ALTER`, given the arguments that follow the index name.
    pub fn alter(&self, arguments: &[&[u8]]) -> Result<Schema> {
        let added = match arguments {
            [schema, add, added @ ..]
                if schema.eq_ignore_ascii_case(b"SCHEMA") && add.eq_ignore_ascii_case(b"ADD") =>
            {
                added
            }
            [option, ..] if option.eq_ignore_ascii_case(b"SKIPINITIALSCAN") => {
                return unknown(&mut Args::new(arguments));
            }
            [option, ..] if !option.eq_ignore_ascii_case(b"SCHEMA") => {
                return Err(Error::syntax("ALTER must be followed by SCHEMA"));
            }
            _ => return Err(Error::syntax("Unknown action passed to ALTER SCHEMA")),
        };
        let fields = parse_fields(&mut Args::new(added), self)?;
        let altered = Schema::from_stored(&[&split_stored(&self.encoded)?, added].concat());
        match altered {
            Ok(altered) if !altered.fields.iter().eq(self.fields.iter().chain(&fields)) => {
                Err(Error::syntax(format!(
                    "{} cannot be the name of an added field",
                    quoted(added[0])
                )))
            }
            altered => altered,
        }
    }

    /// The stored form: each argument after its length, a little-endian `u32`.
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Parses the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Schema> {
        Schema::from_stored(&split_stored(bytes)?)
    }

    fn from_stored(arguments: &[&[u8]]) -> Result<Schema> {
        let marked = [FeatureLevel::V6, FeatureLevel::V4]
            .into_iter()
            .find(|rules| arguments.starts_with(marker_of(*rules)));
        let rules = marked.unwrap_or(FeatureLevel::V3);
        Schema::parse_with_rules(rules, &arguments[marker_of(rules).len()..])
    }

    /// The arguments after `FT.CREATE` that define this index, with its added fields.
    pub(crate) fn arguments(&self) -> Vec<&[u8]> {
        let mut stored = split_stored(&self.encoded).expect("this module has encoded them");
        stored.split_off(marker_of(self.rules).len())
    }

    /// The name of the index.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The key prefixes. There is at least one, which may be empty.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    /// Whether any field is a vector.
    pub fn has_vectors(&self) -> bool {
        let is_vector = |field: &Field| matches!(field.kind, Kind::Vector(_));
        self.fields.iter().any(is_vector)
    }

    /// The JSONPath of each field, or `None` for an index of hashes. The caller validates them.
    pub fn json_paths(&self) -> Option<impl Iterator<Item = &str>> {
        self.is_json.then(|| self.identifiers())
    }

    /// Every hash field or JSONPath that indexing reads.
    pub(crate) fn identifiers(&self) -> impl Iterator<Item = &str> {
        let others = self
            .score_field
            .iter()
            .chain(&self.payload_field)
            .chain(self.condition.iter().flat_map(Condition::identifiers));
        self.fields
            .iter()
            .map(|field| &field.identifier)
            .chain(others)
            .map(String::as_str)
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields
            .iter()
            .position(|field| field.name.as_bytes() == name)
    }

    /// The position of a field, which must have the type `kind` if one is given.
    pub(crate) fn require(&self, name: &[u8], kind: Option<&str>) -> Result<usize> {
        let position = self
            .position(name)
            .ok_or_else(|| Error::syntax(format!("Unknown field {}", ticked(name))))?;
        match (self.fields[position].kind.name(), kind) {
            (actual, Some(kind)) if actual != kind => Err(Error::syntax(format!(
                "field {} is {actual}, not {kind}",
                quoted(name)
            ))),
            _ => Ok(position),
        }
    }
}

fn split_stored(mut bytes: &[u8]) -> Result<Vec<&[u8]>> {
    let mut arguments = Vec::new();
    while !bytes.is_empty() {
        let split = bytes
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
        let (argument, rest) = split.ok_or_else(|| Error::syntax("truncated index definition"))?;
        arguments.push(argument);
        bytes = rest;
    }
    Ok(arguments)
}

fn parse_fields(args: &mut Args<'_>, schema: &Schema) -> Result<Vec<Field>> {
    if args.is_empty() {
        return Err(Error::syntax("Fields arguments are missing"));
    }
    let mut fields: Vec<Field> = Vec::new();
    while fields.is_empty() || !args.is_empty() {
        let field = Field::parse(args, schema)?;
        if fields.iter().any(|other| other.name == field.name) {
            return Err(Error::syntax(format!(
                "Duplicate field in schema - {}",
                field.name.escape_debug()
            )));
        }
        fields.push(field);
        at_most(fields.len(), FIELDS_MAX, "fields")?;
    }
    Ok(fields)
}

impl Field {
    fn parse(args: &mut Args<'_>, schema: &Schema) -> Result<Field> {
        let identifier = name(args, "a field name")?;
        let name = if args.keyword("AS") {
            name(args, "an alias")?
        } else {
            identifier.clone()
        };
        let kind = match args.one_of(&TYPES) {
            Some("TAG") => Kind::Tag(TagOptions {
                separator: (!schema.is_json).then_some(b','),
                is_case_sensitive: false,
                indexes_empty: false,
            }),
            Some("TEXT") => Kind::Text,
            Some("NUMERIC") => Kind::Numeric,
            Some("GEO") => Kind::Geo,
            Some("GEOSHAPE") => Kind::Shape {
                is_spherical: args.one_of(&["FLAT", "SPHERICAL"]) != Some("FLAT"),
            },
            Some(_) if schema.rules == FeatureLevel::V3 => Kind::Vector(VectorOptions {
                component_max: LEVEL_3_COMPONENT_MAX,
                ..VectorOptions::parse(args)?
            }),
            Some(_) => Kind::Vector(VectorOptions::parse(args)?),
            None if args.is_empty() => {
                return Err(Error::syntax(format!(
                    "Field {} does not have a type",
                    ticked(name)
                )));
            }
            None => {
                return Err(Error::syntax(format!(
                    "Invalid field type for field {}",
                    ticked(name)
                )));
            }
        };
        let mut field = Field {
            identifier,
            name,
            kind,
            flags: Vec::new(),
            weight: 1.0,
        };
        while field.parse_option(args)? {}
        Ok(field)
    }

    /// Returns false at the end of the field.
    fn parse_option(&mut self, args: &mut Args<'_>) -> Result<bool> {
        // `weight NUMERIC` starts the next field.
        let mut ahead = *args;
        if ahead.one_of(&["WEIGHT", "SEPARATOR"]).is_some()
            && (ahead.keyword("AS") || ahead.one_of(&TYPES).is_some())
        {
            return Ok(false);
        }
        match &mut self.kind {
            Kind::Tag(options) if args.keyword("SEPARATOR") => match args.bytes("the separator")? {
                [byte] => options.separator = Some(*byte),
                other => {
                    return Err(Error::syntax(format!(
                        "Tag separator must be a single character. Got {}",
                        ticked(other)
                    )));
                }
            },
            Kind::Tag(options) if args.keyword("CASESENSITIVE") => {
                options.is_case_sensitive = true;
                self.flags.push("CASESENSITIVE");
            }
            Kind::Tag(options) if args.keyword("INDEXEMPTY") => {
                options.indexes_empty = true;
                self.flags.push("INDEXEMPTY");
            }
            Kind::Text if args.keyword("WEIGHT") => self.weight = number(args, "WEIGHT")?,
            Kind::Text if args.keyword("PHONETIC") => {
                // As in Redis, the language has no effect.
                if args.one_of(&["dm:en", "dm:fr", "dm:pt", "dm:es"]).is_none() {
                    return Err(Error::syntax(
                        "Matcher Format: <2 chars algorithm>:<2 chars language>. Use dm:en, dm:fr, \
                         dm:pt or dm:es",
                    ));
                }
                self.flags.push("PHONETIC");
            }
            Kind::Vector(_) if args.keyword("NOINDEX") => {
                return Err(unsupported("NOINDEX on a VECTOR field"));
            }
            _ => match args.one_of(&[
                "SORTABLE",
                "UNF",
                "NOSTEM",
                "INDEXMISSING",
                "INDEXEMPTY",
                "NOINDEX",
                "WITHSUFFIXTRIE",
            ]) {
                Some(flag) => self.flags.push(flag),
                None => return Ok(false),
            },
        }
        Ok(true)
    }

    pub(crate) fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }
}
