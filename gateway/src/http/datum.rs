//! JSON representation of binary keys and values.

use super::error::ApiError;
use crate::answer;
use crate::pool::PoolError;
use crate::store::FromReply;
use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;
use wire::Value;

/// Base64 with optional padding.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// A key or value: a string if it is valid UTF-8, otherwise `{"base64": "…"}`. Requests may use
/// either form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub(super) enum Datum {
    /// Text.
    Text(String),
    /// Any bytes.
    Bytes {
        /// In base64.
        #[schema(pattern = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$")]
        base64: String,
    },
}

// The derived implementation for an untagged enum cannot name an unknown field.
impl<'de> Deserialize<'de> for Datum {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Datum, D::Error> {
        deserializer.deserialize_any(DatumVisitor)
    }
}

struct DatumVisitor;

impl<'de> Visitor<'de> for DatumVisitor {
    type Value = Datum;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(r#"text, or bytes as {"base64": "..."}"#)
    }

    fn visit_str<E>(self, text: &str) -> Result<Datum, E> {
        Ok(Datum::Text(text.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Datum, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Encoded {
            base64: String,
        }
        Encoded::deserialize(MapAccessDeserializer::new(map))
            .map(|Encoded { base64 }| Datum::Bytes { base64 })
    }
}

impl Datum {
    pub(super) fn into_bytes(self) -> Result<Vec<u8>, ApiError> {
        match self {
            Datum::Text(text) => Ok(text.into_bytes()),
            Datum::Bytes { base64 } => LENIENT
                .decode(base64)
                .map_err(|error| ApiError::malformed(format!("base64: {error}"))),
        }
    }
}

impl From<Vec<u8>> for Datum {
    fn from(bytes: Vec<u8>) -> Datum {
        String::from_utf8(bytes).map_or_else(
            |error| Datum::Bytes {
                base64: LENIENT.encode(error.as_bytes()),
            },
            Datum::Text,
        )
    }
}

impl FromReply for Datum {
    fn from_reply(reply: Value) -> Result<Datum, PoolError> {
        answer::bytes(reply)?.map(Datum::from).ok_or(PoolError::Odd)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_back_as_they_were() {
        for bytes in [
            &b""[..],
            b"text",
            "für".as_bytes(),
            b"\0",
            b"\xff\xfe",
            b"\xc3",
        ] {
            let json = serde_json::to_string(&Datum::from(bytes.to_vec())).unwrap();
            let back: Datum = serde_json::from_str(&json).unwrap();
            assert_eq!(back.into_bytes().unwrap(), bytes, "{json}");
        }
        assert_eq!(
            serde_json::to_string(&Datum::from(b"\xff".to_vec())).unwrap(),
            r#"{"base64":"/w=="}"#
        );
        assert!(
            Datum::Bytes {
                base64: "!".to_owned()
            }
            .into_bytes()
            .is_err()
        );
        let error = serde_json::from_str::<Datum>("1").unwrap_err().to_string();
        assert!(
            error.starts_with("invalid type: integer `1`, expected text"),
            "{error}"
        );
    }
}
