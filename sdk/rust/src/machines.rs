//! State machines. A change is retried only if it has an idempotency key.

use std::sync::Arc;

use redis::{Cmd, cmd};
use serde_json::Value;

use crate::Result;
use crate::error::bad_reply;
use crate::transport::{POLL_MS, Transport, option};

/// The optional parts of a new instance.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewInstance<'a> {
    /// Default: a generated ID.
    pub id: Option<&'a str>,
    /// The machine's version. Default: the highest.
    pub version: Option<u64>,
    /// The initial context.
    pub ctx: Option<&'a Value>,
    /// An idempotency key, which allows retries.
    pub key: Option<&'a str>,
}

/// The optional parts of an event.
#[derive(Clone, Copy, Debug, Default)]
pub struct Event<'a> {
    /// Merged into the context.
    pub payload: Option<&'a Value>,
    /// Fails with `CONFLICT` unless the instance is in this state.
    pub if_state: Option<&'a str>,
    /// Fails with `CONFLICT` unless the instance's last change has this offset.
    pub if_offset: Option<u64>,
    /// An idempotency key, which allows retries.
    pub key: Option<&'a str>,
}

/// The current state of an instance.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Instance {
    /// The machine's name.
    pub machine: String,
    /// The machine's version.
    pub version: u64,
    /// The state.
    pub state: String,
    /// The context.
    pub ctx: Value,
    /// The offset of the last change.
    pub offset: u64,
}

/// The result of an event.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Transition {
    /// The state before the event.
    pub from_state: String,
    /// The state after the event.
    pub to_state: String,
    /// The context after the event.
    pub ctx: Value,
    /// The offset of this change.
    pub offset: u64,
    /// Whether an earlier request with the same idempotency key made the change.
    pub replayed: bool,
}

/// An event that has happened.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MachineEvent {
    /// The instance's ID.
    pub instance_id: String,
    /// The machine's name.
    pub machine: String,
    /// The event's name.
    pub event: String,
    /// The event's payload.
    pub payload: Value,
    /// Its result.
    pub transition: Transition,
}

/// Selects the events of a watch.
#[derive(Clone, Copy, Debug, Default)]
pub struct MachineFilter<'a> {
    /// Only events of this instance.
    pub id: Option<&'a str>,
    /// Only events of this machine.
    pub machine: Option<&'a str>,
}

/// A namespace's state machines.
#[derive(Clone)]
pub struct Machines {
    pub(crate) transport: Arc<Transport>,
}

impl Machines {
    /// Stores a version of a machine, given as JSON or YAML.
    pub async fn define(&self, machine: &str, version: u64, definition: &str) -> Result<()> {
        self.transport
            .call(cmd("SM.DEFINE").arg((machine, version, definition)), true)
            .await
    }

    /// Returns the instance's ID.
    pub async fn create(&self, machine: &str, new: NewInstance<'_>) -> Result<String> {
        let options = (
            option("ID", new.id),
            option("VERSION", new.version),
            option("CTX", new.ctx.map(Value::to_string)),
        );
        text(
            &self
                .change(cmd("SM.CREATE").arg(machine).arg(options), new.key)
                .await?,
            "instance_id",
        )
    }

    /// Reads an instance.
    pub async fn get(&self, id: &str) -> Result<Instance> {
        let mut reply = parse(self.transport.call(cmd("SM.GET").arg(id), true).await?)?;
        Ok(Instance {
            machine: text(&reply, "machine")?,
            version: number(&reply, "version")?,
            state: text(&reply, "state")?,
            offset: number(&reply, "last_wal_offset")?,
            ctx: take(&mut reply, "ctx"),
        })
    }

    /// Applies the event called `name` to an instance.
    pub async fn apply(&self, id: &str, name: &str, event: Event<'_>) -> Result<Transition> {
        let conditions = (
            option("IFSTATE", event.if_state),
            option("IFOFFSET", event.if_offset),
        );
        let payload = option("PAYLOAD", event.payload.map(Value::to_string));
        transition(
            self.change(
                cmd("SM.APPLY").arg((id, name, payload, conditions)),
                event.key,
            )
            .await?,
        )
    }

