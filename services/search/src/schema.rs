//! Index definitions: the arguments of `FT.CREATE`, and their stored form.

use crate::args::{at_most, counted, name, number, quoted, refuse, unsupported};
use crate::limits::{FIELDS_MAX, NAME_BYTES_MAX};
use crate::text::Tokenizer;
use crate::vector::VectorOptions;
use store::{Args, Error, Result};

const DEFINITION_BYTES_MAX: usize = 64 << 10;

/// Which hashes an index covers, and how their fields are indexed.
#[derive(Debug, PartialEq)]
pub struct Schema {
    name: String,
    prefixes: Vec<Vec<u8>>,
    pub(crate) fields: Vec<Field>,
    encoded: Vec<u8>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Field {
    /// The name in the hash.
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
    Terms(Tokenizer),
    Numeric,
    Vector(VectorOptions),
}

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Kind::Terms(Tokenizer::Tags { .. }) => "TAG",
            Kind::Terms(Tokenizer::Words) => "TEXT",
            Kind::Numeric => "NUMERIC",
            Kind::Vector(_) => "VECTOR",
        }
    }
}

impl Schema {
    /// Parses the arguments after `FT.CREATE`.
    pub fn parse(arguments: &[&[u8]]) -> Result<Schema> {
        at_most(arguments.iter().map(|argument| argument.len()).sum(), DEFINITION_BYTES_MAX, "bytes in an index definition")?;
        let args = &mut Args::new(arguments);
        let (name, prefixes) = (name(args, "the index name")?, parse_options(args)?);
        let mut fields: Vec<Field> = Vec::new();
        while fields.is_empty() || !args.is_empty() {
            let field = Field::parse(args)?;
            if fields.iter().any(|other| other.name == field.name) {
                return Err(Error::syntax(format!("duplicate field {}", quoted(&field.name))));
            }
            fields.push(field);
            at_most(fields.len(), FIELDS_MAX, "fields")?;
        }
        let encoded = arguments.iter().flat_map(|argument| [&(argument.len() as u32).to_le_bytes(), *argument].concat()).collect();
        Ok(Schema { name, prefixes, fields, encoded })
    }

    /// The stored form: each argument after its length, a little-endian `u32`.
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Parses the stored form.
    pub fn decode(mut bytes: &[u8]) -> Result<Schema> {
        let mut arguments = Vec::new();
        while !bytes.is_empty() {
            let split = bytes.split_first_chunk().and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
            let (argument, rest) = split.ok_or_else(|| Error::syntax("truncated index definition"))?;
            arguments.push(argument);
            bytes = rest;
        }
        Schema::parse(&arguments)
    }

    /// The name of the index.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The key prefixes. There is at least one, which may be empty.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| field.name.as_bytes() == name)
    }
}

/// Parses the options through `SCHEMA`, and returns the prefixes.
fn parse_options(args: &mut Args<'_>) -> Result<Vec<Vec<u8>>> {
    let mut prefixes = Vec::new();
    while !args.keyword("SCHEMA") {
        match args.one_of(&["ON", "PREFIX", "SCORE", "STOPWORDS", "NOOFFSETS", "NOHL", "NOFREQS", "MAXTEXTFIELDS"]) {
            Some("ON") if !args.keyword("HASH") => return refuse(args, "key type"),
            Some("PREFIX") => prefixes = counted(args, "PREFIX", FIELDS_MAX)?,
            Some("SCORE") => _ = number(args, "SCORE")?,
            Some("STOPWORDS") if !args.keyword("0") => return Err(unsupported("a STOPWORDS list")),
            Some(_) => {}
            None if args.is_empty() => return Err(Error::syntax("missing SCHEMA")),
            None => return refuse(args, "option"),
        }
    }
    prefixes.iter().try_for_each(|prefix| at_most(prefix.len(), NAME_BYTES_MAX, "bytes in a prefix"))?;
    Ok(if prefixes.is_empty() { vec![Vec::new()] } else { prefixes.into_iter().map(Vec::from).collect() })
}

impl Field {
    fn parse(args: &mut Args<'_>) -> Result<Field> {
        let identifier = name(args, "a field name")?;
        let name = if args.keyword("AS") { name(args, "an alias")? } else { identifier.clone() };
        let kind = match args.one_of(&TYPES) {
            Some("TAG") => Kind::Terms(Tokenizer::Tags { separator: b',', is_case_sensitive: false }),
            Some("TEXT") => Kind::Terms(Tokenizer::Words),
            Some("NUMERIC") => Kind::Numeric,
            Some(_) => Kind::Vector(VectorOptions::parse(args)?),
            None => return refuse(args, &format!("field {}: type", quoted(&name))),
        };
        let mut field = Field { identifier, name, kind, flags: Vec::new(), weight: 1.0 };
        while field.parse_option(args)? {}
        Ok(field)
    }

    /// Returns false at the end of the field.
    fn parse_option(&mut self, args: &mut Args<'_>) -> Result<bool> {
        // `weight NUMERIC` starts the next field.
        let mut ahead = *args;
        if ahead.one_of(&["WEIGHT", "SEPARATOR"]).is_some() && (ahead.keyword("AS") || ahead.one_of(&TYPES).is_some()) {
            return Ok(false);
        }
        if let Some(option) = args.one_of(&["PHONETIC", "WITHSUFFIXTRIE", "INDEXEMPTY", "NOINDEX"]) {
            return Err(unsupported(format_args!("field option '{option}'")));
        }
        match &mut self.kind {
            Kind::Terms(Tokenizer::Tags { separator, .. }) if args.keyword("SEPARATOR") => match args.bytes("the separator")? {
                [byte] => *separator = *byte,
                _ => return Err(Error::syntax("SEPARATOR must be one byte")),
            },
            Kind::Terms(Tokenizer::Tags { is_case_sensitive, .. }) if args.keyword("CASESENSITIVE") => {
                *is_case_sensitive = true;
                self.flags.push("CASESENSITIVE");
            }
            Kind::Terms(Tokenizer::Words) if args.keyword("WEIGHT") => self.weight = number(args, "WEIGHT")?,
            _ => match args.one_of(&["SORTABLE", "UNF", "NOSTEM", "INDEXMISSING"]) {
                Some(flag) => self.flags.push(flag),
                None => return Ok(false),
            },
        }
        Ok(true)
    }
}

const TYPES: [&str; 4] = ["TAG", "TEXT", "NUMERIC", "VECTOR"];
