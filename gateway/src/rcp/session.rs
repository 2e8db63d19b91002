//! A connection's state, and the dispatch of its operations.

use super::admin;
use super::framing::{self, Outcome, PIPELINE_MAX};
use super::watch::Subscriptions;
use crate::answer;
use crate::caller::{Caller, Proof};
use crate::machines::{
    self, BATCH_OPS_MAX, Command, Dialect, MachineOperation, Params, bad_request,
};
use crate::pool::{Pool, PoolError, TIMEOUT};
use client::rcp::{FrameError, PAYLOAD_BYTES_MAX, VERSION};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use shards::share::Tenant;
use wire::{Code, Value};
use zeroize::Zeroizing;

const FEATURES: [&str; 4] = ["idempotency", "batch", "wal_read", "watch"];
/// How API tokens and JWTs begin. Any other bearer token is the default user's password.
const TOKEN_PREFIXES: [&str; 2] = ["cwt_", "eyJ"];
const BATCH_DEPTH_MAX: usize = 4;
/// The results of a best-effort batch beyond this size are left out, so that the response fits a
/// frame.
const BATCH_RESULT_BYTES_MAX: usize = 12 * 1024 * 1024;

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "snake_case")]
enum BatchMode {
    BestEffort,
    Atomic,
}

/// Unlike [`MachineOperation`], it ignores unknown fields.
#[derive(Deserialize)]
struct BatchItem {
    op: String,
    #[serde(default)]
    params: Params,
}

pub(super) struct Session {
    pool: Pool,
    caller: Caller,
    batch_depth: usize,
    pub(super) subscriptions: Subscriptions,
    /// Whether output is JSON lines instead of frames.
    pub(super) uses_lines: bool,
    pub(super) is_closing: bool,
}

impl Session {
    pub(super) fn new(pool: Pool, caller: Caller, subscriptions: Subscriptions) -> Session {
        Session {
            pool,
            caller,
            batch_depth: 0,
            subscriptions,
            uses_lines: false,
            is_closing: false,
        }
    }

    pub(super) fn tenant(&self) -> Tenant {
        self.pool.tenants().of(&self.caller)
    }

