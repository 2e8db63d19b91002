//! The `REGION` and `SINK` commands, which define and consume the selected namespace's change
//! index.

use super::groups::json_reply;
use super::{CommandContext, read_through};
use crate::connectors::{Kind, Report};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use base::request::Request;
use netio::Kernel;
use persistence::records;
use regions::{Node, edits, status};
use replication::{CallError, GroupId};
use shards::change_index::{Definition, ReadThrough, Sink, SinkCursor, Strategy};
use shards::command::{COMMANDS_BY_NUMBER, errors};
use shards::stores::{Access, KeyRange};
use shards::wal::FeatureLevel;
use std::sync::Arc;
use wire::Reply;

const DROP_NEEDS_FORCE: &str = "this sink reads through: without it, the keys that are only in its \
    table look absent, and INCR on them starts from zero. After a restore, run `connect sink \
    --read-through --reset --discard-keys` instead. To retire it, run `connect sink --drop \
    --force`, or add FORCE to SINK DROP";

const NEEDS_LEVEL: &str = "a link without `--lossy-writes allow`, or with the strategy increments,";

const PREFIX_IN_USE: &str = "this namespace has keys with the counter prefix, and an integer that \
    two regions have would count twice; choose an unused prefix, or delete the keys first. If no \
    other region's integers include them, run `REGION COUNTER prefix FORCE`";

/// An error's text, with its code.
type Outcome<T = ()> = Result<T, String>;

pub(super) fn handle<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    run(ctx, request, out).unwrap_or_else(|error| Reply::new(out, request.proto).error(&error));
}

fn run<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) -> Outcome {
    let args: Vec<&[u8]> = request.args().iter_from(2).collect();
    let db = request.db;
    match COMMANDS_BY_NUMBER[usize::from(request.command)].full_name {
        "region|status" => report(ctx, request, &args, out),
        name @ ("region|link" | "region|probe" | "region|counter" | "sink|create")
            if ctx.shared().replica_set.stream().is_some() =>
        {
            let command = name.replace('|', " ").to_ascii_uppercase();
            Err(shards::stores::needs_sync_replication(&command))
        }
        "region|link" | "region|probe" | "region|counter"
            if ctx.shared().replica_set.handle().is_none() =>
        {
            Err(
                "ERR links between regions need a peer port; start the server with --dir and \
                 --peer-listen"
                    .into(),
            )
        }
        _ if ctx.settings().origin.is_some() => {
            Err("READONLY a replica has no links or sinks".into())
        }
        "region|probe" => {
            authorize(ctx, request, b"", Access::ReadWrite)?;
            let address = edits::addresses(args[0])
                .map_err(|why| format!("ERR {why}"))?
                .swap_remove(0);
            let namespace = ctx.settings().namespaces.title(db);
            ctx.reply_from_task(move |network, shared| async move {
                Ok(json_reply(
                    &regions::probe(&network, &*shared, &address, db, namespace)
                        .await
                        .map_err(CallError::Refused)?,
                ))
            });
            Ok(())
        }
        "region|link" => {
            let region = ctx.shared().region();
            let newest = Strategy::newest(ctx.shared().feature_level());
            edit(ctx, request, (b"", Access::ReadWrite), |definition| {
                edits::link(definition, region, newest, &args)
            })
        }
        "region|unlink" => {
            let suspended = suspended_links(ctx, request);
            edit(ctx, request, (b"", Access::ReadWrite), |definition| {
                edits::unlink(definition, args[0], |id| suspended.contains(&id))
            })
        }
        "region|resume" => resume(ctx, request, args[0]),
        "region|nocounters" => edit(
            ctx,
            request,
            (b"", Access::ReadWrite),
            edits::clear_counters,
        ),
        "region|counter" => add_counter(ctx, request, args[0], is_forced(&args[1..])?),
        "sink|create" if args.len() > 2 => read_through::create(ctx, request),
        "sink|create" => edit(ctx, request, (args[1], Access::Read), |definition| {
            edits::create_sink(definition, args[0], args[1], None)
        }),
        "sink|drop" => {
            let sink = named_sink(ctx, request)?;
            let access = access_of(sink.read_through);
            let is_forced = is_forced(&args[1..])?;
            edit(ctx, request, (&sink.prefix, access), |definition| {
                if sink.read_through.is_some() && !is_forced {
                    return Err(DROP_NEEDS_FORCE.into());
                }
                definition.sinks.retain(|other| other.id != sink.id);
                Ok(())
            })
        }
        name @ ("sink|misses" | "sink|fill") => {
            let sink = named_sink(ctx, request)?;
            authorize(ctx, request, &sink.prefix, Access::ReadWrite)?;
            let settings = sink
                .read_through
                .ok_or("ERR this sink does not read through")?;
            // Its rows may be from another history than the keys.
            if ctx.shared().is_suspended(db, sink.id) {
                return Err(format!("SUSPENDED {}", status::why_suspended(&sink)));
            }
            if name == "sink|fill" {
                return read_through::fill(ctx, request, &sink);
            }
            read_through::misses(ctx, db, &sink, settings);
            Ok(())
        }
        _ => read(ctx, request),
    }
}

