//! Machine versions: their commands, and the compiled form that events use.

use crate::admin::MAX_VERSIONS;
use crate::definition::Definition;
use crate::guard::Guard;
use crate::json::{self, Object, Page};
use crate::layout::{
    Instance, MACHINES, corrupt, index_key, machine_key, machine_prefix, split_machine_key,
};
use crate::locate::ROOT;
use crate::request::{Request, bad_request};
use crate::{Report, Severity, claim, validate};
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::limits::SCAN_KEYS_MAX;
use store::{Args, Context, Entry, Error, KeyRange, Result, Revision, Store};

/// The total size of the definitions whose compiled form is cached.
const CACHED_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) struct Machine {
    pub(crate) version: u32,
    pub(crate) definition: Definition,
    /// One for each transition of the definition.
    guards: Vec<Option<Guard>>,
    states: BTreeMap<String, State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// Indexes of the transitions that leave it, in order.
    transitions: Vec<usize>,
    /// The timeout, or the retention of a final state.
    pub(crate) duration_ms: Option<u64>,
    pub(crate) timeout_event: Option<String>,
}

/// Compiled machines, by the revision that defined them.
#[derive(Default)]
struct Cache {
    machines: BTreeMap<Revision, Arc<Machine>>,
    bytes: usize,
}

impl Machine {
    /// Loads a version, by default the highest.
    pub(crate) fn load(
        ctx: &mut Context<'_>,
        name: &str,
        version: Option<u32>,
    ) -> Result<Arc<Machine>> {
        let revision = find(ctx, name, version)?.mod_revision;
        if let Some(machine) = ctx.cache::<Cache>().machines.get(&revision) {
            return Ok(machine.clone());
        }
        let entry = find(ctx, name, version)?;
        let machine = Arc::new(Machine::compile(entry).ok_or_else(corrupt)?);
        let bytes = entry.value.len();
        let cache = ctx.cache::<Cache>();
        if cache.bytes + bytes > CACHED_BYTES_MAX {
            *cache = Cache::default();
        }
        cache.bytes += bytes;
        cache.machines.insert(revision, machine.clone());
        Ok(machine)
    }

    pub(crate) fn of(ctx: &mut Context<'_>, instance: &Instance<'_>) -> Result<Arc<Machine>> {
        Machine::load(ctx, instance.machine, Some(instance.version))
    }

    fn compile(entry: Entry<'_>) -> Option<Machine> {
        let definition: Definition = serde_json::from_slice(entry.value).ok()?;
        let mut states: BTreeMap<_, _> = definition
            .states
            .iter()
            .map(|name| (name.clone(), State::default()))
            .collect();
        let mut guards = Vec::new();
        for (index, transition) in definition.transitions.iter().enumerate() {
            guards.push(
                transition
                    .guard
                    .as_deref()
                    .map(Guard::parse)
                    .transpose()
                    .ok()?,
            );
            for from in &transition.from {
                states.get_mut(from)?.transitions.push(index);
            }
        }
        for timeout in &definition.timeouts {
            let state = states.get_mut(&timeout.state)?;
            state.duration_ms = Some(timeout.after.0);
            state.timeout_event = Some(timeout.event.clone());
        }
        for name in &definition.finals {
            states.get_mut(name)?.duration_ms = definition.retention.map(|retention| retention.0);
        }
        Some(Machine {
            version: split_machine_key(entry.key).ok()?.1,
            definition,
            guards,
            states,
        })
    }

    pub(crate) fn state(&self, name: &str) -> Result<&State> {
        self.states.get(name).ok_or_else(|| {
            Error::new(
                "INVALID_TRANSITION",
                format!("version {} has no state '{name}'", self.version),
            )
        })
    }

    /// When the instance's timeout or retention ends.
    pub(crate) fn deadline(&self, instance: &Instance<'_>) -> Result<Option<u64>> {
        Ok(self
            .state(instance.state)?
            .duration_ms
            .map(|ms| instance.entered_at + ms))
    }

    /// The target of the first transition for `event` whose guard holds.
    pub(crate) fn target(
        &self,
        instance: &Instance<'_>,
        event: &str,
        payload: &str,
    ) -> Result<&str> {
        let inputs = LazyCell::new(|| (json::parse(instance.context), json::parse(payload)));
        let state = instance.state;
        let mut failed = Vec::new();
        let outgoing = self
            .state(state)?
            .transitions
            .iter()
            .map(|index| (&self.definition.transitions[*index], &self.guards[*index]));
        for (transition, guard) in outgoing.filter(|(transition, _)| transition.event == event) {
            if guard
                .as_ref()
                .is_none_or(|guard| guard.holds(&inputs.0, &inputs.1))
            {
                return Ok(&transition.to);
            }
            failed.extend(transition.guard.as_deref());
        }
        if failed.is_empty() {
            return Err(Error::new(
                "INVALID_TRANSITION",
                format!("invalid transition: cannot apply '{event}' in state '{state}'"),
            ));
        }
        Err(Error {
            code: "GUARD_FAILED",
            ..bad_request(format!(
                "guard failed for '{event}' in state '{state}': {}",
                failed.join("; ")
            ))
        })
    }
}

