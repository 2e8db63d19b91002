//! Sends a query to the cores or groups, and replies with the merged result or its first page.
//!
//! A ranked query takes two rounds. The first collects the statistics from which every shard then
//! computes the same scores.

use super::replies::Timing;
use super::windows::{self, Streaming};
use super::words::DICTIONARIES;
use super::{covers, definitions, replies, restricted_user};
use crate::commands::{CommandContext, GatherCallback};
use crate::indexes::cursors::{Opening, Owner, Read};
use crate::indexes::{IndexQuery, fanout};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::shared_state::SharedState;
use base::request::Request;
use netio::Kernel;
use persistence::records::catalog::unknown_index;
use search::{
    Args, Error, Form, KeyFilter, Lexicon, Partial, Partitions, Plan, Result, Schema, Stream,
    Value, Verb,
};
use shards::Db;
use shards::share::Tenant;
use shards::stores::{Access, write_value};
use std::sync::Arc;
use wire::error::SearchError;
use wire::{Proto, Reply};

/// A larger [merge](Partial::merge_cost) takes over a millisecond, and runs on a helper thread.
const INLINE_MERGE_COST_MAX: usize = 1024;

/// Parses a request for an existing index, and starts it.
pub(super) fn start<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    verb: Verb,
    args: &[&[u8]],
) -> Result<()> {
    // Clients compare the whole text of the first two.
    let schema = find(ctx, request, args[0]).map_err(|error| match verb {
        Verb::Drop => Error::search(SearchError::UnknownIndexToDrop),
        Verb::Info => Error::search(SearchError::UnknownIndex),
        _ => error,
    })?;
    let plan = Plan::parse_with(
        schema.clone(),
        lexicon(ctx, request, schema.name()),
        verb,
        &args[1..],
    )?;
    if verb == Verb::Drop {
        definitions::require_write_access(&restricted_user(ctx), request, &plan.schema)?;
    }
    run(ctx, request, plan)
}

pub(super) fn explain<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
) -> Result<String> {
    parse(ctx, request, args[0], "SEARCH", &args[1..])?.explain()
}

pub(super) fn hybrid<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
) -> Result<()> {
    let plan = parse(ctx, request, args[0], "HYBRID", &args[1..])?;
    run(ctx, request, plan)
}

/// `FT.PROFILE index SEARCH|AGGREGATE|HYBRID [LIMITED] QUERY ...`
pub(super) fn profile<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
) -> Result<()> {
    let head = &mut Args::new(&args[1..]);
    let kind = head
        .one_of(&["SEARCH", "AGGREGATE", "HYBRID"])
        .ok_or(Error::syntax(
            "No `SEARCH`, `AGGREGATE`, or `HYBRID` provided",
        ))?;
    let start = 3 + usize::from(head.keyword("LIMITED"));
    if !head.keyword("QUERY") {
        return Err(Error::syntax("The QUERY keyword is expected"));
    }
    let mut plan = parse(ctx, request, args[0], kind, &args[start..])?;
    if plan.paging.is_some() {
        return Err(Error::syntax("FT.PROFILE does not support cursor"));
    }
    plan.is_profiled = true;
    run(ctx, request, plan)
}

pub(super) fn spellcheck<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
) -> Result<()> {
    let plan = Plan::parse_spellcheck(
        find(ctx, request, args[0])?,
        lexicon(ctx, request, DICTIONARIES).unwrap_or_default(),
        &args[1..],
    )?;
    run(ctx, request, plan)
}

/// Parses the arguments that follow the index name in `FT.SEARCH`, `FT.AGGREGATE` or `FT.HYBRID`.
fn parse<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    request: &Request,
    index: &[u8],
    kind: &str,
    args: &[&[u8]],
) -> Result<Plan> {
    let schema = find(ctx, request, index)?;
    let synonyms = lexicon(ctx, request, schema.name());
    match kind {
        "HYBRID" => Plan::parse_hybrid(schema, synonyms, args),
        _ => Plan::parse_with(
            schema,
            synonyms,
            if kind == "SEARCH" {
                Verb::Search
            } else {
                Verb::Aggregate
            },
            args,
        ),
    }
}

