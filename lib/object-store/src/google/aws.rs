//! An AWS identity as a subject token: a signed `GetCallerIdentity` request, which Google sends to
//! AWS.

use super::IdentityError;
use super::http::{Http, Request, percent_encode};
use crate::config::Environment;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde::Deserialize;
use serde_json::json;

const SESSION_SECONDS: &str = "300";

#[derive(Deserialize)]
pub(super) struct AwsSource {
    regional_cred_verification_url: String,
    region_url: Option<String>,
    /// Lists the instance's role, whose credentials are under its name.
    url: Option<String>,
    imdsv2_session_token_url: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RoleCredentials {
    access_key_id: String,
    secret_access_key: String,
    token: Option<String>,
}

impl AwsSource {
    pub(super) async fn token(
        &self,
        http: &Http,
        environment: &Environment,
        audience: &str,
    ) -> Result<String, IdentityError> {
        let region = self.region(http, environment).await?;
        let credential = self.credential(http, environment).await?;
        let url = self
            .regional_cred_verification_url
            .replace("{region}", &region);
        let request =
            Request::new(Method::POST, &url).header("x-goog-cloud-target-resource", audience);

        // The signer panics on text that a header cannot hold.
        let mut header_parts = [&region, &credential.key_id]
            .into_iter()
            .chain(&credential.token);
        if header_parts.any(|part| HeaderValue::try_from(part).is_err()) {
            return Err(request.error("the AWS region or credentials have control characters"));
        }
        let mut signed = request.build()?;
        AwsAuthorizer::new(&credential, "sts", &region)
            .try_authorize(&mut signed, None)
            .map_err(|error| request.error(error))?;

        // The signature covers `host`, which the signer leaves to the HTTP client.
        let host = signed.uri().authority().map(|host| host.as_str());
        let mut headers = vec![json!({"key": "host", "value": host})];
        for (name, value) in signed.headers() {
            let key = match name.as_str() {
                "authorization" => "Authorization",
                other => other,
            };
            headers.push(json!({"key": key, "value": String::from_utf8_lossy(value.as_bytes())}));
        }
        let token = json!({"url": url, "method": "POST", "headers": headers});
        Ok(percent_encode(&token.to_string()))
    }

    async fn region(
        &self,
        http: &Http,
        environment: &Environment,
    ) -> Result<String, IdentityError> {
        let names = ["AWS_REGION", "AWS_DEFAULT_REGION"];
        if let Some(region) = names.iter().find_map(|name| variable(environment, name)) {
            return Ok(region);
        }
        let url = required(&self.region_url, "region_url", "AWS_REGION")?;
        let mut zone = self.metadata(http, url).await?;
        // A zone is its region and one letter.
        zone.pop();
        Ok(zone)
    }

    async fn credential(
        &self,
        http: &Http,
        environment: &Environment,
    ) -> Result<AwsCredential, IdentityError> {
        let key_id = variable(environment, "AWS_ACCESS_KEY_ID");
        let secret_key = variable(environment, "AWS_SECRET_ACCESS_KEY");
        if let Some((key_id, secret_key)) = key_id.zip(secret_key) {
            return Ok(AwsCredential {
                key_id,
                secret_key,
                token: variable(environment, "AWS_SESSION_TOKEN"),
            });
        }
        let url = required(&self.url, "url", "AWS_ACCESS_KEY_ID")?;
        let role = self.metadata(http, url).await?;
        let role_url = format!("{}/{role}", url.trim_end_matches('/'));
        let request = self.metadata_request(http, &role_url).await?;
        let role: RoleCredentials =
            request.parse(&http.send_to_metadata_server(&request).await?)?;
        Ok(AwsCredential {
            key_id: role.access_key_id,
            secret_key: role.secret_access_key,
            token: role.token,
        })
    }

    async fn metadata(&self, http: &Http, url: &str) -> Result<String, IdentityError> {
        let request = self.metadata_request(http, url).await?;
        let text = http.send_to_metadata_server(&request).await?;
        Ok(text.trim().to_owned())
    }

    /// Opens a session first if the file asks for IMDSv2.
    async fn metadata_request(&self, http: &Http, url: &str) -> Result<Request, IdentityError> {
        let request = Request::new(Method::GET, url);
        let Some(session_url) = &self.imdsv2_session_token_url else {
            return Ok(request);
        };
        let open_session = Request::new(Method::PUT, session_url)
            .header("x-aws-ec2-metadata-token-ttl-seconds", SESSION_SECONDS);
        let session = http.send_to_metadata_server(&open_session).await?;
        Ok(request.header("x-aws-ec2-metadata-token", session.trim()))
    }
}

fn variable(environment: &Environment, name: &str) -> Option<String> {
    let value = environment.get(name)?;
    (!value.is_empty()).then(|| value.clone())
}

fn required<'a>(
    url: &'a Option<String>,
    field: &str,
    variable: &str,
) -> Result<&'a str, IdentityError> {
    let missing = || IdentityError(format!("set {variable}, or credential_source.{field}"));
    url.as_deref().ok_or_else(missing)
}
