//! Validates a provider's environment variables. `object_store` puts them into URLs and headers
//! unchecked, and panics at the first request if the result is invalid.
//!
//! An error names the variable, but never quotes its value, which may be secret.

use crate::StoreError;
use crate::config::{Environment, Provider};
use crate::google::read_document;
use object_store::ClientConfigKey;
use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::client::HttpRequest;
use object_store::gcp::GoogleConfigKey;
use reqwest::Url;
use reqwest::header::HeaderValue;
use serde_json::Value;

/// Leaves an object's name enough of the 64 KiB that a request's URL may have.
const URL_BYTES_MAX: usize = 4096;
const EXPECTED_URL: &str = "expected a URL that begins with http:// or https://";

/// What a variable holds.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// The store's URL. If an empty one counted as unset, data would go to another service.
    StoreUrl,
    /// The URL of a source of credentials.
    IdentityUrl,
    /// A host, perhaps with a port.
    Host,
    /// A part of a host name or a path, such as a region.
    Name,
    /// The path of a URL.
    UrlPath,
    /// A file whose content becomes a header.
    TokenFile,
    /// Google's key as JSON, and a file with it.
    ServiceAccount,
    ServiceAccountFile,
    /// Text that may have spaces and line breaks.
    Text,
    Other,
}

/// Returns the environment without the empty variables that count as unset.
pub(crate) fn check(
    provider: Provider,
    environment: &Environment,
) -> Result<Environment, StoreError> {
    let mut checked = environment.clone();
    for (name, value) in environment {
        match kind_of(provider, name) {
            None => {}
            Some(Kind::IdentityUrl | Kind::UrlPath) if value.is_empty() => {
                checked.remove(name);
            }
            Some(kind) => {
                check_value(kind, value).map_err(|cause| StoreError::of_variable(name, &cause))?
            }
        }
    }
    Ok(checked)
}

/// Whether the provider's client reads this variable.
pub(crate) fn is_used(provider: Provider, name: &str) -> bool {
    kind_of(provider, name).is_some()
}

fn kind_of(provider: Provider, name: &str) -> Option<Kind> {
    let key = name.to_ascii_lowercase();
    match (provider, name) {
        (_, "ALLOW_HTTP") | (Provider::Azure, "IDENTITY_HEADER") => Some(Kind::Other),
        (Provider::S3, "AWS_EC2_METADATA_SERVICE_ENDPOINT")
        | (Provider::Azure, "IDENTITY_ENDPOINT") => Some(Kind::IdentityUrl),
        (Provider::Azure, "AZURITE_BLOB_STORAGE_URL") => Some(Kind::StoreUrl),
        (Provider::Google, "GCE_METADATA_HOST" | "GCE_METADATA_ROOT" | "GCE_METADATA_IP") => {
            Some(Kind::Host)
        }
        _ if !name.starts_with(&format!("{}_", provider.prefix())) => None,
        (Provider::S3, _) => key.parse().ok().map(s3_kind),
        (Provider::Azure, _) => key.parse().ok().map(azure_kind),
        (Provider::Google, _) => key.parse().ok().map(google_kind),
    }
}

fn s3_kind(key: AmazonS3ConfigKey) -> Kind {
    use AmazonS3ConfigKey::*;
    match key {
        Endpoint | S3Endpoint => Kind::StoreUrl,
        MetadataEndpoint | StsEndpoint | ContainerCredentialsFullUri => Kind::IdentityUrl,
        ContainerCredentialsRelativeUri => Kind::UrlPath,
        ContainerAuthorizationTokenFile => Kind::TokenFile,
        Region | DefaultRegion => Kind::Name,
        Client(key) => client_kind(key),
        _ => Kind::Other,
    }
}

fn azure_kind(key: AzureConfigKey) -> Kind {
    use AzureConfigKey::*;
    match key {
        Endpoint => Kind::StoreUrl,
        AuthorityHost | MsiEndpoint | FabricTokenServiceUrl => Kind::IdentityUrl,
        AccountName | AuthorityId => Kind::Name,
        Client(key) => client_kind(key),
        _ => Kind::Other,
    }
}

fn google_kind(key: GoogleConfigKey) -> Kind {
    match key {
        GoogleConfigKey::BaseUrl => Kind::StoreUrl,
        GoogleConfigKey::ServiceAccountKey => Kind::ServiceAccount,
        GoogleConfigKey::ServiceAccount => Kind::ServiceAccountFile,
        GoogleConfigKey::Client(key) => client_kind(key),
        _ => Kind::Other,
    }
}

fn client_kind(key: ClientConfigKey) -> Kind {
    match key {
        ClientConfigKey::ProxyCaCertificate | ClientConfigKey::ProxyExcludes => Kind::Text,
        _ => Kind::Other,
    }
}

fn check_value(kind: Kind, value: &str) -> Result<(), String> {
    if !matches!(kind, Kind::Text | Kind::ServiceAccount) {
        check_line(value)?;
    }
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    // `object_store` reports a file that cannot be read.
    let content = || read_document(value).unwrap_or_default();
    let (is_valid, cause) = match kind {
        Kind::StoreUrl | Kind::IdentityUrl => (is_url(value), EXPECTED_URL),
        Kind::Host => (
            !value.contains('/') && is_url(&format!("http://{value}")),
            "expected a host, perhaps with a port",
        ),
        Kind::Name => (
            value.bytes().all(is_name) && is_url(&format!("https://a.{value}.invalid")),
            "expected letters, digits, hyphens, underscores and periods",
        ),
        Kind::UrlPath => (
            value.starts_with('/') && is_url(&format!("http://host{value}")),
            "expected the path of a URL",
        ),
        Kind::TokenFile => (
            HeaderValue::try_from(content()).is_ok(),
            "its file has a line break or another control character",
        ),
        Kind::ServiceAccount => return check_service_account(value),
        Kind::ServiceAccountFile => return check_service_account(&content()),
        Kind::Text | Kind::Other => return Ok(()),
    };
    is_valid.ok_or_else(|| cause.into())
}

fn check_line(value: &str) -> Result<(), &'static str> {
    if value.contains('\r') {
        Err("it has a carriage return, as from a file with Windows line endings")
    } else if value.contains(char::is_control) {
        Err("it has a line break or another control character")
    } else if value.trim() != value {
        Err("it begins or ends with a space")
    } else if value.contains(char::REPLACEMENT_CHARACTER) {
        Err("it is not valid UTF-8")
    } else {
        Ok(())
    }
}

fn check_service_account(json: &str) -> Result<(), String> {
    let account: Value = serde_json::from_str(json).unwrap_or_default();
    match account["gcs_base_url"].as_str() {
        Some(url) if !is_url(url) => Err(format!("its gcs_base_url: {EXPECTED_URL}")),
        _ => Ok(()),
    }
}

/// A request's address passes through two parsers, which accept different texts.
fn is_url(text: &str) -> bool {
    let mut request = HttpRequest::new(String::new().into());
    let Ok(uri) = text.parse() else {
        return false;
    };
    *request.uri_mut() = uri;
    matches!(request.uri().scheme_str(), Some("http" | "https"))
        && text.len() <= URL_BYTES_MAX
        && !text.contains('#')
        && Url::parse(text).is_ok()
}
