//! Malformed environment variables.

use super::stand_in::{StandIn, ok, open};
use std::time::Duration;

/// The error of opening a bucket, which sends no request.
fn error_of(variables: &[(&str, &str)]) -> Option<String> {
    let stand_in = StandIn::start(|_| ok(""));
    let scheme = match variables[0].0.split('_').next() {
        Some("AWS") => "s3",
        Some("GOOGLE" | "GCE") => "gs",
        _ => "az",
    };
    let address = format!("{scheme}://things");
    let opened = open(&address, &stand_in.environment(variables), Duration::ZERO);
    opened.err().map(|error| error.to_string())
}

fn assert_named(name: &str, value: &str) {
    let error = error_of(&[(name, value)]).unwrap_or_else(|| panic!("accepted {name}={value:?}"));
    assert!(error.contains(name), "{name}={value:?}: {error}");
    assert!(!error.contains("secret"), "{error}");
}

#[test]
fn a_malformed_url_is_named() {
    let stores = [
        "AWS_ENDPOINT",
        "AWS_ENDPOINT_URL",
        "AWS_ENDPOINT_URL_S3",
        "AZURE_STORAGE_ENDPOINT",
        "AZURITE_BLOB_STORAGE_URL",
        "GOOGLE_BASE_URL",
    ];
    let identities = [
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_EC2_METADATA_SERVICE_ENDPOINT",
        "AWS_ENDPOINT_URL_STS",
        "AWS_METADATA_ENDPOINT",
        "AZURE_AUTHORITY_HOST",
        "AZURE_MSI_ENDPOINT",
        "IDENTITY_ENDPOINT",
    ];
    let too_long = format!("@/{}", "a".repeat(65_500));
    for name in stores.iter().chain(&identities) {
        for value in ["localhost:9000", "localhost", "http:localhost", "http://"] {
            assert_named(name, value);
        }
        for value in ["@ ", " @", "@\r", "@/a b", "@000", "\"@\"", "@#", &too_long] {
            assert_named(name, value);
        }
    }
    stores.iter().for_each(|name| assert_named(name, ""));
}

#[test]
fn stray_characters_are_named() {
    for name in [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_REGION",
        "AWS_ALLOW_HTTP",
        "AZURE_STORAGE_ACCOUNT_NAME",
        "AZURE_STORAGE_TOKEN",
        "AZURE_TENANT_ID",
        "IDENTITY_HEADER",
        "GOOGLE_BEARER_TOKEN",
        "GCE_METADATA_HOST",
    ] {
        for value in ["secret\r", "secret\n", "secret ", "secret\u{fffd}"] {
            assert_named(name, value);
        }
    }
    assert_named("AWS_REGION", "us east");
    assert_named("AZURE_STORAGE_ACCOUNT_NAME", "@");
    assert_named("GCE_METADATA_HOST", "@");
    assert_named("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "v2/role");
}

#[test]
fn malformed_content_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    let account = r#"{"private_key": "", "private_key_id": "", "client_email": "",
        "disable_oauth": true, "gcs_base_url": "localhost:4443"}"#;
    assert_named("GOOGLE_SERVICE_ACCOUNT_KEY", account);
    for (name, content) in [
        ("GOOGLE_SERVICE_ACCOUNT", account),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "secret\n"),
    ] {
        std::fs::write(&file, content).unwrap();
        assert_named(name, file.to_str().unwrap());
    }
    // `object_store` finds these itself.
    assert_named("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "maybe");
    assert_named("AZURE_STORAGE_ACCOUNT_KEY", "!");
    assert_named("GOOGLE_SERVICE_ACCOUNT_KEY", "{");
}

#[test]
fn unused_and_unset_variables_are_ignored() {
    let variables = [
        ("AWS_REGION", ""),
        ("AWS_ENDPOINT_URL_STS", ""),
        ("AWS_PAGER", "less \r"),
        ("GOOGLE_BASE_URL", "localhost\r"),
    ];
    assert_eq!(error_of(&variables), None);
}
