//! The `FT.*` commands. See [`crate::indexes`].

use crate::commands::{CommandContext, GatherCallback};
use crate::indexes::{IndexQuery, fanout};
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use auth::User;
use base::request::Request;
use netio::Kernel;
use persistence::records::catalog::unknown_index;
use search::{Error, Hit, KeyFilter, Output, Partial, Partitions, Plan, Result, Schema, Verb};
use shards::Db;
use shards::command::COMMANDS_BY_NUMBER;
use shards::stores::{Access, KeyRange, write_value};
use shards::wire::{Proto, Reply};
use std::sync::Arc;

/// Every `FT.*` command.
pub(super) fn handle<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let reply = &mut Reply::new(out, request.proto);
    let args: Vec<&[u8]> = request.args().iter_from(1).collect();
    let started = match COMMANDS_BY_NUMBER[usize::from(request.command)].name {
        "ft._list" => return list(ctx, request.db, reply),
        "ft.aggregate" => query(ctx, request, Verb::Aggregate, &args),
        "ft.create" => create(ctx, request, &args),
        "ft.dropindex" => query(ctx, request, Verb::Drop, &args),
        "ft.info" => query(ctx, request, Verb::Info, &args),
        _ => query(ctx, request, Verb::Search, &args),
    };
    if let Err(error) = started {
        reply.error(&error.to_string());
    }
}

fn list<K: Kernel>(ctx: &CommandContext<'_, K>, db: Db, reply: &mut Reply<'_>) {
    let catalog = ctx.shared().catalog.get();
    let names: Vec<&str> = catalog.iter().filter(|(other, _)| *other == db).map(|(_, schema)| schema.name()).collect();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
}

fn create<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, args: &[&[u8]]) -> Result<()> {
    let schema = Schema::parse(args)?;
    require_write_access(ctx, request, &schema)?;
    if ctx.spans_groups() {
        let (client, request) = (ctx.client(request), request.clone());
        ctx.reply_from_task(move |network, _| async move {
            client.define(&network, request.proto, &request.args().iter_from(0).collect::<Vec<_>>()).await
        });
    } else {
        ctx.shared().catalog.change(|catalog| catalog.insert(request.db, schema))?;
        commit_catalog(ctx);
    }
    Ok(())
}

fn drop_definition<K: Kernel>(ctx: &mut CommandContext<'_, K>, db: Db, schema: &Schema) {
    ctx.shared().catalog.change(|catalog| catalog.remove(db, schema.name()));
    commit_catalog(ctx);
}

/// Replies once the system records are durable.
fn commit_catalog<K: Kernel>(ctx: &mut CommandContext<'_, K>) {
    ctx.scatter(ShardQuery::Users, Box::new(|_, _, reply| reply.ok()));
}

/// Parses a request for an existing index, and starts it.
fn query<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, verb: Verb, args: &[&[u8]]) -> Result<()> {
    let schema = ctx.shared().catalog.get().get(request.db, args[0]).cloned().ok_or_else(|| unknown_index(args[0]))?;
    let plan = Arc::new(Plan::parse(schema, verb, &args[1..])?);
    if verb == Verb::Drop {
        require_write_access(ctx, request, &plan.schema)?;
    }
    if plan.partial.is_none() && ctx.spans_groups() {
        query_groups(ctx, request.clone(), plan);
    } else if verb == Verb::Drop && !plan.deletes_documents {
        drop_definition(ctx, request.db, &plan.schema);
    } else {
        query_cores(ctx, request, plan);
    }
    Ok(())
}

fn query_groups<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: Request, plan: Arc<Plan>) {
    let client = ctx.client(&request);
    ctx.reply_from_task(move |network, shared| async move {
        let (args, mut out): (Vec<&[u8]>, _) = (request.args().iter_from(0).collect(), Vec::new());
        let merged = match plan.verb {
            Verb::Drop if !plan.deletes_documents => Ok(Partial::default()),
            _ => fanout::collect(&network, &shared.groups, &client, &plan, &args).await,
        };
        if plan.verb == Verb::Drop && merged.is_ok() {
            return client.define(&network, request.proto, &args[..2]).await;
        }
        let reply = &mut Reply::new(&mut out, request.proto);
        if let Err(error) = merged.and_then(|merged| Ok(write_result(&plan, merged, reply)?)) {
            reply.error(&error.to_string());
        }
        Ok(out)
    });
}