fn lexicon<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    request: &Request,
    index: &str,
) -> Option<Arc<Lexicon>> {
    ctx.shared()
        .catalog
        .get()
        .lexicon(request.db, index)
        .cloned()
}

pub(super) fn tag_values<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
) -> Result<()> {
    let plan = Plan::parse_tag_values(find(ctx, request, args[0])?, &args[1..])?;
    run(ctx, request, plan)
}

pub(super) fn read_cursor<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
    reply: &mut Reply<'_>,
) -> Result<()> {
    let args = &mut Args::new(args);
    let (owner, id) = parse_cursor(ctx, request, args)?;
    let now = ctx.now().monotonic;
    match ctx.shared().cursors.read(id, &owner, args, now)? {
        Read::Page(page, next) => replies::write_cursor_page(&page, next, reply),
        Read::Exhausted(remainder, paging) => {
            let mut aggregation = remainder.request;
            aggregation.proto = request.proto;
            let opening = opening(ctx, &aggregation, remainder.stream.plan());
            let streaming = Streaming {
                request: aggregation,
                stream: remainder.stream,
                opening: opening.map(|opening| Opening {
                    id,
                    paging,
                    ..opening
                }),
            };
            streaming.run(ctx);
        }
    }
    Ok(())
}

pub(super) fn delete_cursor<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
    reply: &mut Reply<'_>,
) -> Result<()> {
    let (owner, id) = parse_cursor(ctx, request, &mut Args::new(args))?;
    ctx.shared().cursors.delete(id, &owner).map(|()| reply.ok())
}

fn parse_cursor<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &mut Args<'_>,
) -> Result<(Owner, u64)> {
    let schema = find(ctx, request, args.bytes("the index")?)?;
    Ok((owner(ctx, request, &schema), args.unsigned("the cursor")?))
}

fn owner<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, schema: &Schema) -> Owner {
    let name = ctx
        .connection()
        .map(|conn| conn.user_name().into())
        .unwrap_or_default();
    Owner {
        db: request.db,
        index: schema.name().into(),
        name,
        rights: restricted_user(ctx).map(|user| user.rights.clone()),
    }
}

/// The cursor to open for the result, if the client wants one.
fn opening<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    plan: &Plan,
) -> Option<Opening> {
    let paging = plan.paging?;
    let owner = owner(ctx, request, &plan.schema);
    let tenant = ctx
        .tenant_of()
        .unwrap_or_else(|| Tenant::User(owner.name.as_slice().into()));
    Some(Opening {
        owner,
        tenant,
        paging,
        // JavaScript reads integers of up to 53 bits exactly.
        id: (ctx.entropy() >> 12) + 1,
        at: ctx.now().monotonic,
    })
}

fn find<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    request: &Request,
    name: &[u8],
) -> Result<Arc<Schema>> {
    ctx.shared()
        .catalog
        .get()
        .resolve(request.db, name)
        .cloned()
        .ok_or_else(|| unknown_index(name))
}

fn run<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, plan: Plan) -> Result<()> {
    if plan.partial.is_none() && ctx.spans_groups() {
        run_on_groups(ctx, request.clone(), plan);
    } else if plan.verb == Verb::Drop && !plan.deletes_documents {
        definitions::remove(ctx, request.db, &plan.schema);
    } else if let Some(first) = plan.corpus_plan() {
        run_on_cores(ctx, request, first, Some(plan), Timing::default());
    } else {
        run_on_cores(ctx, request, plan, None, Timing::default());
    }
    Ok(())
}

