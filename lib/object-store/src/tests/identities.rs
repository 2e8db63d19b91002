//! Credentials from the platform. A test reads the configured endpoint before it sends a request,
//! unless the endpoint has no default.

use super::stand_in::{self, Request, StandIn, ok, response};
use crate::config::{Environment, azure_builder, s3_builder};
use crate::{Bucket, RETRY_FOR, StoreError};
use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use percent_encoding::percent_decode;
use serde_json::{Value, json};
use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::NamedTempFile;

const ROLE: &str = r#"{"AccessKeyId": "ROLEKEY", "SecretAccessKey": "secret", "Token": "session",
                       "Expiration": "2999-01-01T00:00:00Z"}"#;

/// The object `who` holds the `Authorization` header of its request.
fn cloud(respond: impl Fn(&Request) -> Vec<u8> + Send + Sync + 'static) -> StandIn {
    StandIn::start(move |request| match request.line.as_str() {
        "GET /things/who" => ok(&request.headers["authorization"]),
        _ => respond(request),
    })
}

fn authorization(bucket: &Bucket) -> Result<String, StoreError> {
    let mut text = String::new();
    bucket.read("who")?.read_to_string(&mut text).unwrap();
    Ok(text)
}

fn authorization_with(address: &str, environment: &Environment) -> String {
    authorization(&stand_in::open(address, environment, RETRY_FOR).unwrap()).unwrap()
}

fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

fn path(file: &NamedTempFile) -> &str {
    file.path().to_str().unwrap()
}

fn decode(text: &[u8]) -> String {
    percent_decode(text).decode_utf8().unwrap().into_owned()
}

fn form_field(request: &Request, name: &str) -> String {
    let prefix = format!("{name}=");
    let mut fields = request.body.split(|&byte| byte == b'&');
    let value = fields.find_map(|field| field.strip_prefix(prefix.as_bytes()));
    decode(value.unwrap())
}

/// An EC2 metadata server that requires IMDSv2.
fn ec2(request: &Request) -> Vec<u8> {
    if request.line == "PUT /latest/api/token" {
        return ok("imds");
    }
    assert_eq!(request.headers["x-aws-ec2-metadata-token"], "imds");
    match request.line.trim_end_matches('/') {
        "GET /latest/meta-data/placement/availability-zone" => ok("eu-west-1b"),
        "GET /latest/meta-data/iam/security-credentials" => ok("role"),
        "GET /latest/meta-data/iam/security-credentials/role" => ok(ROLE),
        other => panic!("{other}"),
    }
}

#[test]
fn an_instance_role_comes_from_the_named_metadata_server() {
    let cloud = cloud(ec2);
    let environment = cloud.environment(&[("AWS_EC2_METADATA_SERVICE_ENDPOINT", "@/")]);
    let endpoint = s3_builder(&environment).get_config_value(&AmazonS3ConfigKey::MetadataEndpoint);
    assert_eq!(endpoint.as_ref(), Some(&cloud.url));
    assert!(authorization_with("s3://things", &environment).contains("Credential=ROLEKEY/"));
}

#[test]
fn an_eks_pod_identity_is_used() {
    let cloud = cloud(|request| {
        assert_eq!(request.line, "GET /v1/credentials");
        assert_eq!(request.headers["authorization"], "pod");
        ok(ROLE)
    });
    let token = file("pod");
    let environment = cloud.environment(&[
        ("AWS_METADATA_ENDPOINT", "@"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "@/v1/credentials"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path(&token)),
    ]);
    let endpoint = s3_builder(&environment).get_config_value(&AmazonS3ConfigKey::MetadataEndpoint);
    assert_eq!(endpoint.as_ref(), Some(&cloud.url));
    assert!(authorization_with("s3://things", &environment).contains("Credential=ROLEKEY/"));
}

/// `object_store` talks to STS only over HTTPS, so this reads the configuration.
#[test]
fn a_web_identity_reaches_the_s3_client() {
    let settings = [
        ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
        ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
        (
            "AWS_WEB_IDENTITY_TOKEN_FILE",
            AmazonS3ConfigKey::WebIdentityTokenFile,
        ),
    ];
    for (name, key) in settings {
        let builder = s3_builder(&[(name.to_owned(), "value".to_owned())].into());
        assert_eq!(builder.get_config_value(&key).as_deref(), Some("value"));
    }
}