    /// Deletes an instance. `key` is an idempotency key.
    pub async fn delete(&self, id: &str, key: Option<&str>) -> Result<()> {
        self.change(cmd("SM.DELETE").arg(id), key).await.map(drop)
    }

    /// Watches from `start`, which is a [`MachineWatch::position`] or an offset (`"0"`: the
    /// oldest), or from this call.
    pub async fn watch(
        &self,
        filter: MachineFilter<'_>,
        start: Option<&str>,
    ) -> Result<MachineWatch> {
        let command = cmd("SM.WATCH")
            .arg(option("ID", filter.id))
            .arg(option("MACHINE", filter.machine))
            .clone();
        let position = match start {
            Some(start) => start.to_owned(),
            None => position(&parse(self.transport.call(&command, true).await?)?)?,
        };
        Ok(MachineWatch {
            transport: self.transport.clone(),
            command,
            position,
        })
    }

    async fn change(&self, command: &mut Cmd, key: Option<&str>) -> Result<Value> {
        parse(
            self.transport
                .call(
                    command.arg(option("KEY", key)),
                    key.is_some_and(|key| !key.is_empty()),
                )
                .await?,
        )
    }
}

/// Returns each event once, across failovers.
pub struct MachineWatch {
    transport: Arc<Transport>,
    command: Cmd,
    position: String,
}

impl MachineWatch {
    /// Waits for at least one event, through an outage of any length. Fails with `COMPACTED` if the
    /// history is gone.
    /// Dropping the future loses no event.
    pub async fn next(&mut self) -> Result<Vec<MachineEvent>> {
        loop {
            let mut page = parse(
                self.transport
                    .poll(
                        self.command
                            .clone()
                            .arg(("FROM", &self.position, "BLOCK", POLL_MS)),
                        None,
                    )
                    .await?,
            )?;
            let Value::Array(events) = take(&mut page, "events") else {
                return Err(bad_reply("the page has no events"));
            };
            let events: Vec<MachineEvent> = events
                .into_iter()
                .map(machine_event)
                .collect::<Result<_>>()?;
            self.position = position(&page)?;
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }

    /// Where a later watch continues after the events returned so far.
    pub fn position(&self) -> &str {
        &self.position
    }
}

fn machine_event(mut reply: Value) -> Result<MachineEvent> {
    Ok(MachineEvent {
        instance_id: text(&reply, "instance_id")?,
        machine: text(&reply, "machine")?,
        event: text(&reply, "event")?,
        payload: take(&mut reply, "payload"),
        transition: transition(reply)?,
    })
}

fn transition(mut reply: Value) -> Result<Transition> {
    Ok(Transition {
        from_state: text(&reply, "from_state")?,
        to_state: text(&reply, "to_state")?,
        offset: number(&reply, "wal_offset")?,
        replayed: reply["replayed"] == true,
        ctx: take(&mut reply, "ctx"),
    })
}

/// A namespace with several stores has opaque cursors instead of offsets.
fn position(page: &Value) -> Result<String> {
    number(page, "next_offset")
        .map(|offset| offset.to_string())
        .or_else(|_| text(page, "next_offset"))
}

fn parse(reply: String) -> Result<Value> {
    serde_json::from_str(&reply).map_err(|cause| bad_reply(cause.to_string()))
}

fn text(reply: &Value, field: &str) -> Result<String> {
    reply[field]
        .as_str()
        .map(str::to_owned)
        .ok_or_else(|| bad_reply(format!("{field} is not a string")))
}

fn number(reply: &Value, field: &str) -> Result<u64> {
    reply[field]
        .as_u64()
        .ok_or_else(|| bad_reply(format!("{field} is not a number")))
}

fn take(reply: &mut Value, field: &str) -> Value {
    reply.get_mut(field).map(Value::take).unwrap_or_default()
}