fn run_on_groups<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: Request, mut plan: Plan) {
    let client = ctx.client(&request);
    let mut opening = opening(ctx, &request, &plan);
    ctx.reply_from_task(move |network, shared| async move {
        let mut args = Vec::from_iter(request.args().iter_from(0));
        let mut out = Vec::new();
        let started_ns = network.now_ns();
        // An alias may change while the groups are asked.
        let schema = plan.schema.clone();
        args[1] = schema.name().as_bytes();
        let merged = match plan.verb {
            Verb::Drop if !plan.deletes_documents => Ok(Partial::default()),
            _ => fanout::run(&network, &shared.groups, &client, &mut plan, &args).await,
        };
        if plan.verb == Verb::Drop && merged.is_ok() {
            return client.define(&network, request.proto, &args[..2]).await;
        }
        let timing = Timing {
            total_ns: network.now_ns().saturating_sub(started_ns),
            cores: Vec::new(),
        };
        opening
            .iter_mut()
            .for_each(|opening| opening.at.0 += timing.total_ns);
        let reply = &mut Reply::new(&mut out, request.proto);
        let written = match merged {
            Ok(merged) => write_result(
                &shared,
                (request.db, &plan),
                merged,
                opening,
                &timing,
                reply,
            )
            .map_err(Into::into),
            Err(error) if windows::is_needed(&plan, error.to_string().as_bytes()) => {
                let streaming = Streaming {
                    request: request.clone(),
                    stream: Stream::new(plan).expect("the plan can stream"),
                    opening,
                };
                streaming
                    .run_on_groups(&network, &shared, &client, reply)
                    .await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = written {
            reply.error(&error.to_string());
        }
        Ok(out)
    });
}

/// What the cores need to run a plan for the caller.
pub(super) fn index_query<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    plan: Plan,
) -> Arc<IndexQuery> {
    let command = request.command;
    let db = request.db;
    let reader = restricted_user(ctx).filter(|user| {
        plan.verb != Verb::Drop && !covers(user, request, &plan.schema, Access::Read)
    });
    let address = reader.as_ref().map_or(0, |user| Arc::as_ptr(user).addr());
    let readable = reader.map(|user| -> KeyFilter {
        Arc::new(move |key| user.rights.allows_store_key(command, db, key, Access::Read))
    });
    Arc::new(IndexQuery {
        request: request.clone(),
        plan: Arc::new(plan),
        readable,
        reader: address,
    })
}

/// If `next` is given, `plan` collects its statistics.
fn run_on_cores<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    plan: Plan,
    next: Option<Plan>,
    timing: Timing,
) {
    let query = index_query(ctx, request, plan);
    let sent = CoreQuery::Index(query.clone());
    let then: GatherCallback<K> = Box::new(move |ctx, responses, reply| {
        if let Err(error) = gather(ctx, &query, next, timing, responses, reply) {
            let text = error.to_string();
            if !restart_as_stream(ctx, &query, text.as_bytes()) {
                reply.error(&text);
            }
        }
    });
    ctx.scatter(sent, then);
}

/// Runs a query again in windows if this error calls for that, and returns whether it does.
fn restart_as_stream<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    query: &IndexQuery,
    error: &[u8],
) -> bool {
    let is_needed = windows::is_needed(&query.plan, error);
    if is_needed {
        let streaming = Streaming {
            request: query.request.clone(),
            stream: Stream::new(Plan::clone(&query.plan)).expect("the plan can stream"),
            opening: opening(ctx, &query.request, &query.plan),
        };
        streaming.run(ctx);
    }
    is_needed
}

fn gather<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    query: &Arc<IndexQuery>,
    next: Option<Plan>,
    mut timing: Timing,
    responses: Vec<CoreResponse>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let IndexQuery { request, plan, .. } = &**query;
    let mut results = Vec::new();
    let mut total_ns = 0;
    timing.cores.resize(responses.len(), (0, 0));
    for (response, core) in responses.into_iter().zip(&mut timing.cores) {
        let CoreResponse::Index { result, busy_ns } = response else {
            unreachable!("the query was for an index")
        };
        total_ns += busy_ns;
        *core = (
            core.0 + busy_ns,
            result.as_ref().as_ref().map_or(0, Partial::matches),
        );
        results.push(*result);
    }
    timing.total_ns += total_ns;
    // The other cases go on to use this core.
    let only_replies = next.is_none() && (plan.verb != Verb::Drop || plan.partial.is_some());
    let cost: usize = results.iter().flatten().map(Partial::merge_cost).sum();
    if only_replies && cost > INLINE_MERGE_COST_MAX && ctx.may_offload() {
        merge_on_helper(ctx, query.clone(), results, timing, total_ns);
        return Ok(());
    }
    let merged = merge(plan, results);
    let is_final = |error: &Error| !windows::is_needed(plan, error.code.as_bytes());
    let has_failed = merged.as_ref().is_err_and(is_final);
    ctx.count_deferred(request, total_ns, has_failed);
    let merged = merged?;
    match next {
        Some(next) => run_on_cores(ctx, request, next.with_corpus(&merged), None, timing),
        None if !only_replies && merged.partitions == Partitions::ALL => {
            definitions::remove(ctx, request.db, &plan.schema)
        }
        None => {
            let opening = opening(ctx, request, plan);
            write_merged(
                ctx.shared(),
                (request.db, plan),
                merged,
                opening,
                &timing,
                reply,
            )?;
        }
    }
    Ok(())
}