fn query_cores<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, plan: Arc<Plan>) {
    let (command, db) = (request.command, request.db);
    let reader = restricted_user(ctx, request, &plan.schema, Access::Read).filter(|_| plan.verb != Verb::Drop);
    let readable = reader.map(|user| -> KeyFilter { Arc::new(move |key| user.rights.allows_store_key(command, db, key, Access::Read)) });
    let query = Arc::new(IndexQuery { request: request.clone(), plan, readable });
    let sent = ShardQuery::Index(query.clone());
    let then: GatherCallback<K> = Box::new(move |ctx, responses, reply| {
        if let Err(error) = gather(ctx, &query, responses, reply) {
            reply.error(&error.to_string());
        }
    });
    ctx.scatter(sent, then);
}

fn gather<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    query: &IndexQuery,
    responses: Vec<ShardResponse>,
    reply: &mut Reply<'_>,
) -> Result<()> {
    let IndexQuery { request, plan, .. } = query;
    let (mut merged, mut outcome, mut total_ns) = (Partial::default(), Ok(()), 0);
    for response in responses {
        let ShardResponse::Index { result, busy_ns } = response else { unreachable!("the query was for an index") };
        total_ns += busy_ns;
        outcome = outcome.and(*result).and_then(|partial| merged.merge(plan, partial));
    }
    ctx.count_deferred(request, total_ns, outcome.is_err());
    outcome?;
    match plan.verb {
        _ if plan.partial.is_some() => reply.bulk(&merged.encode()),
        verb if verb != Verb::Info && merged.partitions != Partitions::ALL => {
            reply.error("TRYAGAIN some partitions have moved to another group")
        }
        Verb::Drop => drop_definition(ctx, request.db, &plan.schema),
        _ => write_result(plan, merged, reply)?,
    }
    Ok(())
}

/// The caller, unless it has `access` to every key that the index can cover.
fn restricted_user<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, schema: &Schema, access: Access) -> Option<Arc<User>> {
    let user = ctx.connection()?.user.as_ref().filter(|user| !user.rights.is_all())?;
    let covers = |prefix: &Vec<u8>| user.rights.allows_key_range(request.command, request.db, &KeyRange::prefix(prefix), access);
    (!schema.prefixes().iter().all(covers)).then(|| user.clone())
}

fn require_write_access<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, schema: &Schema) -> Result<()> {
    match restricted_user(ctx, request, schema, Access::Write) {
        Some(_) => Err(Error::new("NOPERM", "creating or dropping an index needs write access to all keys with its prefixes")),
        None => Ok(()),
    }
}

fn write_result(plan: &Plan, merged: Partial, reply: &mut Reply<'_>) -> Result<()> {
    match (plan.verb, reply.proto()) {
        (Verb::Info, proto) => write_value(&search::describe(&plan.schema, merged, proto == Proto::Resp3), reply),
        (_, Proto::Resp2) => write_resp2(plan, &merged.finish(plan)?, reply),
        (_, Proto::Resp3) => write_resp3(plan, &merged.finish(plan)?, reply),
    }
    Ok(())
}

fn write_resp2(plan: &Plan, output: &Output, reply: &mut Reply<'_>) {
    let (has_key, has_fields) = (plan.verb == Verb::Search, !plan.omits_content);
    reply.array(1 + output.hits.len() * (usize::from(has_key) + usize::from(has_fields)));
    reply.integer(output.total as i64);
    for hit in &output.hits {
        if has_key {
            reply.bulk(&hit.key);
        }
        if has_fields {
            write_fields(hit, reply);
        }
    }
}

fn write_resp3(plan: &Plan, output: &Output, reply: &mut Reply<'_>) {
    let (has_key, has_fields) = (plan.verb == Verb::Search, !plan.omits_content);
    reply.map(5);
    reply.status("attributes");
    reply.array(0);
    reply.status("format");
    reply.status("STRING");
    reply.status("results");
    reply.array(output.hits.len());
    for hit in &output.hits {
        reply.map(1 + usize::from(has_key) + usize::from(has_fields));
        if has_key {
            reply.status("id");
            reply.bulk(&hit.key);
        }
        if has_fields {
            reply.status("extra_attributes");
            write_fields(hit, reply);
        }
        reply.status("values");
        reply.array(0);
    }
    reply.status("total_results");
    reply.integer(output.total as i64);
    reply.status("warning");
    reply.array(0);
}

fn write_fields(hit: &Hit, reply: &mut Reply<'_>) {
    reply.map(hit.fields.len());
    for (name, value) in &hit.fields {
        reply.bulk(name);
        match value {
            Some(value) => reply.bulk(value),
            None => reply.null(),
        }
    }
}
