//! The `credential_source` of an external account: where the other provider's token is.

use super::aws::AwsSource;
use super::http::{Http, Request};
use super::{IdentityError, read_document};
use crate::config::Environment;
use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(try_from = "Value")]
pub(super) enum Source {
    File(FileSource),
    Url(UrlSource),
    Aws(AwsSource),
}

#[derive(Deserialize)]
pub(super) struct FileSource {
    file: String,
    #[serde(default)]
    format: Format,
}

#[derive(Deserialize)]
pub(super) struct UrlSource {
    url: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    #[serde(default)]
    format: Format,
}

#[derive(Default, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Format {
    #[default]
    Text,
    Json {
        subject_token_field_name: String,
    },
}

/// The kinds share field names, so the specification gives this order.
impl TryFrom<Value> for Source {
    type Error = String;

    fn try_from(fields: Value) -> Result<Source, String> {
        let source = if let Some(environment_id) = fields.get("environment_id") {
            if environment_id != "aws1" {
                return Err(format!("environment_id {environment_id} is not supported"));
            }
            AwsSource::deserialize(fields).map(Source::Aws)
        } else if fields.get("file").is_some() {
            FileSource::deserialize(fields).map(Source::File)
        } else if fields.get("url").is_some() {
            UrlSource::deserialize(fields).map(Source::Url)
        } else {
            return Err(
                "credential_source needs `file`, `url` or `environment_id`; \
                        executables and certificates are not supported"
                    .to_owned(),
            );
        };
        source.map_err(|error| format!("credential_source: {error}"))
    }
}

impl Source {
    /// Reads the token each time, because its provider rotates it.
    pub(super) async fn token(
        &self,
        http: &Http,
        environment: &Environment,
        audience: &str,
    ) -> Result<String, IdentityError> {
        match self {
            Source::File(FileSource { file, format }) => {
                let text = read_document(file).map_err(|error| error.to_string());
                text.and_then(|text| format.extract(&text))
                    .map_err(|cause| {
                        IdentityError(format!("cannot read the token {file}: {cause}"))
                    })
            }
            Source::Url(source) => {
                let mut request = Request::new(Method::GET, &source.url);
                for (name, value) in &source.headers {
                    request = request.header(name, value);
                }
                let text = http.send_to_metadata_server(&request).await?;
                let token = source.format.extract(&text);
                token.map_err(|cause| request.error(cause))
            }
            Source::Aws(source) => source.token(http, environment, audience).await,
        }
    }
}

impl Format {
    fn extract(&self, text: &str) -> Result<String, String> {
        match self {
            Format::Text if text.trim().is_empty() => Err("it is empty".to_owned()),
            Format::Text => Ok(text.trim().to_owned()),
            Format::Json {
                subject_token_field_name: field,
            } => {
                let document: Value = serde_json::from_str(text).unwrap_or_default();
                let token = document[field].as_str().map(str::to_owned);
                token.ok_or_else(|| format!("it is not JSON with the field {field}"))
            }
        }
    }
}