/// Merges and replies without holding up the core. `cores_ns` is what the cores have spent.
fn merge_on_helper<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    query: Arc<IndexQuery>,
    results: Vec<Result<Partial>>,
    timing: Timing,
    cores_ns: u64,
) {
    let opening = opening(ctx, &query.request, &query.plan);
    let shared = ctx.shared().clone();
    let plan = query.plan.clone();
    let proto = query.request.proto;
    let db = query.request.db;
    let work = move || {
        let mut out = Vec::new();
        let reply = &mut Reply::new(&mut out, proto);
        let written = merge(&plan, results)
            .and_then(|merged| write_merged(&shared, (db, &plan), merged, opening, &timing, reply));
        if let Err(error) = written {
            reply.error(&error.to_string());
        }
        out
    };
    let then: GatherCallback<K> = Box::new(move |ctx, responses, reply| {
        let [CoreResponse::Reply(bytes)] = &responses[..] else {
            unreachable!("a helper thread gives one reply")
        };
        let error = bytes.strip_prefix(b"-");
        let is_restarted = error.is_some_and(|error| restart_as_stream(ctx, &query, error));
        ctx.count_deferred(&query.request, cores_ns, error.is_some() && !is_restarted);
        if !is_restarted {
            reply.raw(bytes);
        }
    });
    ctx.offload(Box::new(work), then);
}

pub(super) fn merge(plan: &Plan, results: Vec<Result<Partial>>) -> Result<Partial> {
    let mut merged = Partial::default();
    for result in results {
        merged.merge(plan, result?)?;
    }
    Ok(merged)
}

/// Replies with this node's result, to a client or to another group.
fn write_merged(
    shared: &SharedState,
    (db, plan): (Db, &Plan),
    merged: Partial,
    opening: Option<Opening>,
    timing: &Timing,
    reply: &mut Reply<'_>,
) -> Result<()> {
    if plan.partial.is_some() {
        reply.bulk(&merged.encode());
    } else if plan.verb != Verb::Info && merged.partitions != Partitions::ALL {
        reply.error("TRYAGAIN some partitions have moved to another group");
    } else {
        write_result(shared, (db, plan), merged, opening, timing, reply)?;
    }
    Ok(())
}

fn write_result(
    shared: &SharedState,
    (db, plan): (Db, &Plan),
    merged: Partial,
    opening: Option<Opening>,
    timing: &Timing,
    reply: &mut Reply<'_>,
) -> Result<()> {
    if plan.verb == Verb::Info {
        let mut info = search::describe(&plan.schema, merged, reply.proto() == Proto::Resp3);
        if let Value::Map(pairs) = &mut info {
            let catalog = shared.catalog.get();
            let aliases = catalog.aliases_of(db, plan.schema.name());
            pairs.push(("aliases", aliases.map(Vec::from).collect()));
        }
        write_value(&info, reply);
    } else if let Some(opening) = opening {
        let (page, next) = shared.cursors.open(
            &shared.shares.cursor_bytes,
            opening,
            merged.into_page(plan)?,
            None,
        )?;
        replies::write_cursor_page(&page, next, reply);
    } else if plan.form == Form::Corrections {
        replies::write_corrections(&merged.into_corrections(plan), reply);
    } else if plan.is_profiled {
        replies::write_profile(
            plan,
            &merged.into_page(plan)?,
            timing,
            &plan.explain()?,
            reply,
        );
    } else {
        replies::write_page(plan, &merged.into_page(plan)?, timing, reply);
    }
    Ok(())
}
