//! The HTTP transport: `object_store`'s reqwest client, with a timeout that allows for the size of
//! an upload.
//!
//! reqwest starts the read timeout when a request starts and does not reset it while the body is
//! being sent, so a fixed value would fail large uploads on slow links. The timeout is a property
//! of the client, so there is one client per power-of-two body size.

use crate::upload::{PART_BYTES_MIN, PARTS_IN_FLIGHT_MAX};
use async_trait::async_trait;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions, Result};
use std::collections::hash_map::{Entry, HashMap};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The slowest upload that does not time out. reqwest's 30-second `TCP_USER_TIMEOUT` detects a dead
/// peer sooner.
const UPLOAD_BYTES_PER_SECOND_MIN: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct Connector {
    /// The longest wait for response data, not counting the time allowed for the upload.
    pub(super) read_timeout: Duration,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient> {
        let transport = Transport {
            options: options.clone(),
            read_timeout: self.read_timeout,
            clients: Mutex::default(),
        };
        // Report invalid options now, not at the first request.
        transport.client(0)?;
        Ok(HttpClient::new(transport))
    }
}

#[derive(Debug)]
struct Transport {
    options: ClientOptions,
    read_timeout: Duration,
    /// Keyed by the time allowed for the upload.
    clients: Mutex<HashMap<Duration, HttpClient>>,
}

impl Transport {
    fn client(&self, body_bytes: usize) -> Result<HttpClient> {
        // A part shares the link with the others of its object.
        let sharers = if body_bytes >= PART_BYTES_MIN {
            PARTS_IN_FLIGHT_MAX
        } else {
            1
        };
        let link_bytes = body_bytes.next_power_of_two() * sharers;
        let upload_time = Duration::from_secs((link_bytes / UPLOAD_BYTES_PER_SECOND_MIN) as u64);
        match self
            .clients
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(upload_time)
        {
            Entry::Occupied(entry) => Ok(entry.get().clone()),
            Entry::Vacant(entry) => {
                let options = self
                    .options
                    .clone()
                    .with_read_timeout(self.read_timeout.saturating_add(upload_time));
                Ok(entry.insert(build_client(options)?).clone())
            }
        }
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let client = self
            .client(request.body().content_length())
            .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        client.execute(request).await
    }
}

fn build_client(options: ClientOptions) -> Result<HttpClient> {
    let connector = ReqwestConnector::default();
    match connector.connect(&options) {
        // Plain HTTP must work on a system without CA certificates. With an empty trust store,
        // HTTPS requests still fail verification.
        Err(_)
            if options
                .get_config_value(&ClientConfigKey::AllowHttp)
                .as_deref()
                == Some("true") =>
        {
            connector.connect(&options.with_config(ClientConfigKey::NoSystemCertificates, "true"))
        }
        client => client,
    }
}
