//! Google's workload identity federation, which `object_store` lacks.
//!
//! An `external_account` file (AIP-4117) locates another identity provider's token. Google's
//! token service exchanges that token for its own, which may in turn be exchanged for a service
//! account's. Every address comes from the file; none has a default.

mod aws;
mod http;
mod subject;

use crate::config::Environment;
use async_trait::async_trait;
pub(crate) use http::Http;
use http::{Request, percent_encode};
use object_store::CredentialProvider;
use object_store::gcp::GcpCredential;
use serde::Deserialize;
use serde_json::{Value, json};
use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};
use subject::Source;
use tokio::sync::Mutex;

/// The limit for a credential file, a token file and a response.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const DEFAULT_LIFETIME_SECONDS: u32 = 3600;
/// How long before its expiry a token is replaced. It must outlast a request's retries.
const REFRESH_MARGIN: Duration = Duration::from_secs(300);

/// Why there is no access token. It never contains a token.
#[derive(Debug)]
pub(crate) struct IdentityError(String);

impl fmt::Display for IdentityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for IdentityError {}

#[derive(Deserialize)]
pub(crate) struct ExternalAccount {
    audience: String,
    subject_token_type: String,
    token_url: String,
    credential_source: Source,
    service_account_impersonation_url: Option<String>,
    service_account_impersonation: Option<Impersonation>,
}

#[derive(Deserialize)]
struct Impersonation {
    token_lifetime_seconds: Option<u32>,
}

#[derive(Deserialize)]
struct ExchangeResponse {
    access_token: String,
    expires_in: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ImpersonationResponse {
    access_token: String,
}

struct Token {
    credential: Arc<GcpCredential>,
    refresh_at: Instant,
}

impl ExternalAccount {
    /// The application default credentials, if they are in effect and of this type. Any other file,
    /// even an unreadable one, is left to `object_store`.
    pub(crate) fn find(environment: &Environment) -> Result<Option<Self>, IdentityError> {
        let has_other_credentials = environment.keys().any(|name| {
            matches!(
                name.as_str(),
                "GOOGLE_BEARER_TOKEN"
                    | "GOOGLE_SERVICE_ACCOUNT"
                    | "GOOGLE_SERVICE_ACCOUNT_KEY"
                    | "GOOGLE_SERVICE_ACCOUNT_PATH"
            )
        });
        if has_other_credentials {
            return Ok(None);
        }
        let named = environment.get("GOOGLE_APPLICATION_CREDENTIALS").cloned();
        let in_home = environment
            .get("HOME")
            .map(|home| format!("{home}/.config/gcloud/application_default_credentials.json"));
        let Some(path) = named.or(in_home) else {
            return Ok(None);
        };
        let text = read_document(&path).unwrap_or_default();
        let file: Value = serde_json::from_str(&text).unwrap_or_default();
        if file["type"] != "external_account" {
            return Ok(None);
        }
        let account = ExternalAccount::deserialize(file);
        let invalid = |error| IdentityError(format!("invalid external account in {path}: {error}"));
        account.map(Some).map_err(invalid)
    }
}

/// Supplies access tokens to `object_store`.
pub(crate) struct Federation {
    account: ExternalAccount,
    environment: Environment,
    http: Http,
    /// Held during an exchange, so that parallel requests share its result.
    token: Mutex<Option<Token>>,
}

impl Federation {
    pub(crate) fn new(account: ExternalAccount, environment: &Environment, http: Http) -> Self {
        Federation {
            account,
            environment: environment.clone(),
            http,
            token: Mutex::new(None),
        }
    }

    async fn fetch_token(&self) -> Result<Token, IdentityError> {
        let started = Instant::now();
        let federated = self.exchange().await?;
        let (bearer, lifetime_seconds) = match &self.account.service_account_impersonation_url {
            Some(url) => self.impersonate(url, &federated.access_token).await?,
            None => (
                federated.access_token,
                federated.expires_in.unwrap_or(DEFAULT_LIFETIME_SECONDS),
            ),
        };
        let lifetime = Duration::from_secs(lifetime_seconds.into());
        let margin = REFRESH_MARGIN.min(lifetime / 2);
        Ok(Token {
            credential: Arc::new(GcpCredential { bearer }),
            refresh_at: started + (lifetime - margin),
        })
    }

    /// The token exchange of RFC 8693.
    async fn exchange(&self) -> Result<ExchangeResponse, IdentityError> {
        let account = &self.account;
        let subject_token = account
            .credential_source
            .token(&self.http, &self.environment, &account.audience)
            .await?;
        let fields = [
            (
                "grant_type",
                "urn:ietf:params:oauth:grant-type:token-exchange",
            ),
            (
                "requested_token_type",
                "urn:ietf:params:oauth:token-type:access_token",
            ),
            ("scope", SCOPE),
            ("audience", &account.audience),
            ("subject_token_type", &account.subject_token_type),
            ("subject_token", &subject_token),
        ];
        let form = fields.map(|(name, value)| format!("{name}={}", percent_encode(value)));
        let request = Request::post(&account.token_url, form.join("&"))
            .header("content-type", "application/x-www-form-urlencoded");
        request.parse(&self.http.send_to_google(&request).await?)
    }

    /// Returns a service account's token, and its lifetime in seconds.
    async fn impersonate(&self, url: &str, token: &str) -> Result<(String, u32), IdentityError> {
        let options = self.account.service_account_impersonation.as_ref();
        let lifetime_seconds = options
            .and_then(|options| options.token_lifetime_seconds)
            .unwrap_or(DEFAULT_LIFETIME_SECONDS);
        let body = json!({"scope": [SCOPE], "lifetime": format!("{lifetime_seconds}s")});
        let request = Request::post(url, body.to_string())
            .header("content-type", "application/json")
            .header("authorization", &format!("Bearer {token}"));
        let response: ImpersonationResponse =
            request.parse(&self.http.send_to_google(&request).await?)?;
        // The response's `expireTime` is on Google's clock, which may differ from ours.
        Ok((response.access_token, lifetime_seconds))
    }
}

#[async_trait]
impl CredentialProvider for Federation {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let mut cached = self.token.lock().await;
        if let Some(token) = &*cached
            && Instant::now() < token.refresh_at
        {
            return Ok(token.credential.clone());
        }
        let token = self.fetch_token().await;
        let token = token.map_err(|error| object_store::Error::Generic {
            store: "GCS",
            source: Box::new(error),
        })?;
        Ok(cached.insert(token).credential.clone())
    }
}

/// Omits the tokens and the environment.
impl fmt::Debug for Federation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Federation({})", self.account.audience)
    }
}

pub(crate) fn read_document(path: &str) -> io::Result<String> {
    let mut text = String::new();
    let mut file = decoding::open(path.as_ref())?.take(DOCUMENT_BYTES_MAX as u64 + 1);
    if file.read_to_string(&mut text)? > DOCUMENT_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(text)
}