fn is_forced(options: &[&[u8]]) -> Outcome<bool> {
    match options {
        [] => Ok(false),
        [option] if option.eq_ignore_ascii_case(b"force") => Ok(true),
        _ => Err(errors::SYNTAX.into()),
    }
}

/// `REGION COUNTER prefix [FORCE]`. An existing integer becomes its region's share, which is wrong
/// if a link, an import or a restore has given it to another region too.
fn add_counter<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    prefix: &[u8],
    is_forced: bool,
) -> Outcome {
    let (db, proto) = (request.db, request.proto);
    let definition = ctx.shared().definition(db);
    if is_forced || definition.is_some_and(|definition| definition.is_counter(prefix)) {
        return edit(ctx, request, (prefix, Access::ReadWrite), |definition| {
            definition.counters.push(prefix.to_vec());
            Ok(())
        });
    }
    authorize(ctx, request, prefix, Access::ReadWrite)?;
    let level = ctx.shared().feature_level();
    level
        .require(FeatureLevel::V7, "a new counter prefix without FORCE")
        .map_err(|error| error.to_string())?;
    let client = ctx.client(request);
    let prefix = prefix.to_vec();
    ctx.reply_from_task(move |network, shared| async move {
        let is_used = regions::has_prefix(&network, &*shared, db, &prefix).await;
        if is_used.map_err(CallError::Unavailable)? {
            return Err(CallError::Refused(PREFIX_IN_USE.into()));
        }
        let forced: [&[u8]; 4] = [b"REGION", b"COUNTER", &prefix, b"FORCE"];
        client.run(&network, GroupId::FIRST, proto, &forced).await
    });
    Ok(())
}

/// A sink that reads through decides what its keys hold.
fn access_of(settings: Option<ReadThrough>) -> Access {
    settings.map_or(Access::Read, |_| Access::ReadWrite)
}

pub(super) fn authorize<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    prefix: &[u8],
    access: Access,
) -> Outcome {
    let user = ctx.connection().and_then(|conn| conn.user.as_ref());
    let is_allowed = user.is_none_or(|user| {
        user.rights.allows_key_range(
            request.command,
            request.db,
            &KeyRange::prefix(prefix),
            access,
        )
    });
    if is_allowed {
        Ok(())
    } else {
        Err(
            "NOPERM this command needs access to all keys that the link, counter or sink covers"
                .into(),
        )
    }
}

fn suspended_links<K: Kernel>(ctx: &CommandContext<'_, K>, request: &Request) -> Vec<u64> {
    let shared = ctx.shared();
    let catalog = shared.catalog.get();
    let links = catalog
        .changes()
        .get(&request.db)
        .into_iter()
        .flat_map(|definition| &definition.links);
    links
        .map(|link| link.id)
        .filter(|id| {
            shared.is_suspended(request.db, *id) || shared.reports().is_rolled_back(request.db, *id)
        })
        .collect()
}

fn named_sink<K: Kernel>(ctx: &CommandContext<'_, K>, request: &Request) -> Outcome<Sink> {
    let name = request.args().get(2);
    let sink = ctx.shared().catalog.get().sink(request.db, name).cloned();
    sink.ok_or_else(|| format!("NOSINK this namespace has no sink {}", edits::quoted(name)))
}

