//! Functions that read or change the session.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::TryStreamExt;
use sql_planner::metadata::{Oid, Privilege};
use sql_planner::{Query, RowVisitor, Runtime, Subquery, SubqueryCache};
use sql_storage::SequenceOptions;
use sql_types::{
    Datum, Dictionary, Env, Error, Function, Mapping, OutputStyle, Result, TimeZone, Type,
    Volatility,
};

use super::query::QueryPlan;
use super::random::SeededRandom;
use super::{Context, Rows};
use crate::foundation::names::is_temporary_schema;
use crate::foundation::settings::SERVER_VERSION;
use crate::foundation::{Row, lock};

/// Whether a function has an effect that stays when its statement is undone.
fn is_irreversible(name: &str) -> bool {
    name.contains("_advisory_")
        || matches!(
            name,
            "pg_cancel_backend"
                | "pg_terminate_backend"
                | "pg_stat_statements_reset"
                | "pg_index_advice_reset"
        )
        || name == "pg_accept_split_transactions"
}

impl Env for Context {
    fn time_zone(&self) -> TimeZone {
        self.settings.time_zone
    }

    fn transaction_time(&self) -> i64 {
        self.scope.transaction_time
    }

    fn statement_time(&self) -> i64 {
        self.scope.statement_time
    }

    fn check_interrupt(&self) -> Result<()> {
        self.scope.interrupt.check()
    }

    fn output_style(&self) -> OutputStyle {
        self.settings.style
    }

    fn letters(&self) -> sql_types::Letters {
        self.catalog().locale().letters()
    }

    fn search_letters(&self) -> sql_types::Letters {
        self.catalog().locale().search_letters()
    }

    fn default_letters(&self) -> sql_types::Letters {
        self.catalog().locale().default_letters()
    }

    fn search_mapping(&self, oid: Oid) -> Option<&Mapping> {
        self.catalog().objects().get(oid)?.search_mapping()
    }

    fn search_dictionary(&self, oid: Oid) -> Option<Dictionary> {
        self.catalog().objects().get(oid)?.dictionary().copied()
    }

    fn random(&self) -> f64 {
        let seeded = &mut self.session().variables().random;
        seeded
            .as_mut()
            .map_or_else(rand::random, SeededRandom::next_fraction)
    }

    fn call_routine(&self, function: &Function, args: &[Datum]) -> Result<Datum> {
        let fetcher = if function.volatility == Volatility::Volatile {
            self.fetcher()
        } else {
            None
        };
        let caller = fetcher.as_deref().unwrap_or(self);
        caller.session().routines.call(caller, function, args)
    }

    fn call(&self, name: &str, args: &[Datum]) -> Result<Datum> {
        let is_irreversible = is_irreversible(name);
        let uses_transaction = is_irreversible || matches!(name, "set_config" | "txid_current");
        if uses_transaction && let Some(fetcher) = self.fetcher() {
            return Env::call(&*fetcher, name, args);
        }
        if is_irreversible {
            // A restart would repeat the call, so the catalog that the statement was planned with
            // is verified first.
            self.wait(self.transaction().finish_statement())?;
        }
        let session = self.session();
        Ok(match (name, args) {
            ("current_user", _) => self.user().into(),
            ("current_database", _) => self.catalog().database().name.as_str().into(),
            ("session_user", _) => (*self.settings.identity.session).into(),
            ("current_schema", _) => self.listed_schemas().first().copied().into(),
            ("current_schemas", [Datum::Bool(implicit)]) => {
                let schemas = if *implicit {
                    self.searched_schemas(None)
                } else {
                    self.listed_schemas()
                };
                let first = (*implicit && !schemas.contains(&"pg_catalog")).then_some("pg_catalog");
                Datum::Array(first.into_iter().chain(schemas).map(Datum::from).collect())
            }
            ("current_setting", [Datum::Text(name), Datum::Bool(true)]) => {
                session.settings().get(name).ok().into()
            }
            ("current_setting", [Datum::Text(name), ..]) => session.settings().get(name)?.into(),
            ("set_config", [name, value, local]) => {
                let name = name
                    .as_str()
                    .ok_or_else(|| error!(NULL_VALUE_NOT_ALLOWED, "SET requires parameter name"))?;
                self.scope
                    .set(name, value.as_str(), local.as_bool() == Some(true))?;
                session.settings().get(name)?.into()
            }
            ("pg_backend_pid", _) => session.process_id.into(),
            ("version", _) => format!(
                "PostgreSQL {SERVER_VERSION} (Corewheel {})",
                env!("CARGO_PKG_VERSION")
            )
            .into(),
            ("currval", [Datum::Int(oid)]) => self.current_value(*oid)?.into(),
            ("lastval", _) => {
                let last = session
                    .variables()
                    .last_sequence
                    .filter(|oid| self.catalog().table(*oid).is_some());
                let oid = last.ok_or_else(|| {
                    error!(
                        OBJECT_NOT_IN_PREREQUISITE_STATE,
                        "lastval is not yet defined in this session"
                    )
                })?;
                self.current_value(oid.into())?.into()
            }
            _ => self.session_function(name, args)?,
        })
    }
}

