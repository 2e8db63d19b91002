//! Builds a client from an `s3://`, `gs://` or `az://` address and environment variables.

use super::google::{ExternalAccount, Federation, Http};
use super::transport::Connector;
use super::{Bucket, Inner, RETRY_FOR, Store, StoreError, variables};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Builder;

/// The default of `*_READ_TIMEOUT`. A whole transfer has no time limit unless `*_TIMEOUT` sets one.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The default of `*_CONNECT_TIMEOUT`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Retries use exponential backoff with jitter, about 15 seconds in total.
const RETRIES: usize = 8;
const RETRY_FIRST: Duration = Duration::from_millis(300);
const RETRY_LAST: Duration = Duration::from_secs(5);

pub(super) type Environment = BTreeMap<String, String>;

/// A kind of object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Provider {
    S3,
    Google,
    Azure,
}

impl Provider {
    pub(super) fn of(address: &str) -> Option<Provider> {
        let (scheme, _) = address.split_once("://")?;
        [Provider::S3, Provider::Google, Provider::Azure]
            .into_iter()
            .find(|provider| provider.scheme() == scheme)
    }

    pub(super) fn scheme(self) -> &'static str {
        match self {
            Provider::S3 => "s3",
            Provider::Google => "gs",
            Provider::Azure => "az",
        }
    }

    /// The prefix of its environment variables.
    pub(super) fn prefix(self) -> &'static str {
        match self {
            Provider::S3 => "AWS",
            Provider::Google => "GOOGLE",
            Provider::Azure => "AZURE",
        }
    }

    /// The usual variables for credentials.
    pub(super) fn credentials(self) -> &'static str {
        match self {
            Provider::S3 => "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY",
            Provider::Google => "GOOGLE_APPLICATION_CREDENTIALS",
            Provider::Azure => "AZURE_STORAGE_ACCOUNT_KEY",
        }
    }
}

pub(super) fn open(address: &str, environment: &Environment) -> Result<Bucket, StoreError> {
    let retry = RetryConfig {
        backoff: BackoffConfig {
            init_backoff: RETRY_FIRST,
            max_backoff: RETRY_LAST,
            base: 3.0,
        },
        max_retries: RETRIES,
        retry_timeout: RETRY_FOR,
    };
    open_with_retry(address, environment, retry)
}

pub(super) fn open_with_retry(
    address: &str,
    environment: &Environment,
    retry: RetryConfig,
) -> Result<Bucket, StoreError> {
    let (provider, bucket, prefix) = parse(address)?;
    let environment = variables::check(provider, environment)?;
    let build = |environment: &Environment| {
        build_store(provider, address, &bucket, environment, retry.clone())
    };
    let store = build(&environment).map_err(|error| {
        // `object_store`'s errors name no variable, so look for the one that makes the difference.
        let is_cause = |name: &&String| {
            let mut others = environment.clone();
            others.remove(*name);
            variables::is_used(provider, name) && build(&others).is_ok()
        };
        match environment.keys().find(is_cause) {
            Some(name) if !error.to_string().contains(name) => {
                StoreError::new(format!("{error}; check {name}"))
            }
            _ => error,
        }
    })?;
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("objects")
        .enable_io()
        .enable_time()
        .build();
    let runtime = runtime.map_err(|error| {
        StoreError::new(format!(
            "cannot start the client thread for {address}: {error}"
        ))
    })?;
    Ok(Bucket {
        inner: Arc::new(Inner {
            store,
            retry_for: retry.retry_timeout,
            provider,
            bucket,
            prefix,
            runtime,
        }),
    })
}

fn build_store(
    provider: Provider,
    address: &str,
    bucket: &str,
    environment: &Environment,
    retry: RetryConfig,
) -> Result<Arc<dyn Store>, StoreError> {
    // This fails only if the provider is already installed.
    #[allow(deprecated, reason = "aws-lc-rs takes minutes longer to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let variable = |name: &str| format!("{}_{name}", provider.prefix());
    // `object_store` parses these two itself, but its error does not name the variable.
    duration(environment, &variable("TIMEOUT"))?;
    duration(environment, &variable("CONNECT_TIMEOUT"))?;
    let connector = Connector {
        read_timeout: duration(environment, &variable("READ_TIMEOUT"))?.unwrap_or(READ_TIMEOUT),
    };
    let options = client_options(provider, environment);
    let cannot_open = |error| StoreError::of("open", address, bucket, &error);
    // The builders have no common trait. `options` replaces the client options that they parsed.
    macro_rules! build {
        ($builder:expr) => {{
            let builder = $builder
                .with_client_options(options)
                .with_http_connector(connector)
                .with_retry(retry);
            Arc::new(builder.build().map_err(cannot_open)?)
        }};
    }
    let store: Arc<dyn Store> = match provider {
        Provider::S3 => build!(s3_builder(environment).with_bucket_name(bucket)),
        Provider::Azure => build!(azure_builder(environment).with_container_name(bucket)),
        Provider::Google => {
            let mut builder = google_builder(environment).with_bucket_name(bucket);
            let account = ExternalAccount::find(environment)
                .map_err(|error| StoreError::new(format!("cannot open {address}: {error}")))?;
            if let Some(account) = account {
                let http = Http::new(&connector, &options, retry.clone()).map_err(cannot_open)?;
                let federation = Federation::new(account, environment, http);
                builder = builder.with_credentials(Arc::new(federation));
            }
            build!(builder)
        }
    };
    Ok(store)
}

