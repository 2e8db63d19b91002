//! Lists and changes index definitions and aliases.

use super::{covers, restricted_user};
use crate::commands::CommandContext;
use crate::indexes::estimate::index_bytes;
use crate::indexes::source::check_paths;
use crate::mesh::scatter_gather::CoreQuery;
use auth::User;
use base::request::Request;
use netio::Kernel;
use persistence::records::catalog::Catalog;
use search::{Error, Result, Schema, Value};
use shards::stores::{Access, write_value};
use shards::{Db, Shard};
use std::sync::Arc;
use wire::Reply;
use wire::error::SearchError;

pub(super) fn list<K: Kernel>(ctx: &CommandContext<'_, K>, db: Db, reply: &mut Reply<'_>) {
    let catalog = ctx.shared().catalog.get();
    let names: Vec<&str> = catalog
        .iter()
        .filter(|(other, _)| *other == db)
        .map(|(_, schema)| schema.name())
        .collect();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
}

pub(super) fn create<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
) -> Result<()> {
    let schema = Schema::parse(args)?;
    check_paths(&schema)?;
    require_write_access(&restricted_user(ctx), request, &schema)?;
    if ctx
        .shared()
        .catalog
        .get()
        .get(request.db, schema.name().as_bytes())
        .is_none()
    {
        require_memory(
            ctx,
            request.db,
            &Arc::new(Schema::decode(schema.encoded())?),
            None,
        )?;
    }
    change(ctx, request, |catalog| catalog.insert(request.db, schema))
}

/// Refuses an index that could be built only by evicting its documents from the disk tier.
/// `replaced` is its earlier definition.
fn require_memory<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    db: Db,
    schema: &Arc<Schema>,
    replaced: Option<&Arc<Schema>>,
) -> Result<()> {
    let limit_bytes = ctx.settings().memory_bytes_max as usize;
    // Without eviction, the backfill pauses at the limit, and nothing is lost.
    let may_evict = |shard: &&Shard| shard.spills() && shard.can_evict(Some(db));
    let Some(shard) = ctx.shard().filter(may_evict).filter(|_| limit_bytes > 0) else {
        return Ok(());
    };
    let now = ctx.now().wall.0;
    let replaced_bytes = replaced.map_or(0, |old| index_bytes(shard, db, old, now));
    // This core's shard is a sample of all.
    let core_count = usize::from(ctx.slot_map().core_count());
    let needed_bytes =
        index_bytes(shard, db, schema, now).saturating_sub(replaced_bytes) * core_count;
    let fixed_bytes = ctx.shared().memory_accounts.fixed_bytes();
    let taken_bytes = shard.unspillable_bytes_min() * core_count + fixed_bytes;
    let free_bytes = limit_bytes.saturating_sub(taken_bytes);
    if needed_bytes <= free_bytes {
        return Ok(());
    }
    let why = format!(
        "the index needs about {needed_bytes} bytes of memory, but maxmemory leaves {free_bytes} \
         for it; raise the limit, or index fewer fields"
    );
    Err(Error::new("OOM", why))
}

pub(super) fn alter<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
) -> Result<()> {
    let user = restricted_user(ctx);
    if let Some(schema) = ctx.shared().catalog.get().resolve(request.db, args[0]) {
        require_write_access(&user, request, schema)?;
        let altered = Arc::new(schema.alter(&args[1..])?);
        require_memory(ctx, request.db, &altered, Some(schema))?;
    }
    change(ctx, request, |catalog| {
        let schema = catalog
            .resolve(request.db, args[0])
            .ok_or_else(|| Error::search(SearchError::UnknownIndex))?;
        require_write_access(&user, request, schema)?;
        let altered = schema.alter(&args[1..])?;
        check_paths(&altered).map(|()| catalog.replace(request.db, altered))
    })
}

