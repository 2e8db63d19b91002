//! `corewheel machine import`: copies the current state of an rstmdb server over RCP.
//!
//! rstmdb has no consistent scan, and its WAL is incomplete after compaction. The import therefore
//! pages through the instances, and fails at the end if the source's WAL has moved.

use super::server::{Server, parse};
use crate::request::Request;
use crate::{ToolError, reply};
use clap::Args;
use client::{Connector, Endpoint, TlsOptions, rcp};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;
use wire::Code;

const SOURCE: &str = "Source";
const TIMEOUT: Duration = Duration::from_secs(60);
/// Large, because rstmdb copies all instances for every page.
const PAGE_INSTANCES: usize = 10_000;
const BATCH_INSTANCES: usize = 100;

#[derive(Args)]
pub(super) struct Import {
    /// Address of the rstmdb server
    #[arg(value_name = "HOST:PORT", value_parser = endpoint)]
    source: Endpoint,
    /// Overwrite instances that exist here and differ
    #[arg(long)]
    replace: bool,
    /// File whose first line is the bearer token
    #[arg(long, value_name = "FILE", help_heading = SOURCE)]
    source_token_file: Option<PathBuf>,
    /// Connect with TLS
    #[arg(long, help_heading = SOURCE)]
    source_tls: bool,
    /// Trusted CA certificates (PEM) [default: the system trust store]
    #[arg(long, value_name = "FILE", requires = "source_tls", help_heading = SOURCE)]
    source_cacert: Option<PathBuf>,
    /// Client certificate chain and private key (PEM)
    #[arg(long, value_name = "FILE", requires = "source_tls", help_heading = SOURCE)]
    source_cert: Option<PathBuf>,
}

fn endpoint(text: &str) -> Result<Endpoint, &'static str> {
    let parts = text.rsplit_once(':').and_then(|(host, port)| {
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    });
    parts
        .map(|(host, port)| Endpoint::Tcp { host, port })
        .ok_or("expected an address such as 127.0.0.1:7401")
}

#[derive(Deserialize)]
struct Page<T> {
    #[serde(alias = "instances")]
    items: Vec<T>,
    #[serde(default)]
    total: usize,
}

#[derive(Deserialize)]
struct Machine {
    machine: String,
    versions: Vec<u32>,
}

#[derive(Deserialize)]
struct Stored {
    definition: Box<RawValue>,
}

#[derive(Deserialize)]
struct Summary {
    id: String,
    created_at: u64,
    updated_at: u64,
}

#[derive(Deserialize)]
struct Instance {
    machine: String,
    version: u32,
    state: String,
    ctx: Box<RawValue>,
    last_event_id: Option<String>,
}

struct Importer<'a> {
    options: Import,
    source: rcp::Connection,
    server: &'a mut Server,
    definitions: usize,
    instances: usize,
    unchanged: usize,
    failed: usize,
}

pub(super) fn run(options: Import, server: &mut Server) -> Result<(), ToolError> {
    let mut importer = Importer {
        source: options.connect()?,
        options,
        server,
        definitions: 0,
        instances: 0,
        unchanged: 0,
        failed: 0,
    };
    let position = importer.position()?;
    importer.copy_machines()?;
    let is_consistent = importer.copy_instances()? && importer.position()? == position;
    let Importer {
        definitions,
        instances,
        unchanged,
        failed,
        ..
    } = importer;
    println!(
        "{}",
        json!({
            "definitions": definitions,
            "instances": instances,
            "unchanged": unchanged,
            "failed": failed
        })
    );
    if !is_consistent {
        return Err(ToolError::Refused(
            "the source changed during the import; stop its writers and repeat with --replace"
                .to_owned(),
        ));
    }
    if failed > 0 {
        Err(ToolError::Refused(format!(
            "the import is incomplete: {failed} failed"
        )))
    } else {
        Ok(())
    }
}

impl Import {
    fn connect(&self) -> Result<rcp::Connection, ToolError> {
        let token = self
            .source_token_file
            .as_deref()
            .map(decoding::read)
            .transpose()
            .map_err(ToolError::step("--source-token-file"))?;
        let tls = TlsOptions {
            tls: self.source_tls,
            cacert: self.source_cacert.clone(),
            cert: self.source_cert.clone(),
            ..TlsOptions::default()
        };
        let tls = tls
            .resolve(false)
            .map_err(|error| ToolError::Usage(error.to_string()))?;
        let stream = Connector::new(TIMEOUT, tls.as_ref())
            .connect(&self.source)
            .map_err(|error| self.error(&error.into()))?;
        rcp::Connection::open(stream, token.as_deref().and_then(client::password_in))
            .map_err(|error| self.error(&error))
    }

    fn error(&self, error: &rcp::Error) -> ToolError {
        let kind = if matches!(error, rcp::Error::Request(client::Error::Server(_))) {
            ToolError::Refused
        } else {
            ToolError::Unreachable
        };
        kind(format!("source {}: {error}", self.source))
    }
}

