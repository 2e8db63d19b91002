//! Text search functions and operators.

use std::collections::HashSet;

use super::registry::Registry;
use super::{Call, json_build};
use crate::error::{ensure, error};
use crate::json::Shallow;
use crate::limits::check_depth;
use crate::search::{
    Configuration, DEFAULT_WEIGHTS, Dictionary, Lookup, Query, TokenType, Vector, WEIGHT_LETTERS,
    headline, parse_weight, rank, rank_by_cover,
};
use crate::{Datum, Json, Result, Type};

pub(super) fn register(r: &mut Registry) {
    r.scalar("get_current_ts_config() regconfig stable", |c| {
        default_configuration(c).map(Datum::Int)
    });
    r.scalar(
        "to_tsvector(regconfig, T) tsvector for text jsonb; to_tsvector(T) tsvector stable for \
         text jsonb",
        |c| document(c, c.args.len() - 1)?.into_datum(),
    );
    r.scalar(
        "to_tsquery plainto_tsquery phraseto_tsquery websearch_to_tsquery(regconfig, text) tsquery;
        to_tsquery plainto_tsquery phraseto_tsquery websearch_to_tsquery(text) tsquery stable",
        |c| {
            let text = c.text(c.args.len() - 1)?;
            let configuration = configuration(c)?;
            stored(match c.function.name {
                "to_tsquery" => Query::parse(text, Some(configuration)),
                "websearch_to_tsquery" => Query::of_web_search(text, configuration),
                name => Query::of_text(text, configuration, name == "phraseto_tsquery"),
            })
        },
    );
    r.scalar(
        "@@(tsvector, tsquery) bool; @@(text, T) bool stable for tsquery text",
        |c| Ok(query(c, 1)?.matches(&document(c, 0)?, &|_| true).into()),
    );
    r.scalar("@@(tsquery, tsvector) bool", |c| {
        Ok(query(c, 0)?.matches(&document(c, 1)?, &|_| true).into())
    });
    r.scalar("&& ||(tsquery, tsquery) tsquery", |c| {
        stored(query(c, 0)?.join(c.function.name, query(c, 1)?))
    });
    r.scalar(
        "<->(tsquery, tsquery) tsquery; tsquery_phrase(tsquery, tsquery, int4?) tsquery",
        |c| stored(query(c, 0)?.followed_by(c.optional_int(2).unwrap_or(1), query(c, 1)?)),
    );
    r.scalar("!!(tsquery) tsquery", |c| {
        stored(Query::Not(Box::new(query(c, 0)?)).cleaned())
    });
    r.scalar("numnode(tsquery) int4", |c| {
        Ok((query(c, 0)?.nodes() as i64).into())
    });
    r.scalar(
        "ts_rank ts_rank_cd(tsvector, tsquery, int4?) float4; ts_rank ts_rank_cd(_float4, \
         tsvector, tsquery, int4?) float4",
        ranked,
    );
    r.scalar(
        "ts_headline(regconfig, text, tsquery, text?) text; ts_headline(text, tsquery, text?) text \
         stable",
        |c| {
            let first = usize::from(c.ty(0) == Type::RegConfig);
            Ok(headline(
                c.text(first)?,
                &query(c, first + 1)?,
                configuration(c)?,
                c.optional_text(first + 2).unwrap_or(""),
                c.env,
            )?
            .into())
        },
    );
    register_vectors(r);
    register_documents(r);
    register_queries(r);
    register_dictionaries(r);
}