impl Context {
    /// Transactions have no number of their own, so one is taken from a sequence.
    fn transaction_id(&self) -> Result<i64> {
        if let Some(id) = self.session().variables().transaction_id {
            return Ok(id);
        }
        let options = SequenceOptions {
            start: 1,
            increment: 1,
            min: 1,
            max: i64::MAX,
            cycle: true,
        };
        let id = self
            .wait(self.transaction().next_values(b"txid", &options, 1))?
            .map_or(0, |(id, _)| id);
        Ok(*self.session().variables().transaction_id.get_or_insert(id))
    }

    /// Evaluates `pg_accept_split_transactions`, and returns whether there were any.
    fn accept_splits(&self) -> Result<bool> {
        ensure!(
            self.is_superuser(),
            INSUFFICIENT_PRIVILEGE,
            "permission denied for function pg_accept_split_transactions"
        );
        self.require_writable("pg_accept_split_transactions()")?;
        self.wait(self.session().database.store.accept_splits())
            .map(|splits| !splits.is_empty())
    }

    fn session_function(&self, name: &str, args: &[Datum]) -> Result<Datum> {
        let session = self.session();
        Ok(match (name, args) {
            ("domain_check", [value, Datum::Int(oid), ..]) => {
                let ty = sql_planner::binder::type_by_oid(self, *oid as Oid)
                    .ok_or_else(|| Error::internal("a domain is missing"))?;
                self.check_domains(ty, value).map(|()| value.clone())?
            }
            ("setseed", [Datum::Float(seed)]) => {
                session.variables().random = Some(SeededRandom::new(*seed)?);
                "".into()
            }
            ("pg_database_collation_actual_version", [Datum::Int(oid)]) => {
                let databases = self.wait(self.databases())?;
                ensure!(
                    databases
                        .iter()
                        .any(|database| i64::from(database.oid) == *oid),
                    UNDEFINED_OBJECT,
                    "database with OID {oid} does not exist"
                );
                self.wait(self.locale_of(*oid as Oid))?
                    .collation
                    .version()
                    .into()
            }
            ("pg_row_table", [Datum::Bytea(key)]) => self
                .catalog()
                .table_of_row(key)
                .map(|table| table.oid)
                .into(),
            ("pg_notify", [channel, payload]) => self
                .send_notification(
                    channel.as_str().unwrap_or(""),
                    payload.as_str().unwrap_or(""),
                )
                .map(|()| "")?
                .into(),
            ("pg_listening_channels", _) => Datum::Array(
                self.listening_channels()
                    .into_iter()
                    .map(Datum::from)
                    .collect(),
            ),
            _ if name.contains("_advisory_") => self.advisory_lock(name, args)?,
            ("pg_cancel_backend" | "pg_terminate_backend", [Datum::Int(id), ..]) => {
                session.variables().signalled_sessions += 1;
                self.signal(*id, name == "pg_terminate_backend")?.into()
            }
            ("pg_accept_split_transactions", _) => self.accept_splits()?.into(),
            ("txid_current", _) => self.transaction_id()?.into(),
            ("txid_current_if_assigned", _) => session.variables().transaction_id.into(),
            ("pg_export_snapshot", _) => self.wait(self.export_snapshot())?.into(),
            ("pg_blocking_pids", [Datum::Int(id)]) => Datum::Array(
                self.wait(self.blocking_sessions(*id))?
                    .into_iter()
                    .map(Datum::from)
                    .collect(),
            ),
            ("pg_tablespace_size", [tablespace]) => {
                self.wait(self.tablespace_size(tablespace))?.into()
            }
            ("pg_database_size", [database]) => self.wait(self.database_size(database))?.into(),
            // A relation has no other forks.
            ("pg_relation_size", [_, Datum::Text(fork)])
                if matches!(&**fork, "fsm" | "vm" | "init") =>
            {
                0_i64.into()
            }
            ("pg_relation_size", [_, Datum::Text(fork)]) if &**fork != "main" => {
                bail!(INVALID_PARAMETER_VALUE, "invalid fork name \"{fork}\"")
            }
            (
                "pg_relation_size" | "pg_table_size" | "pg_indexes_size" | "pg_total_relation_size",
                [Datum::Int(oid), ..],
            ) => self.wait(self.relation_size(name, *oid as Oid))?.into(),
            ("pg_sequence_last_value", [Datum::Int(oid)]) => {
                let sequence = self.sequence(*oid, &[Privilege::Select, Privilege::Usage])?;
                let (value, is_called) = self.wait(self.sequence_state(sequence))?;
                is_called.then_some(value).into()
            }
            ("inet_server_port", _) => self.settings.get("port")?.parse::<i64>().ok().into(),
            ("inet_server_addr", _) => lock(&session.activity)
                .server
                .map(|address| Datum::from_text(&address.to_string(), Type::Inet, self))
                .transpose()?
                .into(),
            ("pg_trigger_depth", _) => i64::from(self.trigger_depth()).into(),
            ("pg_postmaster_start_time" | "pg_conf_load_time", _) => {
                Datum::Timestamp(session.instance.start_time)
            }
            ("current_query", _) => lock(&session.activity).query.as_str().into(),
            ("inet_client_addr", _) => lock(&session.activity)
                .client
                .map(|client| Datum::from_text(&client.ip().to_string(), Type::Inet, self))
                .transpose()?
                .into(),
            ("inet_client_port", _) => lock(&session.activity)
                .client
                .map(|client| i64::from(client.port()))
                .into(),
            ("pg_my_temp_schema", _) => self
                .temporary_schema()
                .and_then(|name| self.catalog().schema(name))
                .map_or(0, |schema| schema.oid)
                .into(),
            ("pg_is_other_temp_schema", [Datum::Int(oid)]) => {
                let schema = self.catalog().schema_by_oid(*oid as Oid);
                schema
                    .is_some_and(|schema| {
                        is_temporary_schema(&schema.name)
                            && self.temporary_schema() != Some(&schema.name)
                    })
                    .into()
            }
            ("row_security_active", [Datum::Int(oid)]) => self
                .catalog()
                .table(*oid as Oid)
                .is_some_and(|table| self.is_restricted(self.user(), table))
                .into(),
            _ => session.instance.engine.call(name, args, self)?,
        })
    }
}