/// Applies the environment on top of our defaults. The builders' `from_env` allows only the
/// opposite order.
fn client_options(provider: Provider, environment: &Environment) -> ClientOptions {
    let prefix = format!("{}_", provider.prefix());
    let mut options = ClientOptions::new()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_timeout_disabled();
    for (name, value) in environment {
        if let Some(name) = name.strip_prefix(&prefix)
            && let Ok(key) = name.to_ascii_lowercase().parse()
            && !value.is_empty()
        {
            options = options.with_config(key, value);
        }
    }
    let allow_http = environment
        .get(&format!("{prefix}ALLOW_HTTP"))
        .or(environment.get("ALLOW_HTTP"));
    options.with_allow_http(allow_http.is_some_and(|value| {
        matches!(
            value.to_ascii_lowercase().as_str(),
            "1" | "true" | "yes" | "on"
        )
    }))
}

pub(super) fn s3_builder(environment: &Environment) -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::new();
    // The name that AWS's SDKs use. `AWS_METADATA_ENDPOINT` overrides it.
    if let Some(url) = environment.get("AWS_EC2_METADATA_SERVICE_ENDPOINT")
        && !url.is_empty()
    {
        builder = builder.with_metadata_endpoint(url.trim_end_matches('/'));
    }
    settings::<AmazonS3ConfigKey>(Provider::S3, environment)
        .fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        })
}

pub(super) fn azure_builder(environment: &Environment) -> MicrosoftAzureBuilder {
    let mut builder = MicrosoftAzureBuilder::new();
    // App Service and Container Apps set this, and `IDENTITY_HEADER`, which `object_store` reads
    // itself. `AZURE_MSI_ENDPOINT` overrides it.
    if let Some(url) = environment.get("IDENTITY_ENDPOINT")
        && !url.is_empty()
    {
        builder = builder.with_msi_endpoint(url);
    }
    settings::<AzureConfigKey>(Provider::Azure, environment)
        .fold(builder, |builder, (key, value)| {
            builder.with_config(key, value)
        })
}

fn google_builder(environment: &Environment) -> GoogleCloudStorageBuilder {
    // Objects are deleted one at a time, and compatible services lack the endpoint for batches.
    let defaults = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
    settings::<GoogleConfigKey>(Provider::Google, environment)
        .fold(defaults, |builder, (key, value)| {
            builder.with_config(key, value)
        })
}

/// The provider's variables that `object_store` knows.
fn settings<Key: FromStr>(
    provider: Provider,
    environment: &Environment,
) -> impl Iterator<Item = (Key, &String)> {
    let prefix = format!("{}_", provider.prefix());
    environment
        .iter()
        .filter(move |(name, _)| name.starts_with(&prefix))
        .filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
}

fn duration(environment: &Environment, name: &str) -> Result<Option<Duration>, StoreError> {
    let Some(value) = environment.get(name).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    match humantime::parse_duration(value) {
        Ok(duration) if !duration.is_zero() => Ok(Some(duration)),
        _ => Err(StoreError::new(format!(
            "invalid {name} `{value}`: expected a positive duration such as 30s or 2m"
        ))),
    }
}