fn register_dictionaries(r: &mut Registry) {
    r.set(
        "ts_token_type(T) tokid:int4,alias:text,description:text for oid text",
        |c| {
            let exists = match &c.args[0] {
                Datum::Int(oid) => *oid == i64::from(TokenType::PARSER_OID),
                _ => {
                    let name = crate::parse_qualified_name(c.text(0)?)?.join(".");
                    matches!(&*name, "default" | "pg_catalog.default")
                }
            };
            ensure!(
                exists,
                UNDEFINED_OBJECT,
                "the only text search parser is default"
            );
            Ok(Box::new(TokenType::all().map(|ty| {
                Ok(vec![
                    ty.number().into(),
                    ty.alias().into(),
                    ty.description().into(),
                ])
            })))
        },
    );
    r.scalar("ts_lexize(regdictionary, text) _text", |c| {
        let oid = c.int(0)? as u32;
        let found = Dictionary::from_oid(oid).or_else(|| c.env.search_dictionary(oid));
        let dictionary = found.ok_or_else(|| {
            error!(
                UNDEFINED_OBJECT,
                "text search dictionary with OID {oid} does not exist"
            )
        })?;
        let word = c.text(1)?;
        let letters = c.search_letters();
        let lexemes = match dictionary {
            // A filter keeps the case, and does not know a word that it leaves unchanged.
            Dictionary::Unaccent => {
                let plain = super::without_accents(word);
                (plain != word).then(|| vec![plain.into()])
            }
            _ if word.is_empty() => Some(Vec::new()),
            _ => match dictionary.look_up(letters.lower(word), letters) {
                Lookup::Lexeme(lexeme) => Some(vec![lexeme.into()]),
                Lookup::StopWord => Some(Vec::new()),
                Lookup::Passed(_) => None,
            },
        };
        Ok(lexemes.map_or(Datum::Null, |items: Vec<Datum>| items.into()))
    });
}

fn register_documents(r: &mut Registry) {
    r.scalar(
        "to_tsvector(regconfig, json) tsvector; to_tsvector(json) tsvector stable",
        |c| document(c, c.args.len() - 1)?.into_datum(),
    );
    r.scalar(
        "json_to_tsvector(regconfig, json, jsonb) tsvector; json_to_tsvector(json, jsonb) tsvector \
         stable; jsonb_to_tsvector(regconfig, jsonb, jsonb) tsvector; jsonb_to_tsvector(jsonb, \
         jsonb) tsvector stable",
        |c| {
            let last = c.args.len() - 1;
            json_document(c, last - 1, &json_kinds(c.jsonb(last)?)?)?.into_datum()
        },
    );
    r.scalar(
        "ts_headline(regconfig, T, tsquery, text?) T for json jsonb; ts_headline(T, tsquery, \
         text?) T stable for json jsonb",
        |c| {
            let first = usize::from(c.ty(0) == Type::RegConfig);
            let query = query(c, first + 1)?;
            let options = c.optional_text(first + 2).unwrap_or("");
            let mark = |text: &str| headline(text, &query, configuration(c)?, options, c.env);
            // Invalid options are an error even if the document has no strings.
            mark("")?;
            let text = c.output(first).unwrap_or_default();
            json_build::document(c, &json_build::compacted(&text, false, &mark, 0)?)
        },
    );
    r.scalar("ts_filter(tsvector, _char) tsvector", |c| {
        let weights = c.array(1)?.iter().map(|weight| match weight.as_str() {
            None => Err(error!(
                NULL_VALUE_NOT_ALLOWED,
                "weight array may not contain nulls"
            )),
            Some(text) => weight_of(text),
        });
        let weights = weights.collect::<Result<Vec<_>>>()?;
        edited(c, |vector| {
            vector.0.retain(|_, found| {
                found.retain(|_, weight| weights.contains(weight));
                !found.is_empty()
            })
        })
    });
    r.set(
        "unnest(tsvector) lexeme:text,positions:_int2,weights:_text",
        |c| {
            let rows = document(c, 0)?.0.into_iter().map(|(word, found)| {
                let list = |items: Vec<Datum>| Datum::from((!items.is_empty()).then_some(items));
                let letter = |weight: &u8| WEIGHT_LETTERS[usize::from(*weight)].to_string().into();
                let positions = found.keys().map(|position| (*position).into()).collect();
                Ok(vec![
                    word.into(),
                    list(positions),
                    list(found.values().map(letter).collect()),
                ])
            });
            Ok(Box::new(rows))
        },
    );
}

