//! Requests for tokens, through the bucket's proxy and with its timeouts and retry policy.

use super::{DOCUMENT_BYTES_MAX, IdentityError};
use crate::error::reason;
use futures_util::TryStreamExt;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest};
use object_store::{ClientOptions, RetryConfig};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{HeaderName, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt::Display;
use std::time::Instant;

pub(crate) struct Http {
    /// Requires HTTPS unless `GOOGLE_ALLOW_HTTP` is set.
    google: HttpClient,
    /// Metadata servers have no TLS.
    metadata: HttpClient,
    retry: RetryConfig,
}

pub(super) struct Request {
    method: Method,
    url: String,
    headers: Vec<(String, String)>,
    body: String,
}

impl Http {
    pub(crate) fn new(
        connector: &impl HttpConnector,
        options: &ClientOptions,
        retry: RetryConfig,
    ) -> object_store::Result<Http> {
        Ok(Http {
            google: connector.connect(options)?,
            metadata: connector.connect(&options.clone().with_allow_http(true))?,
            retry,
        })
    }

    pub(super) async fn send_to_google(&self, request: &Request) -> Result<String, IdentityError> {
        self.send(&self.google, request).await
    }

    pub(super) async fn send_to_metadata_server(
        &self,
        request: &Request,
    ) -> Result<String, IdentityError> {
        self.send(&self.metadata, request).await
    }

    /// Returns the body of a successful response.
    async fn send(&self, client: &HttpClient, request: &Request) -> Result<String, IdentityError> {
        let started = Instant::now();
        let mut pause = self.retry.backoff.init_backoff;
        let mut retries = 0;
        loop {
            let (cause, is_transient) = match execute(client, request.build()?).await {
                Ok((_, body)) if body.len() > DOCUMENT_BYTES_MAX => (
                    format!("the response exceeds {DOCUMENT_BYTES_MAX} bytes"),
                    false,
                ),
                Ok((status, body)) if status.is_success() => {
                    return Ok(String::from_utf8_lossy(&body).into_owned());
                }
                Ok((status, body)) => (
                    describe_rejection(status, &body),
                    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
                ),
                // An unknown error is our own, such as HTTP where it is not allowed.
                Err(error) => (reason(&error), error.kind() != HttpErrorKind::Unknown),
            };
            let is_exhausted =
                retries == self.retry.max_retries || started.elapsed() > self.retry.retry_timeout;
            if !is_transient || is_exhausted {
                return Err(request.error(cause));
            }
            tokio::time::sleep(pause).await;
            pause = self.retry.backoff.max_backoff.min(pause * 2);
            retries += 1;
        }
    }
}

/// Stops reading once the body is too large.
async fn execute(
    client: &HttpClient,
    request: HttpRequest,
) -> Result<(StatusCode, Vec<u8>), HttpError> {
    let response = client.execute(request).await?;
    let status = response.status();
    let mut chunks = response.into_body().bytes_stream();
    let mut body = Vec::new();
    while body.len() <= DOCUMENT_BYTES_MAX
        && let Some(chunk) = chunks.try_next().await?
    {
        body.extend_from_slice(&chunk);
    }
    Ok((status, body))
}

/// Quotes only the message of an OAuth or Google API error. Another body might echo a token.
fn describe_rejection(status: StatusCode, body: &[u8]) -> String {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let messages = [
        &body["error_description"],
        &body["error"]["message"],
        &body["error"],
    ];
    match messages.into_iter().find_map(Value::as_str) {
        Some(message) => format!("{status}: {message}"),
        None => status.to_string(),
    }
}

impl Request {
    pub(super) fn new(method: Method, url: &str) -> Request {
        Request {
            method,
            url: url.to_owned(),
            headers: Vec::new(),
            body: String::new(),
        }
    }

    pub(super) fn post(url: &str, body: String) -> Request {
        Request {
            body,
            ..Request::new(Method::POST, url)
        }
    }

    pub(super) fn header(mut self, name: &str, value: &str) -> Request {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(super) fn build(&self) -> Result<HttpRequest, IdentityError> {
        // `object_store` panics on an address that `Url` rejects.
        let url = Url::parse(&self.url).map_err(|error| self.error(error))?;
        let mut request = HttpRequest::new(self.body.clone().into());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = url.as_str().parse().map_err(|error| self.error(error))?;
        for (name, value) in &self.headers {
            let invalid = || self.error(format!("invalid header {name}"));
            let name = HeaderName::try_from(name).map_err(|_| invalid())?;
            let value = HeaderValue::try_from(value).map_err(|_| invalid())?;
            request.headers_mut().insert(name, value);
        }
        Ok(request)
    }

    /// Parses the response to this request. The parser's message could quote a token.
    pub(super) fn parse<T: DeserializeOwned>(&self, body: &str) -> Result<T, IdentityError> {
        serde_json::from_str(body).map_err(|_| self.error("the response has no credentials"))
    }

    /// Omits the query, which may be secret.
    pub(super) fn error(&self, cause: impl Display) -> IdentityError {
        let address = self.url.split('?').next().unwrap_or_default();
        IdentityError(format!("cannot get a token from {address}: {cause}"))
    }
}

pub(super) fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
