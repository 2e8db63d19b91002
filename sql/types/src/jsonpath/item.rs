//! The values that a path computes with.

use std::borrow::Cow;

use crate::datetime::{ZonedTime, format_date, format_time, format_timestamp};
use crate::{Datum, Json, Numeric, Result, TimeZone, Type};

#[derive(Clone)]
pub(crate) enum Item<'a> {
    /// A part of the document, of the variables or of the path, or else a computed value.
    Json(Cow<'a, Json>),
    /// The result of `.datetime()`, and the offset with which a `timestamptz` was written.
    DateTime(Datum, Type, i64),
}

impl From<Json> for Item<'_> {
    fn from(json: Json) -> Self {
        Self::Json(Cow::Owned(json))
    }
}

impl<'a> From<&'a Json> for Item<'a> {
    fn from(json: &'a Json) -> Self {
        Self::Json(Cow::Borrowed(json))
    }
}

impl From<Numeric> for Item<'_> {
    fn from(number: Numeric) -> Self {
        Json::Number(number).into()
    }
}

impl<'a> Item<'a> {
    pub(super) fn json(&self) -> Option<&Json> {
        match self {
            Self::Json(json) => Some(json),
            Self::DateTime(..) => None,
        }
    }

    pub(super) fn number(&self) -> Option<&Numeric> {
        match self.json()? {
            Json::Number(number) => Some(number),
            _ => None,
        }
    }

    pub(super) fn string(&self) -> Option<&str> {
        match self.json()? {
            Json::String(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn array_length(&self) -> Option<usize> {
        match self.json()? {
            Json::Array(items) => Some(items.len()),
            _ => None,
        }
    }

    pub(super) fn is_object(&self) -> bool {
        matches!(self.json(), Some(Json::Object(_)))
    }

    /// A part of this item. That of a computed one is copied.
    pub(super) fn part(&self, find: impl Fn(&Json) -> Option<&Json>) -> Option<Self> {
        match self {
            Self::Json(Cow::Borrowed(json)) => find(json).map(Self::from),
            _ => find(self.json()?).cloned().map(Self::from),
        }
    }

    /// An element of an array, or the value of a member of an object.
    pub(super) fn child(&self, position: usize) -> Option<Self> {
        self.part(|json| match json {
            Json::Array(items) => items.get(position),
            Json::Object(members) => members.get(position).map(|(_, value)| value),
            _ => None,
        })
    }

    pub(super) fn children(&self) -> impl Iterator<Item = Self> {
        (0..).map_while(|position| self.child(position))
    }

    /// What it occupies, without the parts that it borrows.
    pub(super) fn memory_size(&self) -> usize {
        match self {
            Self::Json(Cow::Owned(json)) => json.memory_size(),
            _ => size_of::<Self>(),
        }
    }

    pub(super) fn type_name(&self) -> String {
        let name = match self {
            Self::DateTime(_, ty, _) => return ty.to_string(),
            Self::Json(json) => match **json {
                Json::Null => "null",
                Json::Bool(_) => "boolean",
                Json::Number(_) => "number",
                Json::String(_) => "string",
                Json::Array(_) => "array",
                Json::Object(_) => "object",
            },
        };
        name.into()
    }

    pub(crate) fn into_json(self) -> Result<Json> {
        Ok(Json::String(match self {
            Self::Json(json) => return Ok(json.into_owned()),
            Self::DateTime(Datum::Date(days), ..) => format_date(days),
            Self::DateTime(Datum::Time(micros), ..) => format_time(micros.unsigned_abs()),
            Self::DateTime(Datum::Timestamp(micros), ty, offset) => {
                let zone = (ty == Type::TimestampTz).then_some(TimeZone::fixed(offset));
                format_timestamp(micros, zone, true)
            }
            Self::DateTime(value, ..) => ZonedTime::of(&value)?.format(true),
        }))
    }
}