pub(super) fn edit<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    (prefix, access): (&[u8], Access),
    change: impl FnOnce(&mut Definition) -> Result<(), String>,
) -> Outcome {
    authorize(ctx, request, prefix, access)?;
    // A new link or sink must not look older than a fork, which another machine's clock may have
    // dated.
    let now = ctx
        .now_ms()
        .max(ctx.shared().catalog.get().fork().time_ms());
    let entropy = ctx.entropy();
    let shared = ctx.shared();
    let level = shared.feature_level();
    // With the settings held, a concurrent change of theirs sees the new definition.
    let edited = shared.settings.hold(ctx.settings(), |settings| {
        shared.catalog.change(|catalog| {
            let mut next = catalog.clone();
            next.edit_changes(request.db, |known| known.edited(now, entropy, change))
                .and_then(|()| records::read_through::check(next.changes(), settings))
                .map_err(|why| format!("ERR {why}"))?;
            let needed = next.changes()[&request.db].level();
            level
                .require(needed, NEEDS_LEVEL)
                .map_err(|error| error.to_string())?;
            *catalog = next;
            Outcome::Ok(())
        })
    });
    edited?;
    reply_when_defined(ctx);
    Ok(())
}

/// Replies once the catalog is durable and in force on every core.
pub(super) fn reply_when_defined<K: Kernel>(ctx: &mut CommandContext<'_, K>) {
    ctx.scatter(
        CoreQuery::Settings(ctx.settings().clone()),
        Box::new(|_, _, reply| reply.ok()),
    );
}

/// `REGION RESUME NOTHING-LOST`
fn resume<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    confirmation: &[u8],
) -> Outcome {
    if !confirmation.eq_ignore_ascii_case(b"nothing-lost") {
        return Err(errors::SYNTAX.into());
    }
    authorize(ctx, request, b"", Access::ReadWrite)?;
    let now = ctx.now_ms();
    ctx.shared()
        .catalog
        .change(|catalog| catalog.resume(request.db, now));
    reply_when_defined(ctx);
    Ok(())
}

/// `REGION STATUS [ALL]`
fn report<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
    out: &mut Vec<u8>,
) -> Outcome {
    if !(args.is_empty() || matches!(args, [argument] if argument.eq_ignore_ascii_case(b"all"))) {
        return Err(errors::SYNTAX.into());
    }
    let catalog = ctx.shared().catalog.get();
    let selected = catalog.changes().iter().filter(|(db, definition)| {
        !definition.is_empty() && (**db == request.db || !args.is_empty())
    });
    let selected: Vec<_> = selected
        .map(|(db, definition)| {
            (
                *db,
                ctx.settings().namespaces.title(*db),
                Arc::clone(definition),
            )
        })
        .collect();
    if ctx.shared().replica_set.handle().is_none() {
        let namespaces = selected.iter().map(|(db, name, definition)| {
            status::describe(name, definition, &ctx.shared().reports().of(*db), |id| {
                catalog.fork().suspends(*db, id)
            })
        });
        out.extend(json_reply(&namespaces.collect()));
        return Ok(());
    }
    ctx.reply_from_task(move |network, shared| async move {
        let mut namespaces = Vec::new();
        for (db, name, definition) in selected {
            let reports = status::gather(&network, &*shared, db)
                .await
                .map_err(CallError::Unavailable)?;
            namespaces.push(status::describe(&name, &definition, &reports, |id| {
                shared.is_suspended(db, id)
            }));
        }
        Ok(json_reply(&namespaces.into()))
    });
    Ok(())
}

/// `SINK READ name cursor`
fn read<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request) -> Outcome {
    let sink = named_sink(ctx, request)?;
    authorize(ctx, request, &sink.prefix, Access::Read)?;
    let cursor =
        SinkCursor::decode(request.args().get(3), &sink).ok_or("ERR invalid sink cursor")?;
    // A backup from before the sink's creation lacks it, and only the cursor shows that the
    // original wrote the table.
    let issuer = SinkCursor::issuer(request.args().get(3)).unwrap_or(sink.id);
    if ctx.shared().is_suspended(request.db, sink.id.min(issuer)) {
        return Err(format!("SUSPENDED {}", status::why_suspended(&sink)));
    }
    let query = CoreQuery::ReadSink {
        db: request.db,
        cursor: cursor.encode(),
    };
    let now = ctx.now_ms();
    let id = (request.db, Kind::Sink, sink.name.clone());
    let shared = ctx.shared();
    shared
        .connector_reports
        .record(&shared.catalog.get(), id, Report::of_sink(), now);
    let page = |response| {
        if let CoreResponse::SinkPage(page) = response {
            Some(*page)
        } else {
            None
        }
    };
    let then = move |responses: Vec<_>, reply: &mut Reply<'_>| {
        cursor.reply(
            &Vec::from_iter(responses.into_iter().filter_map(page)),
            now,
            reply,
        )
    };
    ctx.scatter(
        query,
        Box::new(|_, responses, reply| then(responses, reply)),
    );
    Ok(())
}