/// Splits an address into provider, bucket and prefix.
fn parse(address: &str) -> Result<(Provider, String, Path), StoreError> {
    let wrong = || {
        StoreError::new(format!(
            "`{address}` is not a bucket address: expected s3://, gs:// or az://, then \
             BUCKET[/PREFIX]"
        ))
    };
    let (provider, (_, rest)) = Provider::of(address)
        .zip(address.split_once("://"))
        .ok_or_else(wrong)?;
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    if bucket.is_empty() || !bucket.bytes().all(is_name) {
        return Err(wrong());
    }
    let prefix = Path::parse(prefix.trim_end_matches('/')).map_err(|_| wrong())?;
    Ok((provider, bucket.to_owned(), prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{self, BufRead, BufReader, Read, Write};
    use std::net::TcpListener;
    use std::thread;

    fn mock() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        (listener, url)
    }

    fn open_with(endpoint: &str, variables: &[(&str, &str)]) -> Result<Bucket, StoreError> {
        let base = [
            ("AWS_ACCESS_KEY_ID", "dummy"),
            ("AWS_SECRET_ACCESS_KEY", "dummy"),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_ENDPOINT_URL", endpoint),
        ];
        open(
            "s3://things/a",
            &base
                .iter()
                .chain(variables)
                .map(|&(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    /// Serves one PUT, pausing before each 64 KiB of its body. Returns the request line.
    fn serve_put(listener: &TcpListener, chunks: usize, pause: Duration) -> String {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let head: Vec<String> = stream
            .by_ref()
            .lines()
            .map(Result::unwrap)
            .take_while(|line| !line.is_empty())
            .collect();
        for _ in 0..chunks {
            thread::sleep(pause);
            stream.read_exact(&mut vec![0; 64 << 10]).unwrap();
        }
        stream
            .get_mut()
            .write_all(b"HTTP/1.1 200 OK\r\nETag: \"1\"\r\nContent-Length: 0\r\n\r\n")
            .unwrap();
        head[0].clone()
    }

    fn put(bucket: &Bucket, chunks: usize) {
        let body = vec![0; chunks * (64 << 10)];
        bucket
            .write("object", body.len() as u64, |out| {
                out.write_all(&body)
                    .map_err(|error| StoreError::new(error.to_string()))
            })
            .unwrap();
    }

    #[test]
    fn an_upload_may_take_longer_than_the_read_timeout() {
        let (listener, url) = mock();
        let server = thread::spawn(move || serve_put(&listener, 16, Duration::from_millis(50)));
        put(
            &open_with(&url, &[("AWS_READ_TIMEOUT", "100ms")]).unwrap(),
            16,
        );
        assert_eq!(server.join().unwrap(), "PUT /things/a/object HTTP/1.1");
    }

    #[test]
    fn an_unanswered_request_times_out_and_is_retried() {
        let (listener, url) = mock();
        let server = thread::spawn(move || {
            io::copy(&mut listener.accept().unwrap().0, &mut io::sink()).unwrap();
            serve_put(&listener, 0, Duration::ZERO)
        });
        put(&open_with(&url, &[("AWS_READ_TIMEOUT", "3s")]).unwrap(), 0);
        assert_eq!(server.join().unwrap(), "PUT /things/a/object HTTP/1.1");
    }

    #[test]
    fn requests_go_through_the_configured_proxy() {
        let (_store, url) = mock();
        let (proxy, proxy_url) = mock();
        let server = thread::spawn(move || serve_put(&proxy, 1, Duration::ZERO));
        put(
            &open_with(&url, &[("AWS_PROXY_URL", &proxy_url)]).unwrap(),
            1,
        );
        assert_eq!(
            server.join().unwrap(),
            format!("PUT {url}/things/a/object HTTP/1.1")
        );
    }

    #[test]
    fn an_invalid_timeout_is_named_and_an_empty_one_is_unset() {
        let (_store, url) = mock();
        for name in ["AWS_TIMEOUT", "AWS_CONNECT_TIMEOUT", "AWS_READ_TIMEOUT"] {
            assert!(open_with(&url, &[(name, "")]).is_ok());
            for value in ["30", "0s", "soon"] {
                assert!(
                    open_with(&url, &[(name, value)])
                        .is_err_and(|error| error.to_string().contains(name)),
                    "{name}={value}"
                );
            }
        }
    }

    #[test]
    fn an_address_is_a_bucket_and_perhaps_a_prefix() {
        let parts = |address: &str| {
            parse(address)
                .map(|(_, bucket, prefix)| (bucket, prefix.to_string()))
                .ok()
        };
        let found = |bucket: &str, prefix: &str| Some((bucket.to_owned(), prefix.to_owned()));
        assert_eq!(parts("s3://things"), found("things", ""));
        assert_eq!(parts("s3://things/"), found("things", ""));
        assert_eq!(parts("s3://things/a/b/"), found("things", "a/b"));
        assert_eq!(
            [parts("gs://things/a"), parts("az://things/a")],
            [found("things", "a"), found("things", "a")]
        );
        for wrong in [
            "things",
            "s3:/things",
            "s3://",
            "s3:///a",
            "s3://user:word@things/a",
            "s3://things/a//b",
            "ftp://things",
        ] {
            assert_eq!(parts(wrong), None, "{wrong}");
        }
        assert_eq!(
            open_with(&mock().1, &[]).unwrap().to_string(),
            "s3://things/a"
        );
    }
}
