//! Turns object store errors into actionable messages.

use crate::config::Provider;
use crate::google::IdentityError;
use std::error::Error;
use std::fmt;

/// A failed operation, with its object and cause. Credentials are redacted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreError {
    text: String,
}

/// Environment variables whose values are redacted. A proxy URL may contain a password.
const SECRETS: &[&str] = &[
    "AWS_PROXY_URL",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AZURE_CLIENT_SECRET",
    "AZURE_PROXY_URL",
    "AZURE_STORAGE_ACCESS_KEY",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_CLIENT_SECRET",
    "AZURE_STORAGE_TOKEN",
    "GOOGLE_BEARER_TOKEN",
    "GOOGLE_PROXY_URL",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "IDENTITY_HEADER",
];

impl StoreError {
    pub(crate) fn new(text: impl Into<String>) -> StoreError {
        let mut text = text.into();
        for secret in SECRETS
            .iter()
            .filter_map(|name| std::env::var(name).ok())
            .filter(|secret| !secret.is_empty())
        {
            text = text.replace(&secret, "***");
        }
        // Azure's shared access signatures are in the URL.
        let mut parts = text.split("sig=");
        let first = parts.next().unwrap_or_default().to_owned();
        StoreError {
            text: parts.fold(first, |text, part| {
                format!(
                    "{text}sig=***{}",
                    part.trim_start_matches(|c| !"& )".contains(c))
                )
            }),
        }
    }

    /// `cause` must not quote the value. Redacting a short secret would garble the message.
    pub(crate) fn of_variable(name: &str, cause: &str) -> StoreError {
        StoreError {
            text: format!("invalid {name}: {cause}"),
        }
    }

    /// Describes the failure of operation `what` on the object at `place`.
    pub(crate) fn of(
        what: &str,
        place: &str,
        bucket: &str,
        error: &object_store::Error,
    ) -> StoreError {
        if let Some(cause) = causes(error).find(|cause| cause.is::<IdentityError>()) {
            return StoreError::new(format!("cannot {what} {place}: {cause}"));
        }
        let text = chain(error);
        let response = answer(&text);
        let provider = Provider::of(place).unwrap_or(Provider::S3);
        StoreError::new(match error {
            _ if text.contains("Account must be specified") => {
                format!("cannot {what} {place}: set AZURE_STORAGE_ACCOUNT_NAME")
            }
            _ if is_bucket_missing(&response) => {
                format!("cannot {what} {place}: there is no bucket {bucket}; create it first")
            }
            object_store::Error::NotFound { .. } => {
                format!("cannot {what} {place}: no such object")
            }
            object_store::Error::PermissionDenied { .. }
            | object_store::Error::Unauthenticated { .. } => {
                format!(
                    "cannot {what} {place}: access denied; check the credentials and their \
                     permissions: {response}"
                )
            }
            _ if text.contains("URL scheme is not allowed") => {
                format!(
                    "cannot {what} {place}: the endpoint uses unencrypted HTTP; set \
                     {}_ALLOW_HTTP=true to allow it",
                    provider.prefix()
                )
            }
            _ if text.contains("No CA certificates") => {
                format!(
                    "cannot {what} {place}: no CA certificates found; install ca-certificates or \
                     set SSL_CERT_FILE"
                )
            }
            _ if text.contains("169.254.169.254") => format!(
                "cannot {what} {place}: there are no credentials in the environment ({}), and no \
                 instance role is available",
                provider.credentials()
            ),
            _ if response == text && text.contains("HTTP error") => {
                format!(
                    "cannot {what} {place}: the store cannot be reached: {}",
                    reason(error)
                )
            }
            _ => format!("cannot {what} {place}: {response}"),
        })
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for StoreError {}

pub(crate) fn is_bucket_missing(response: &str) -> bool {
    response.contains("NoSuchBucket") || response.contains("ContainerNotFound")
}

/// The code and message of an XML error response, or the whole text if it contains none.
fn answer(text: &str) -> String {
    let between = |tag: &str| {
        let (_, rest) = text.split_once(&format!("<{tag}>"))?;
        rest.split_once(&format!("</{tag}>"))
            .map(|(inner, _)| inner)
    };
    match (between("Code"), between("Message")) {
        (Some(code), Some(message)) => {
            format!("{code}: {}", message.lines().next().unwrap_or_default())
        }
        (Some(code), None) => code.to_owned(),
        _ => text.to_owned(),
    }
}

/// An error and its sources, outermost first.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Joins the messages of an error and its sources, omitting repeats.
fn chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in causes(error).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// The root cause.
pub(crate) fn reason(error: &(dyn Error + 'static)) -> String {
    causes(error)
        .last()
        .map(ToString::to_string)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> object_store::Error {
        object_store::Error::PermissionDenied {
            path: "p".into(),
            source: text.into(),
        }
    }

    #[test]
    fn signatures_in_urls_are_redacted() {
        assert_eq!(
            StoreError::new("GET https://a/b?sig=c%2Bd&sp=r (?sig=e)").to_string(),
            "GET https://a/b?sig=***&sp=r (?sig=***)"
        );
    }

    #[test]
    fn messages_include_the_response_of_the_store() {
        let text = "Server returned non-2xx status code: 403 Forbidden: \
            <Error><Code>InvalidAccessKeyId</Code><Message>no such \
            key</Message><AWSAccessKeyId>AKIA</AWSAccessKeyId></Error>";
        let message = StoreError::of("write", "s3://b/o", "b", &refused(text)).to_string();
        assert!(
            message.ends_with("their permissions: InvalidAccessKeyId: no such key"),
            "{message}"
        );
        let missing = object_store::Error::NotFound {
            path: "p".into(),
            source: "<Code>NoSuchBucket</Code>".into(),
        };
        assert!(
            StoreError::of("list", "s3://b", "b", &missing)
                .to_string()
                .contains("there is no bucket b; create it first")
        );
        let absent = object_store::Error::NotFound {
            path: "p".into(),
            source: "<Code>NoSuchKey</Code>".into(),
        };
        assert_eq!(
            StoreError::of("read", "s3://b/o", "b", &absent).to_string(),
            "cannot read s3://b/o: no such object"
        );
    }
}