fn register_queries(r: &mut Registry) {
    r.scalar(
        "@@@(tsvector, tsquery) bool; @@@(tsquery, tsvector) bool",
        |c| {
            let position = usize::from(c.ty(1) == Type::TsQuery);
            Ok(query(c, position)?
                .matches(&document(c, 1 - position)?, &|_| true)
                .into())
        },
    );
    r.scalar("@> <@(tsquery, tsquery) bool", |c| {
        let inner = usize::from(c.function.name == "@>");
        let words = |index| {
            let query = query(c, index)?;
            Result::Ok(HashSet::<String>::from_iter(
                query.terms().iter().map(|term| term.word.clone()),
            ))
        };
        Ok(words(inner)?.is_subset(&words(1 - inner)?).into())
    });
    r.scalar("querytree(tsquery) text", |c| {
        let indexable = query(c, 0)?.indexable();
        Ok(indexable
            .map_or("T".into(), |query| query.to_string())
            .into())
    });
    r.scalar("ts_rewrite(tsquery, tsquery, tsquery) tsquery", |c| {
        stored(query(c, 0)?.rewritten(query(c, 1)?, query(c, 2)?))
    });
}

fn weight_of(text: &str) -> Result<u8> {
    let weight = text.chars().next().and_then(parse_weight);
    weight.ok_or_else(|| error!(INVALID_PARAMETER_VALUE, "unrecognized weight"))
}

fn register_vectors(r: &mut Registry) {
    r.scalar("length(tsvector) int4", |c| {
        Ok((document(c, 0)?.0.len() as i64).into())
    });
    r.scalar("||(tsvector, tsvector) tsvector", |c| {
        document(c, 1).and_then(|other| edited(c, |vector| vector.append(other)))
    });
    r.scalar("strip(tsvector) tsvector", |c| {
        edited(c, |vector| {
            vector.0.values_mut().for_each(|found| found.clear())
        })
    });
    r.scalar("setweight(tsvector, char, _text?) tsvector", |c| {
        let weight = weight_of(c.text(1)?)?;
        let is_listed = |word: &str| {
            c.array(2)
                .ok()
                .is_none_or(|words| words.contains(&word.into()))
        };
        edited(c, |vector| {
            vector
                .0
                .iter_mut()
                .filter(|(word, _)| is_listed(word))
                .flat_map(|(_, found)| found.values_mut())
                .for_each(|own| *own = weight)
        })
    });
    r.scalar("ts_delete(tsvector, T) tsvector for text _text", |c| {
        edited(c, |vector| {
            c.array(1)
                .unwrap_or(&c.args[1..])
                .iter()
                .filter_map(Datum::as_str)
                .for_each(|word| drop(vector.0.remove(word)))
        })
    });
    r.scalar("tsvector_to_array(tsvector) _text", |c| {
        Ok(Datum::Array(
            document(c, 0)?.0.into_keys().map(Datum::from).collect(),
        ))
    });
    r.scalar("array_to_tsvector(_text) tsvector", |c| {
        let words = c.array(0)?.iter().map(|word| {
            Some((
                word.as_str().filter(|word| !word.is_empty())?.to_owned(),
                Default::default(),
            ))
        });
        Vector(
            words.collect::<Option<_>>().ok_or_else(|| {
                error!(NULL_VALUE_NOT_ALLOWED, "a lexeme cannot be null or empty")
            })?,
        )
        .into_datum()
    });
}

fn default_configuration(c: &Call) -> Result<i64> {
    let name = c
        .env
        .call("current_setting", &["default_text_search_config".into()])?;
    let oid = Datum::from_text(name.as_str().unwrap_or_default(), Type::RegConfig, c.env)?;
    oid.as_int().ok_or_else(|| c.function.misused())
}

fn configuration<'a>(c: &'a Call) -> Result<Configuration<'a>> {
    let oid = c
        .optional_int(0)
        .map_or_else(|| default_configuration(c), Ok)?;
    Configuration::from_oid(oid as u32, c.search_letters(), c.env)
}

/// A `tsvector`, or the words of a text or of the strings in a JSON document.
fn document(c: &Call, index: usize) -> Result<Vector> {
    match c.ty(index) {
        Type::TsVector => Vector::parse(c.text(index)?),
        Type::Json | Type::Jsonb => json_document(c, index, &["string"]),
        _ => {
            let mut vector = Vector::default();
            vector.add_text(c.text(index)?, configuration(c)?, 0, c.env)?;
            Ok(vector)
        }
    }
}