/// `FT.ALIASADD` and `FT.ALIASUPDATE`.
pub(super) fn set_alias<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    args: &[&[u8]],
    may_replace: bool,
) -> Result<()> {
    let user = restricted_user(ctx);
    let db = request.db;
    let alias = args[0];
    change(ctx, request, |catalog| {
        let target = catalog
            .get(db, args[1])
            .ok_or_else(|| Error::search(SearchError::UnknownAliasTarget))?
            .clone();
        require_write_access(&user, request, &target)?;
        match catalog.resolve(db, alias) {
            Some(_) if catalog.get(db, alias).is_some() => {
                Err(Error::search(SearchError::AliasIsIndex))
            }
            Some(_) if !may_replace => Err(Error::search(SearchError::AliasExists)),
            Some(previous) => require_write_access(&user, request, previous),
            None => Ok(()),
        }?;
        catalog.set_alias(db, alias, target.name().as_bytes())
    })
}

pub(super) fn remove_alias<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    alias: &[u8],
) -> Result<()> {
    let user = restricted_user(ctx);
    let db = request.db;
    change(ctx, request, |catalog| {
        let target = catalog
            .resolve(db, alias)
            .filter(|_| catalog.get(db, alias).is_none());
        require_write_access(
            &user,
            request,
            target.ok_or_else(|| Error::search(SearchError::UnknownAlias))?,
        )?;
        catalog.remove_alias(db, alias);
        Ok(())
    })
}

/// Drops an index in this group, which is the first of a sharded cluster.
pub(super) fn remove<K: Kernel>(ctx: &mut CommandContext<'_, K>, db: Db, schema: &Schema) {
    ctx.shared()
        .catalog
        .change(|catalog| catalog.remove(db, schema.name()));
    commit(ctx, Value::Ok);
}

/// `FT.CONFIG SET`, for programs that set what is already the case.
pub(super) fn confirm_setting(name: &[u8], value: &[u8]) -> Result<()> {
    match search::settings()
        .into_iter()
        .find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name))
    {
        Some((_, fixed)) if fixed.as_bytes().eq_ignore_ascii_case(value) => Ok(()),
        Some((name, fixed)) => Err(Error::syntax(format!(
            "changing {name} is not supported; it is {fixed}"
        ))),
        None => Err(Error::syntax(format!(
            "Invalid option: '{}' is not supported",
            name[..name.len().min(64)].escape_ascii()
        ))),
    }
}

/// Changes the catalog, or has the first group of a sharded cluster run the request. `apply` must
/// change nothing if it fails.
fn change<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    apply: impl FnOnce(&mut Catalog) -> Result<()>,
) -> Result<()> {
    change_with_reply(ctx, request, |catalog| apply(catalog).map(|()| Value::Ok))
}

pub(super) fn change_with_reply<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    apply: impl FnOnce(&mut Catalog) -> Result<Value>,
) -> Result<()> {
    if ctx.spans_groups() {
        let client = ctx.client(request);
        let request = request.clone();
        ctx.reply_from_task(move |network, _| async move {
            client
                .define(
                    &network,
                    request.proto,
                    &request.args().iter_from(0).collect::<Vec<_>>(),
                )
                .await
        });
    } else {
        let value = ctx.shared().catalog.change(apply)?;
        commit(ctx, value);
    }
    Ok(())
}

/// Replies once the system records are durable.
fn commit<K: Kernel>(ctx: &mut CommandContext<'_, K>, value: Value) {
    ctx.scatter(
        CoreQuery::Users,
        Box::new(move |_, _, reply| write_value(&value, reply)),
    );
}

pub(super) fn require_write_access(
    user: &Option<Arc<User>>,
    request: &Request,
    schema: &Schema,
) -> Result<()> {
    if user
        .as_ref()
        .is_none_or(|user| covers(user, request, schema, Access::Write))
    {
        return Ok(());
    }
    Err(Error::new(
        "NOPERM",
        "creating, changing or dropping an index needs write access to all keys with its prefixes",
    ))
}