fn managed_identity_endpoint(environment: &Environment) -> Option<String> {
    azure_builder(environment).get_config_value(&AzureConfigKey::MsiEndpoint)
}

#[test]
fn a_managed_identity_comes_from_identity_endpoint() {
    let cloud = cloud(|request| {
        assert!(request.line.starts_with("GET /msi/token?"));
        ok(r#"{"access_token": "managed", "expires_on": "32000000000"}"#)
    });
    let mut environment = cloud.environment(&[("IDENTITY_ENDPOINT", "@/msi/token")]);
    let expected = format!("{}/msi/token", cloud.url);
    assert_eq!(managed_identity_endpoint(&environment), Some(expected));
    assert_eq!(
        authorization_with("az://things", &environment),
        "Bearer managed"
    );

    environment.insert("AZURE_MSI_ENDPOINT".to_owned(), cloud.url.clone());
    assert_eq!(managed_identity_endpoint(&environment), Some(cloud.url));
}

#[test]
fn an_aks_workload_identity_is_used() {
    let cloud = cloud(|request| {
        assert_eq!(request.line, "POST /tenant/oauth2/v2.0/token");
        assert_eq!(form_field(request, "client_assertion"), "pod");
        ok(r#"{"access_token": "workload", "expires_in": 3600}"#)
    });
    let token = file("pod");
    let environment = cloud.environment(&[
        ("AZURE_MSI_ENDPOINT", "@"),
        ("AZURE_AUTHORITY_HOST", "@"),
        ("AZURE_CLIENT_ID", "client"),
        ("AZURE_TENANT_ID", "tenant"),
        ("AZURE_FEDERATED_TOKEN_FILE", path(&token)),
    ]);
    let authority = azure_builder(&environment).get_config_value(&AzureConfigKey::AuthorityHost);
    assert_eq!(authority.as_ref(), Some(&cloud.url));
    assert_eq!(managed_identity_endpoint(&environment), authority);
    assert_eq!(
        authorization_with("az://things", &environment),
        "Bearer workload"
    );
}

/// Opens a bucket with an `external_account` file that has these further fields.
fn federated(cloud: &StandIn, fields: Value) -> Result<Bucket, StoreError> {
    let mut account = json!({
        "type": "external_account",
        "audience": "//iam.example/pool",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": "@/token",
    });
    for (name, value) in fields.as_object().unwrap() {
        account[name] = value.clone();
    }
    let account = file(&account.to_string().replace('@', &cloud.url));
    let environment = cloud.environment(&[("GOOGLE_APPLICATION_CREDENTIALS", path(&account))]);
    stand_in::open("gs://things", &environment, RETRY_FOR)
}

/// Google's token service, whose access token is the subject token.
fn exchange(request: &Request, lifetime_seconds: u32) -> Vec<u8> {
    assert_eq!(request.line, "POST /token");
    assert_eq!(form_field(request, "audience"), "//iam.example/pool");
    assert!(form_field(request, "grant_type").ends_with(":token-exchange"));
    let token = form_field(request, "subject_token");
    ok(json!({"access_token": token, "expires_in": lifetime_seconds}).to_string())
}

#[test]
fn a_rotated_token_file_is_read_once_the_access_token_expires() {
    for (lifetime_seconds, expected) in [(3600, "Bearer a+b&c"), (0, "Bearer rotated")] {
        let cloud = cloud(move |request| exchange(request, lifetime_seconds));
        let token = file("a+b&c\n");
        let bucket = federated(&cloud, json!({"credential_source": {"file": path(&token)}}));
        let bucket = bucket.unwrap();
        assert_eq!(authorization(&bucket).unwrap(), "Bearer a+b&c");
        std::fs::write(&token, "rotated").unwrap();
        assert_eq!(authorization(&bucket).unwrap(), expected);
    }
}

#[test]
fn a_token_from_a_url_impersonates_a_service_account() {
    let has_failed = AtomicBool::new(false);
    let cloud = cloud(move |request| match request.line.as_str() {
        "GET /subject?for=google" => {
            assert_eq!(request.headers["metadata"], "True");
            ok(r#"{"id": "azure"}"#)
        }
        "POST /impersonate" if !has_failed.swap(true, Ordering::Relaxed) => response(503, "", ""),
        "POST /impersonate" => {
            assert_eq!(request.headers["authorization"], "Bearer azure");
            let body: Value = serde_json::from_slice(&request.body).unwrap();
            assert_eq!(body["lifetime"], "900s");
            ok(r#"{"accessToken": "service", "expireTime": "2999-01-01T00:00:00Z"}"#)
        }
        _ => exchange(request, 3600),
    });
    let fields = json!({
        "credential_source": {
            "url": "@/subject?for=google",
            "headers": {"Metadata": "True"},
            "format": {"type": "json", "subject_token_field_name": "id"},
        },
        "service_account_impersonation_url": "@/impersonate",
        "service_account_impersonation": {"token_lifetime_seconds": 900},
    });
    let bucket = federated(&cloud, fields).unwrap();
    assert_eq!(authorization(&bucket).unwrap(), "Bearer service");
}

#[test]
fn an_aws_role_signs_a_request_for_google() {
    let cloud = cloud(|request| match request.line.as_str() {
        "POST /token" => exchange(request, 3600),
        _ => ec2(request),
    });
    let source = json!({
        "environment_id": "aws1",
        "region_url": "@/latest/meta-data/placement/availability-zone",
        "url": "@/latest/meta-data/iam/security-credentials",
        "imdsv2_session_token_url": "@/latest/api/token",
        "regional_cred_verification_url": "@/{region}?Action=GetCallerIdentity",
    });
    let bucket = federated(&cloud, json!({"credential_source": source})).unwrap();
    let bearer = authorization(&bucket).unwrap();
    let token: Value =
        serde_json::from_str(&decode(&bearer.as_bytes()["Bearer ".len()..])).unwrap();
    let url = format!("{}/eu-west-1?Action=GetCallerIdentity", cloud.url);
    assert_eq!(
        (&token["method"], &token["url"]),
        (&json!("POST"), &json!(url))
    );
    let header = |key: &str| {
        let mut headers = token["headers"].as_array().unwrap().iter();
        let header = headers.find(|header| header["key"] == key).unwrap();
        header["value"].as_str().unwrap()
    };
    assert_eq!(header("x-goog-cloud-target-resource"), "//iam.example/pool");
    assert_eq!(header("x-amz-security-token"), "session");
    assert_eq!(format!("http://{}", header("host")), cloud.url);
    for part in [
        "=ROLEKEY/",
        "/eu-west-1/sts/",
        ";x-goog-cloud-target-resource",
    ] {
        assert!(header("Authorization").contains(part), "{token}");
    }
}

#[test]
fn a_failed_federation_names_its_cause_but_not_the_token() {
    let cloud = cloud(|request| match request.line.as_str() {
        "POST /token" => response(400, "", r#"{"error_description": "wrong audience"}"#),
        "POST /echo" => response(400, "", &request.body),
        _ => ok(&request.body),
    });
    let token = file("confidential");
    let in_file = json!({"file": path(&token)});
    let as_json = json!({"type": "json", "subject_token_field_name": "id"});
    let cases = [
        (
            "@/token",
            in_file.clone(),
            "400 Bad Request: wrong audience",
        ),
        ("@/echo", in_file.clone(), "400 Bad Request"),
        ("@/other", in_file.clone(), "has no credentials"),
        ("token", in_file, "relative URL"),
        ("@/token", json!({"file": "/absent"}), "the token /absent"),
        (
            "@/token",
            json!({"file": path(&token), "format": as_json}),
            "the field id",
        ),
        ("@/token", json!({"executable": {}}), "not supported"),
        ("@/token", json!({"environment_id": "aws2"}), "aws2"),
        ("@/token", json!({"url": 1}), "credential_source: invalid"),
    ];
    for (token_url, source, cause) in cases {
        let bucket = federated(
            &cloud,
            json!({"token_url": token_url, "credential_source": source}),
        );
        let error = bucket.and_then(|bucket| authorization(&bucket));
        let error = error.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        assert!(!error.contains("confidential"), "{error}");
    }
    // A rejection is not retried.
    assert_eq!(cloud.lines(), ["POST /token", "POST /echo", "POST /other"]);
}