    /// Runs operations in order. Consecutive commands share one round trip.
    pub(super) async fn run(
        &mut self,
        operations: Vec<Result<MachineOperation, PoolError>>,
    ) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        let mut commands = Vec::new();
        for operation in operations {
            let other = match operation {
                Ok(MachineOperation { op, params }) if machines::is_command(&op) => {
                    match machines::command(&op, params, Dialect::Rcp) {
                        Ok(command) => {
                            if commands
                                .last()
                                .is_some_and(|last| !machines::may_pipeline(last, &command))
                            {
                                outcomes.extend(self.pipeline(std::mem::take(&mut commands)).await);
                            }
                            commands.push(command);
                            continue;
                        }
                        Err(error) => Err(error),
                    }
                }
                other => other,
            };
            outcomes.extend(self.pipeline(std::mem::take(&mut commands)).await);
            outcomes.push(async { Box::pin(self.run_other(other?)).await }.await);
        }
        outcomes.extend(self.pipeline(commands).await);
        outcomes
    }

    async fn pipeline(&self, commands: Vec<Command>) -> Vec<Outcome> {
        if commands.is_empty() {
            return Vec::new();
        }
        let outcome = |reply| {
            if let Value::Error(error) = reply {
                Err(PoolError::Refused(error))
            } else {
                answer::text(reply)
            }
        };
        match self
            .pool
            .ask_all(&self.caller.renewed(TIMEOUT), &commands)
            .await
        {
            Ok(replies) => replies.into_iter().map(outcome).collect(),
            Err(error) => vec![Err(error); commands.len()],
        }
    }

    async fn run_other(
        &mut self,
        MachineOperation { op, mut params }: MachineOperation,
    ) -> Outcome {
        let pool = &self.pool;
        let caller = &self.caller.renewed(TIMEOUT);
        let result = match op.as_str() {
            "BATCH" => return self.batch(params).await,
            "HELLO" => self.hello(params)?,
            "AUTH" => self.log_in(params).await?,
            "PING" => json!({"pong": true}),
            "BYE" => {
                self.is_closing = true;
                json!({"goodbye": true})
            }
            "INFO" => {
                self.check_login().await?;
                identify(json!({
                    "features": FEATURES,
                    "max_frame_bytes": PAYLOAD_BYTES_MAX,
                    "max_batch_ops": BATCH_OPS_MAX
                }))
            }
            "WATCH_INSTANCE" => {
                self.subscriptions
                    .watch_instance(pool, caller, params)
                    .await?
            }
            "WATCH_ALL" => self.subscriptions.watch_all(pool, caller, params).await?,
            "UNWATCH" => self
                .subscriptions
                .unwatch(&params.require::<String>("subscription_id")?),
            "SNAPSHOT_INSTANCE" => admin::snapshot_instance(pool, caller, params).await?,
            "WAL_STATS" => admin::wal_stats(pool, caller).await?,
            "COMPACT" => admin::compact(pool, caller, params).await?,
            "FLUSH_ALL" => admin::flush_all(pool, caller).await?,
            "REPLICATION_STATUS" => admin::replication_status(pool, caller).await?,
            _ => return Err(bad_request(format!("unknown operation `{op}`"))),
        };
        Ok(result.to_string())
    }

    fn hello(&mut self, mut params: Params) -> Result<Json, PoolError> {
        let version: u64 = params.require("protocol_version")?;
        if version != u64::from(VERSION) {
            return Err(framing::frame_error(&FrameError::Version(version)));
        }
        let wanted: Vec<String> = params.take("features")?.unwrap_or_default();
        let modes: Vec<String> = params.take("wire_modes")?.unwrap_or_default();
        if let Some(namespace) = params.take("namespace")? {
            self.caller.namespace = namespace;
        }
        self.uses_lines |= modes.iter().any(|mode| mode == "jsonl")
            && modes.iter().all(|mode| mode != "binary_json");
        let features: Vec<_> = FEATURES
            .into_iter()
            .filter(|feature| wanted.iter().any(|wanted| wanted == feature))
            .collect();
        Ok(identify(json!({
            "wire_mode": if self.uses_lines { "jsonl" } else { "binary_json" },
            "features": features
        })))
    }

    async fn log_in(&mut self, mut params: Params) -> Result<Json, PoolError> {
        let token = Zeroizing::new(params.require::<String>("token")?);
        if params.require::<String>("method")? != "bearer" || token.is_empty() {
            return Err(PoolError::Refused(
                "AUTH_FAILED expected the method `bearer` and a token".to_owned(),
            ));
        }
        let is_token = TOKEN_PREFIXES
            .iter()
            .any(|prefix| token.starts_with(prefix));
        let proof = if is_token {
            Proof::Token(token)
        } else {
            Proof::Password {
                user: String::new(),
                password: token,
            }
        };
        let previous = std::mem::replace(&mut self.caller.proof, proof);
        self.check_login()
            .await
            .inspect_err(|_| self.caller.proof = previous)?;
        Ok(json!({"authenticated": true}))
    }

    /// Fails unless the client is authenticated. Permissions are checked when a command runs.
    pub(super) async fn check_login(&self) -> Result<(), PoolError> {
        match self
            .pool
            .ask(&self.caller.renewed(TIMEOUT), &["PING"])
            .await
        {
            Err(PoolError::Refused(error)) if Code::of(&error) == Code::NoPerm => Ok(()),
            reply => reply.map(drop),
        }
    }

    async fn batch(&mut self, mut params: Params) -> Outcome {
        let items: Vec<BatchItem> = params.require("ops")?;
        let mut operations: Vec<_> = items
            .into_iter()
            .map(|BatchItem { op, params }| MachineOperation { op, params })
            .collect();
        if params.take("mode")? == Some(BatchMode::Atomic) {
            return machines::call(
                &self.pool,
                &self.caller.renewed(TIMEOUT),
                &machines::atomic_batch(operations, Dialect::Rcp)?,
            )
            .await;
        }
        machines::check_batch_size(operations.len())?;
        if self.batch_depth == BATCH_DEPTH_MAX {
            return Err(bad_request(format!(
                "batches are nested more than {BATCH_DEPTH_MAX} levels deep"
            )));
        }
        self.check_login().await?;
        self.batch_depth += 1;
        let mut results = Vec::new();
        let mut bytes = 0;
        while !operations.is_empty() {
            let commands = operations
                .iter()
                .take_while(|each| machines::is_command(&each.op))
                .count();
            let group = operations
                .drain(..commands.clamp(1, PIPELINE_MAX))
                .map(Ok)
                .collect();
            for outcome in self.run(group).await {
                bytes += outcome.as_ref().map_or(0, String::len);
                results.push(match outcome {
                    Ok(_) if bytes > BATCH_RESULT_BYTES_MAX => {
                        json!({"status": "ok", "result": {"truncated": true}, "error": null})
                            .to_string()
                    }
                    Ok(result) => format!(r#"{{"status":"ok","result":{result},"error":null}}"#),
                    Err(error) => {
                        let error = framing::describe(&error);
                        json!({"status": "error", "result": null, "error": error}).to_string()
                    }
                });
            }
        }
        self.batch_depth -= 1;
        Ok(format!(r#"{{"results":[{}]}}"#, results.join(",")))
    }
}

fn identify(mut result: Json) -> Json {
    result["server_name"] = "corewheel".into();
    result["server_version"] = env!("CARGO_PKG_VERSION").into();
    result["protocol_version"] = VERSION.into();
    result
}