pub(crate) fn find<'a>(store: &'a Store, name: &str, version: Option<u32>) -> Result<Entry<'a>> {
    let missing = |suffix: &str| {
        Error::new(
            "MACHINE_NOT_FOUND",
            format!("machine not found: {name}{suffix}"),
        )
    };
    match version {
        Some(version) => store
            .get(&machine_key(name, version))
            .ok_or_else(|| missing(&format!(" version {version}"))),
        None => store
            .range(&versions_of(name))
            .next_back()
            .ok_or_else(|| missing("")),
    }
}

fn versions_of(name: &str) -> KeyRange {
    KeyRange::prefix(&machine_prefix(name))
}

pub(crate) fn checksum(canonical: &[u8]) -> String {
    format!("{:08x}", crc32c::crc32c(canonical))
}

pub(crate) fn define(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    define_with(ctx, args, &["LENIENT", "STORE"])
}

pub(crate) fn define_in_batch(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    define_with(ctx, args, &["LENIENT"])
}

fn define_with(
    ctx: &mut Context<'_>,
    args: &mut Args<'_>,
    options: &[&'static str],
) -> Result<Object> {
    let request = Request::parse(args, &["MACHINE", "VERSION", "DEFINITION"], options)?;
    let name = request.text("MACHINE");
    let version = request.number("VERSION")?.unwrap_or_default();
    let unknown_fields = if request.has("LENIENT") {
        Severity::Warning
    } else {
        Severity::Error
    };
    let Report {
        definition,
        problems,
    } = validate(request.text("DEFINITION"), unknown_fields);
    let Some(definition) = definition else {
        let position = problems[0]
            .line
            .zip(problems[0].column)
            .map(|(line, column)| format!(" at line {line}, column {column}"));
        return Err(bad_request(format!(
            "invalid definition{}: {}",
            position.unwrap_or_default(),
            problems[0]
        )));
    };
    if request.text("STORE") == ROOT {
        return claim::claim(ctx, 1);
    }
    claim::check(ctx)?;
    let key = machine_key(name, version);
    let canonical = definition.canonical().into_bytes();
    let is_same = ctx.get(&key).map(|existing| existing.value == canonical);
    let versions = ctx.count(&versions_of(name)) as u64;
    match is_same {
        Some(true) => {}
        Some(false) => {
            return Err(Error::new(
                "MACHINE_VERSION_EXISTS",
                format!("{name} version {version} already exists and differs"),
            ));
        }
        None if versions >= MAX_VERSIONS.get(ctx) => {
            return Err(Error::new(
                "MACHINE_VERSION_LIMIT_EXCEEDED",
                format!("{name} already has {versions} versions"),
            ));
        }
        None => ctx.put(&key, &canonical, 0)?,
    }
    let reply = Object::new()
        .with("machine", name)
        .with("version", version)
        .with("stored_checksum", checksum(&canonical));
    Ok(reply
        .with("created", is_same.is_none())
        .optional("warnings", (!problems.is_empty()).then_some(problems)))
}

pub(crate) fn check(_: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let Report {
        definition,
        problems,
    } = validate(
        Request::parse(args, &["DEFINITION"], &[])?.text("DEFINITION"),
        Severity::Error,
    );
    Ok(Object::new()
        .with("valid", definition.is_some())
        .with("problems", problems)
        .optional("definition", definition))
}

pub(crate) fn get(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(args, &["MACHINE"], &["VERSION"])?;
    let entry = find(ctx, request.text("MACHINE"), request.number("VERSION")?)?;
    let (name, version) = split_machine_key(entry.key)?;
    Ok(Object::new()
        .with("machine", name)
        .with("version", version)
        .raw("definition", entry.value)
        .with("checksum", checksum(entry.value)))
}

pub(crate) fn graph(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(args, &["MACHINE"], &["VERSION", "FORMAT"])?;
    let machine = Machine::load(ctx, request.text("MACHINE"), request.number("VERSION")?)?;
    let graph = match request.text("FORMAT").to_ascii_lowercase().as_str() {
        "" | "mermaid" => machine.definition.mermaid(),
        "dot" => machine.definition.dot(),
        other => {
            return Err(bad_request(format!(
                "FORMAT must be mermaid or dot, not '{other}'"
            )));
        }
    };
    Ok(Object::new().with("graph", graph))
}

pub(crate) fn list(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Object> {
    let request = Request::parse(args, &[], &["AFTER", "STORE"])?;
    let following = |name| {
        ctx.range(&KeyRange::prefix(MACHINES).after(&machine_key(name, u32::MAX)))
            .next()
    };
    let mut next = following(request.text("AFTER"));
    let mut page = Page::new(SCAN_KEYS_MAX);
    let mut examined = 0;
    while let Some(entry) = next.filter(|_| !page.is_full() && examined < SCAN_KEYS_MAX) {
        let (name, _) = split_machine_key(entry.key)?;
        let versions = ctx
            .range(&versions_of(name))
            .map(|entry| Ok(split_machine_key(entry.key)?.1))
            .collect::<Result<Vec<_>>>()?;
        examined += versions.len();
        let instances = ctx.rows(&KeyRange::prefix(&index_key(name, "", ""))).len();
        page.push(
            Object::new()
                .with("machine", name)
                .with("versions", versions)
                .with("instances", instances),
        );
        next = following(name);
    }
    Ok(page.named("items").with("has_more", next.is_some()))
}
