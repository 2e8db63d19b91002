//! The `FT.*` commands. See [`crate::indexes`].

mod definitions;
mod queries;
mod replies;
mod windows;
mod words;

use crate::commands::CommandContext;
use auth::User;
use base::request::Request;
use netio::Kernel;
use search::{Schema, Verb};
use shards::command::COMMANDS_BY_NUMBER;
use shards::stores::{Access, KeyRange, write_value};
use std::sync::Arc;
use wire::Reply;

/// Every `FT.*` command but those for suggestions, which are data commands.
pub(super) fn handle<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let reply = &mut Reply::new(out, request.proto);
    let args: Vec<&[u8]> = request.args().iter_from(1).collect();
    let started = match COMMANDS_BY_NUMBER[usize::from(request.command)].full_name {
        "ft._list" => return definitions::list(ctx, request.db, reply),
        "ft.aggregate" => queries::start(ctx, request, Verb::Aggregate, &args),
        "ft.aliasadd" => definitions::set_alias(ctx, request, &args, false),
        "ft.aliasdel" => definitions::remove_alias(ctx, request, args[0]),
        "ft.aliasupdate" => definitions::set_alias(ctx, request, &args, true),
        "ft.alter" => definitions::alter(ctx, request, &args),
        "ft.config|get" => return replies::write_settings(args[1], reply),
        "ft.config|set" => definitions::confirm_setting(args[1], args[2]).map(|()| reply.ok()),
        "ft.create" => definitions::create(ctx, request, &args),
        "ft.cursor|del" => queries::delete_cursor(ctx, request, &args[1..], reply),
        "ft.cursor|read" => queries::read_cursor(ctx, request, &args[1..], reply),
        "ft.dictadd" => words::change_dictionary(ctx, request, &args, true),
        "ft.dictdel" => words::change_dictionary(ctx, request, &args, false),
        "ft.dictdump" => return words::dump_dictionary(ctx, request.db, args[0], reply),
        "ft.dropindex" => queries::start(ctx, request, Verb::Drop, &args),
        "ft.explain" => {
            queries::explain(ctx, request, &args).map(|text| reply.bulk(text.as_bytes()))
        }
        "ft.explaincli" => queries::explain(ctx, request, &args)
            .map(|text| write_value(&text.split('\n').collect(), reply)),
        "ft.hybrid" => queries::hybrid(ctx, request, &args),
        "ft.info" => queries::start(ctx, request, Verb::Info, &args),
        "ft.profile" => queries::profile(ctx, request, &args),
        "ft.spellcheck" => queries::spellcheck(ctx, request, &args),
        "ft.syndump" => words::dump_synonyms(ctx, request.db, args[0], reply),
        "ft.synupdate" => words::add_synonyms(ctx, request, &args),
        "ft.tagvals" => queries::tag_values(ctx, request, &args),
        _ => queries::start(ctx, request, Verb::Search, &args),
    };
    if let Err(error) = started {
        reply.error(&error.to_string());
    }
}

/// The caller, unless it may do everything.
fn restricted_user<K: Kernel>(ctx: &mut CommandContext<'_, K>) -> Option<Arc<User>> {
    ctx.connection()?
        .user
        .clone()
        .filter(|user| !user.rights.is_all())
}

/// Whether `user` has `access` to every key that the index can cover.
fn covers(user: &User, request: &Request, schema: &Schema, access: Access) -> bool {
    schema.prefixes().iter().all(|prefix| {
        user.rights.allows_key_range(
            request.command,
            request.db,
            &KeyRange::prefix(prefix),
            access,
        )
    })
}
