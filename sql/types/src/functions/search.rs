//! Text search functions and operators.

use super::Call;
use super::registry::Registry;
use crate::error::{ensure, error};
use crate::internal::{Datum, Json, Result, Type};
use crate::search::{
    Configuration, DEFAULT_WEIGHTS, Query, Vector, headline, parse_weight, rank, rank_by_cover,
};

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
        let weight = c
            .text(1)?
            .chars()
            .next()
            .and_then(parse_weight)
            .ok_or_else(|| error!(INVALID_PARAMETER_VALUE, "unrecognized weight"))?;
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
    Configuration::oid_of(name.as_str().unwrap_or_default()).map(i64::from)
}

fn configuration(c: &Call) -> Result<Configuration> {
    Ok(Configuration::from_oid(
        c.optional_int(0)
            .map_or_else(|| default_configuration(c), Ok)?,
    )?
    .0)
}

/// A `tsvector`, or the words of a text or of the strings in a JSON document.
fn document(c: &Call, index: usize) -> Result<Vector> {
    let mut vector = Vector::default();
    let mut offset = 0;
    let mut pending = match c.ty(index) {
        Type::TsVector => return Vector::parse(c.text(index)?),
        Type::Jsonb => vec![c.jsonb(index)?],
        _ => {
            return vector
                .add_text(c.text(index)?, configuration(c)?, 0, c.env)
                .map(|_| vector);
        }
    };
    while let Some(json) = pending.pop() {
        match json {
            // A phrase cannot span two strings.
            Json::String(text) => {
                offset = vector.add_text(text, configuration(c)?, offset, c.env)?
                    + u32::from(!vector.0.is_empty())
            }
            Json::Array(items) => pending.extend(items.iter().rev()),
            Json::Object(members) => pending.extend(members.iter().rev().map(|(_, value)| value)),
            _ => {}
        }
    }
    Ok(vector)
}

fn query(c: &Call, index: usize) -> Result<Query> {
    if c.ty(index) == Type::TsQuery {
        Query::parse(c.text(index)?, None)
    } else {
        Query::of_text(c.text(index)?, configuration(c)?, false)
    }
}

fn stored(query: Result<Query>) -> Result<Datum> {
    Ok(query?.to_string().into())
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