impl Importer<'_> {
    fn read<T: DeserializeOwned>(&mut self, op: &str, params: &Json) -> Result<T, ToolError> {
        self.source
            .call(op, params)
            .map_err(|error| self.options.error(&error))
    }

    fn position(&mut self) -> Result<Option<Json>, ToolError> {
        Ok(self
            .read::<Json>("WAL_STATS", &json!({}))?
            .get("latest_offset")
            .cloned())
    }

    /// Reports an instance that the server rejects, and continues.
    fn write(&mut self, request: &Request) -> Result<(), ToolError> {
        match self.server.call(request) {
            Err(ToolError::Refused(error)) => {
                eprintln!(
                    "{}",
                    reply::harmless(&format!(
                        "instance {}: {error}",
                        String::from_utf8_lossy(request.args()[1])
                    ))
                );
                self.failed += 1;
            }
            reply => self.count(&parse(&reply?)?),
        }
        Ok(())
    }

    fn count(&mut self, reply: &Json) {
        match (reply["created"] == true, reply["imported"] == true) {
            (true, _) => self.definitions += 1,
            (_, true) => self.instances += 1,
            _ => self.unchanged += 1,
        }
    }

    fn copy_machines(&mut self) -> Result<(), ToolError> {
        let mut conflicts = Vec::new();
        for Machine { machine, versions } in self
            .read::<Page<Machine>>("LIST_MACHINES", &json!({}))?
            .items
        {
            for version in versions {
                let Stored { definition } = self.read(
                    "GET_MACHINE",
                    &json!({"machine": machine, "version": version}),
                )?;
                let stored =
                    Request::new(&["SM.MACHINE", &machine, "VERSION", &version.to_string()]);
                match self.server.call(&Request::new(&[
                    "SM.DEFINE",
                    &machine,
                    &version.to_string(),
                    definition.get(),
                ])) {
                    // rstmdb accepts malformed guards. The user has stored a corrected definition.
                    Err(ToolError::Refused(error))
                        if Code::of(&error) == Code::BadRequest
                            && self.server.call(&stored).is_ok() =>
                    {
                        self.unchanged += 1
                    }
                    Err(ToolError::Refused(error)) => {
                        conflicts.push(format!("machine {machine} version {version}: {error}"))
                    }
                    reply => self.count(&parse(&reply?)?),
                }
            }
        }
        // Instances must not end up under a different definition that has the same name.
        if conflicts.is_empty() {
            Ok(())
        } else {
            Err(ToolError::Refused(format!(
                "no instances were imported:\n{}",
                conflicts.join("\n")
            )))
        }
    }

    /// Returns whether the pages covered every instance.
    fn copy_instances(&mut self) -> Result<bool, ToolError> {
        let mut offset = 0;
        let mut seen = HashSet::new();
        loop {
            let Page { items, total } = self.read(
                "LIST_INSTANCES",
                &json!({"offset": offset, "limit": PAGE_INSTANCES}),
            )?;
            if items.is_empty() {
                return Ok(seen.len() == total);
            }
            items
                .chunks(BATCH_INSTANCES)
                .try_for_each(|batch| self.copy_batch(batch))?;
            offset += items.len();
            seen.extend(items.into_iter().map(|summary| summary.id));
        }
    }

    /// A batch shares one fsync. If it is rejected, its instances are written one by one to find
    /// the cause.
    fn copy_batch(&mut self, summaries: &[Summary]) -> Result<(), ToolError> {
        let requests = summaries
            .iter()
            .map(|summary| self.fetch(summary))
            .collect::<Result<Vec<_>, _>>()?;
        let mut batch = Request::new(&["SM.BATCH"]);
        for args in requests.iter().map(Request::args) {
            batch = args[1..].iter().fold(
                batch.arg(args.len().to_string()).arg("IMPORT"),
                Request::arg,
            );
        }
        match self.server.call(&batch) {
            Err(ToolError::Refused(_)) => requests
                .iter()
                .try_for_each(|request| self.write(request))?,
            reply => parse::<Json>(&reply?)?["results"]
                .as_array()
                .into_iter()
                .flatten()
                .for_each(|each| self.count(&each["result"])),
        }
        Ok(())
    }

    fn fetch(
        &mut self,
        Summary {
            id,
            created_at,
            updated_at,
        }: &Summary,
    ) -> Result<Request, ToolError> {
        let Instance {
            machine,
            version,
            state,
            ctx,
            last_event_id,
        } = self.read("GET_INSTANCE", &json!({"instance_id": id}))?;
        let mut request = Request::new(&[
            "SM.IMPORT",
            id,
            &machine,
            &version.to_string(),
            &state,
            ctx.get(),
        ]);
        if self.options.replace {
            request = request.arg("REPLACE");
        }
        let event_id = last_event_id.filter(|id| !id.is_empty());
        Ok(request
            .option("CREATED", Some(created_at))
            .option("UPDATED", Some(updated_at))
            .option("EVENTID", event_id))
    }
}