/// The parts of a document that the filter of `json_to_tsvector` names.
fn json_kinds(filter: &Json) -> Result<Vec<&'static str>> {
    const KINDS: [&str; 4] = ["string", "numeric", "boolean", "key"];
    let names = match filter {
        Json::Array(items) => &items[..],
        _ => std::slice::from_ref(filter),
    };
    let mut kinds = Vec::new();
    for name in names {
        match name {
            Json::String(name) if name.eq_ignore_ascii_case("all") => kinds.extend(KINDS),
            Json::String(name)
                if let Some(kind) = KINDS.iter().find(|kind| name.eq_ignore_ascii_case(kind)) =>
            {
                kinds.push(kind)
            }
            _ => {
                return Err(
                    error!(INVALID_PARAMETER_VALUE, "wrong flag in flag array: {name}")
                        .with_hint("Possible values are string, numeric, boolean, key and all."),
                );
            }
        }
    }
    Ok(kinds)
}

fn json_document(c: &Call, index: usize, kinds: &[&str]) -> Result<Vector> {
    let configuration = configuration(c)?;
    let mut vector = Vector::default();
    let mut offset = 0;
    let text = c.output(index).unwrap_or_default();
    visit_json(&text, 0, &mut |kind, text| {
        if kinds.contains(&kind) {
            let (last, has_lexemes) = vector.add_text(text, configuration, offset, c.env)?;
            // A phrase cannot span two strings.
            offset = last + u32::from(has_lexemes);
        }
        Ok(())
    })?;
    Ok(vector)
}

/// Passes the kind and the text of each key and scalar, in order.
fn visit_json(
    text: &str,
    depth: usize,
    visit: &mut dyn FnMut(&str, &str) -> Result<()>,
) -> Result<()> {
    check_depth(depth)?;
    match Shallow::parse(text)? {
        Shallow::Array(items) => items
            .iter()
            .try_for_each(|item| visit_json(item.get(), depth + 1, visit)),
        Shallow::Object(members) => members.iter().try_for_each(|(key, value)| {
            visit("key", key)?;
            visit_json(value.get(), depth + 1, visit)
        }),
        Shallow::String(text) => visit("string", &text),
        Shallow::Token("null") => Ok(()),
        Shallow::Token(word @ ("true" | "false")) => visit("boolean", word),
        Shallow::Token(number) => visit("numeric", number),
    }
}

fn query(c: &Call, index: usize) -> Result<Query> {
    if c.ty(index) == Type::TsQuery {
        Query::parse(c.text(index)?, None)
    } else {
        Query::of_text(c.text(index)?, configuration(c)?, false)
    }
}

fn stored(query: Result<Query>) -> Result<Datum> {
    query.map(Query::into_datum)
}

fn edited(c: &Call, edit: impl FnOnce(&mut Vector)) -> Result<Datum> {
    let mut vector = document(c, 0)?;
    edit(&mut vector);
    vector.into_datum()
}

fn ranked(c: &Call) -> Result<Datum> {
    let mut weights = DEFAULT_WEIGHTS;
    let first = usize::from(c.ty(0) != Type::TsVector);
    if let Ok(given) = c.array(0) {
        ensure!(
            given.len() >= 4,
            ARRAY_SUBSCRIPT_ERROR,
            "array of weight is too short"
        );
        for (weight, given) in weights.iter_mut().zip(given) {
            let Datum::Float(given @ ..=1.0) = given else {
                return Err(error!(INVALID_PARAMETER_VALUE, "weight out of range"));
            };
            *weight = if *given < 0.0 { *weight } else { *given as f32 };
        }
    }
    let method = if c.function.name == "ts_rank" {
        rank
    } else {
        rank_by_cover
    };
    Ok(f64::from(method(
        &document(c, first)?,
        &query(c, first + 1)?,
        weights,
        c.optional_int(first + 2).unwrap_or(0),
        c.env,
    )?)
    .into())
}