#[async_trait]
impl Runtime for Context {
    async fn query(&self, query: &Query) -> Result<Vec<Row>> {
        self.check_interrupt()?;
        QueryPlan::new(self.catalog(), query)?
            .run(self)
            .await?
            .collect(self)
            .await
    }

    async fn call(&self, function: &Function, args: &[Datum]) -> Result<Datum> {
        if let Some(fetcher) = self.fetcher() {
            return Runtime::call(&*fetcher, function, args).await;
        }
        match (function.name, args) {
            ("nextval", [Datum::Int(oid)]) => {
                let table = self.sequence(*oid, &[Privilege::Usage, Privilege::Update])?;
                Ok(self.next_values(table, 1).await?.pop().into())
            }
            ("setval", [Datum::Int(oid), Datum::Int(value), is_called @ ..]) => {
                self.set_value(
                    self.sequence(*oid, &[Privilege::Update])?,
                    *value,
                    is_called != [Datum::Bool(false)],
                )
                .await?;
                Ok(Datum::Int(*value))
            }
            ("pg_sleep" | "pg_sleep_for" | "pg_sleep_until", [length]) => {
                let micros = match length {
                    Datum::Float(seconds) => seconds * 1e6,
                    Datum::Interval(interval) => interval.span() as f64,
                    Datum::Timestamp(end) => end.saturating_sub(sql_types::now()) as f64,
                    _ => 0.0,
                };
                let seconds = micros / 1e6;
                // A restart would sleep again.
                self.transaction().finish_statement().await?;
                tokio::time::sleep(
                    Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX),
                )
                .await;
                Ok("".into())
            }
            _ => function.call(args, self),
        }
    }

    fn subqueries(&self) -> &SubqueryCache {
        &self.subqueries
    }

    async fn visit_rows(
        &self,
        subquery: &Arc<Subquery>,
        outer: &[Datum],
        visit: &mut RowVisitor<'_>,
    ) -> Result<()> {
        let mut batches = match self.rows_on_demand(subquery, outer) {
            Some(batches) => batches,
            None => Rows::Ready(subquery.rows(outer, self).await?.to_vec()).into_stream(),
        };
        while let Some(batch) = batches.try_next().await? {
            for row in &batch {
                if visit(row)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
