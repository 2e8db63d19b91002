//! The `ACL` commands.

use crate::commands::CommandContext;
use crate::commands::gateway::NOT_THE_GATEWAY;
use crate::mesh::scatter_gather::CoreQuery;
use auth::audit::cut;
use auth::{Context, DEFAULT_USER, Token, Users};
use base::request::Request;
use config::settings::Settings;
use netio::Kernel;
use persistence::records::edits::{self, Edits};
use persistence::records::{SystemRecordError, merge};
use replication::{GroupId, MemberId};
use shards::acl::Permissions;
use shards::command::{COMMANDS_BY_NUMBER, Category, Resolved, errors, resolve};
use shards::number;
use std::sync::Arc;
use wire::{Args, Reply};

const NO_SUCH_USER: &[u8] = b"There is no such user";

/// The longest finite token lifetime: ten years.
const TOKEN_S_MAX: u64 = 10 * 366 * 86_400;

const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. You may want \
    to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you \
    have a Redis configuration file set) in order to store users in the Redis configuration.";

/// `ACL WHOAMI`
pub(super) fn whoami<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let Some(conn) = ctx.connection() else { return };
    Reply::new(out, request.proto).bulk(conn.user_name());
}

/// `ACL USERS`
pub(super) fn users<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    reply.array(ctx.users().iter().len());
    ctx.users().iter().for_each(|user| reply.bulk(&user.name));
}

/// `ACL LIST`: also lists the roles that differ from their initial definitions.
pub(super) fn list<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    reply.array(ctx.users().lines().count());
    ctx.users().lines().for_each(|line| reply.bulk(&line));
}

/// `ACL GETUSER username`
pub(super) fn getuser<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some(user) = ctx.users().get(request.args().get(2)) else {
        return reply.null();
    };
    let rules = user.rights.root_rules();
    let roles = user.rights.roles();
    let more = usize::from(roles.len() > 0) + usize::from(!user.tokens.is_empty());
    reply.map(3 + rules_len(&rules) + more);
    reply.bulk(b"flags");
    reply.set(user.flags().count());
    user.flags().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.passwords.len());
    user.passwords
        .keys()
        .for_each(|password| reply.bulk(password.text().as_bytes()));
    write_permissions(&user.rights, &mut reply);
    if roles.len() > 0 {
        reply.bulk(b"roles");
        reply.array(roles.len());
        roles.for_each(|role| reply.bulk(role));
    }
    if !user.tokens.is_empty() {
        reply.bulk(b"tokens");
        reply.array(user.tokens.len());
        user.tokens.keys().for_each(|name| reply.bulk(name));
    }
}

/// `ACL ADDTOKEN username name [EX seconds]`: returns the token. It is shown only once and never
/// stored.
pub(super) fn addtoken<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let seconds = match args.len() {
        4 => None,
        6 if args.get(4).eq_ignore_ascii_case(b"ex") => {
            match number::parse_u64(args.get(5))
                .filter(|seconds| (1..=TOKEN_S_MAX).contains(seconds))
            {
                Some(seconds) => Some(seconds),
                None => return reply.error("ERR invalid expire time in 'acl|addtoken' command"),
            }
        }
        _ => return reply.error(errors::SYNTAX),
    };
    let (token, secret) = match Token::new(
        args.get(3),
        seconds.map(|seconds| ctx.now_ms() / 1000 + seconds),
    ) {
        Ok(result) => result,
        Err(_) => {
            return reply.error(
                "ERR Token names must be printable ASCII without spaces, quotes, backslashes, \
                 commas or colons",
            );
        }
    };
    let add = |users: &mut Users| {
        if users.add_token(args.get(2), token) {
            Ok(secret)
        } else {
            Err(NO_SUCH_USER.to_vec())
        }
    };
    ctx.change_users(request, out, add, |secret, reply| {
        reply.bulk(secret.as_bytes())
    });
}

/// `ACL DELTOKEN username name`: later logins with the token are rejected.
pub(super) fn deltoken<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let remove = |users: &mut Users| Ok(users.remove_token(args.get(2), args.get(3)));
    ctx.change_users(request, out, remove, |removed, reply| {
        reply.integer(removed.into())
    });
}

fn write_permissions(permissions: &Permissions, reply: &mut Reply<'_>) {
    write_rules(&permissions.root_rules(), reply);
    reply.bulk(b"selectors");
    let selectors = permissions.selector_rules();
    reply.array(selectors.len());
    for rules in selectors {
        reply.map(rules_len(&rules));
        write_rules(&rules, reply);
    }
}

/// The number of rule fields. `databases` is included only if access is restricted, because Redis
/// has no such field.
fn rules_len([_, _, _, dbs]: &[Vec<u8>; 4]) -> usize {
    3 + usize::from(dbs != b"alldbs")
}

fn write_rules(rules: &[Vec<u8>; 4], reply: &mut Reply<'_>) {
    for (field, value) in ["commands", "keys", "channels", "databases"]
        .into_iter()
        .zip(rules)
        .take(rules_len(rules))
    {
        reply.bulk(field.as_bytes());
        reply.bulk(value);
    }
}

/// `ACL ROLES`
pub(super) fn roles<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let names = ctx.users().roles().names();
    reply.array(names.len());
    names.for_each(|name| reply.bulk(name));
}

/// `ACL GETROLE role`
pub(super) fn getrole<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let name = request.args().get(2);
    let Some(permissions) = ctx.users().roles().get(name) else {
        return reply.null();
    };
    reply.map(2 + rules_len(&permissions.root_rules()));
    write_permissions(permissions, &mut reply);
    reply.bulk(b"users");
    reply.array(ctx.users().with_role(name).count());
    ctx.users()
        .with_role(name)
        .for_each(|user| reply.bulk(&user.name));
}

/// `ACL SETROLE role [rule ...]`: applied on every core, and to every user with the role, before
/// the reply.
pub(super) fn setrole<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let rules: Vec<&[u8]> = args.iter_from(3).collect();
    let defaults = ctx.settings().user_defaults;
    ctx.change_users(
        request,
        out,
        |users| users.set_role(args.get(2), &rules, defaults),
        |(), reply| reply.ok(),
    );
}

/// `ACL DELROLE role [role ...]`
pub(super) fn delrole<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let names: Vec<&[u8]> = request.args().iter_from(2).collect();
    ctx.change_users(
        request,
        out,
        |users| users.remove_roles(&names),
        |count, reply| reply.integer(count as i64),
    );
}

impl<K: Kernel> CommandContext<'_, K> {
    /// Validates and applies a change to the users. Replies once every core has applied it, or with
    /// the error.
    fn change_users<T: Send + 'static>(
        &mut self,
        request: &Request,
        out: &mut Vec<u8>,
        change: impl FnOnce(&mut Users) -> Result<T, Vec<u8>>,
        respond: fn(T, &mut Reply<'_>),
    ) {
        let is_stored = self.settings().dir.is_some();
        let checked = |users: &mut Users, settings: &Settings| {
            let before = users.clone();
            let result = change(users)?;
            users.resolve_namespaces(&settings.namespaces);
            if let Some(name) = users
                .unknown_namespaces()
                .difference(&before.unknown_namespaces())
                .next()
            {
                return Err(format!(
                    "Syntax error in a db= rule: there is no namespace '{name:.64}'"
                )
                .into_bytes());
            }
            if is_stored {
                users.check_sizes(&before)?;
            }
            Ok(result)
        };
        self.replace_users(request, out, checked, respond);
    }

    /// Like `change_users`, without its checks. `change` gets the latest settings, which stay the
    /// same meanwhile.
    fn replace_users<T: Send + 'static>(
        &mut self,
        request: &Request,
        out: &mut Vec<u8>,
        change: impl FnOnce(&mut Users, &Settings) -> Result<T, Vec<u8>>,
        respond: fn(T, &mut Reply<'_>),
    ) {
        let shared = self.shared();
        let apply = |users: &mut Users, settings: &Settings| -> Result<T, Vec<u8>> {
            let before = users.clone();
            let result = change(users, settings)?;
            users.advance_generations(&before);
            Ok(result)
        };
        match shared.settings.hold(self.settings(), |settings| {
            shared
                .access
                .change(settings, |users| apply(users, settings))
        }) {
            Ok(result) => self.scatter(
                CoreQuery::Users,
                self.after_users_apply(Box::new(move |_, _, reply| respond(result, reply))),
            ),
            Err(why) => {
                Reply::new(out, request.proto).error_bytes(&[b"ERR ", why.as_slice()].concat())
            }
        }
    }
}

/// `ACL SETUSER username [rule ...]`: applied on every core before the reply.
pub(super) fn setuser<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let rules: Vec<&[u8]> = args.iter_from(3).collect();
    let defaults = ctx.settings().user_defaults;
    ctx.change_users(
        request,
        out,
        |users| users.set(args.get(2), &rules, defaults),
        |(), reply| reply.ok(),
    );
}

/// `ACL DELUSER username [username ...]`: the users' connections are closed before the reply.
pub(super) fn deluser<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    if args.iter_from(2).any(|name| name == DEFAULT_USER) {
        return Reply::new(out, request.proto).error("ERR The 'default' user cannot be removed");
    }
    let remove =
        |users: &mut Users| Ok(args.iter_from(2).filter(|name| users.remove(name)).count());
    ctx.change_users(request, out, remove, |removed, reply| {
        reply.integer(removed as i64)
    });
}

/// `ACL LOAD`: applies the whole file or nothing. Connections of removed or changed users are
/// closed.
pub(super) fn load<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let settings = ctx.settings().clone();
    let Some(path) = &settings.acl_file else {
        return Reply::new(out, request.proto).error(NO_FILE);
    };
    let shared = ctx.shared().clone();
    let read = |users: &mut Users, settings: &Settings| {
        let mut loaded = users.reload(path, settings, &shared.system.configured_users())?;
        if shared.replica_set.is_member() {
            // This member's `requirepass` may have been replaced through another one.
            loaded.keep_default_passwords(users);
        }
        loaded.check_sizes(users)?;
        loaded.warn_of_unknown_namespaces();
        shared
            .system
            .set_configured_users(loaded.declared_definitions());
        *users = loaded;
        Ok(())
    };
    ctx.replace_users(request, out, read, |(), reply| reply.ok());
}

/// `GATEWAY ACCESS GET` and `GATEWAY ACCESS SET name definition [name definition ...]`: a member
/// compares and applies the [edits] of its configuration. An empty definition is a removal.
/// `GATEWAY ACCESS DIFFERS member [name ...]` replies with the names that all members have sent.
pub(super) fn configured_access<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args: Vec<&[u8]> = request.args().iter_from(2).collect();
    let mut reply = Reply::new(out, request.proto);
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return reply.error(NOT_THE_GATEWAY);
    }
    let shared = ctx.shared().clone();
    let joins_cluster = ctx.settings().joins_cluster();
    let view = shared.groups.view();
    let is_first_group = view.map_or(!joins_cluster, |view| view.own == GroupId::FIRST);
    if !(ctx.knows_users() && shared.replica_set.is_member() && is_first_group) {
        return reply.error("ERR this is not the first group's leader");
    }
    match (args[0], args[1..].as_chunks()) {
        (b"GET", ([], [])) => {
            let users = shared.access.users(ctx.settings());
            let replicated = shared
                .system
                .replicated_access(&users, &shared.settings.get(ctx.settings()));
            reply.array(2);
            for records in [replicated.baseline, replicated.in_force] {
                reply.array(2 * records.len());
                for (name, value) in records {
                    reply.bulk(&name);
                    reply.bulk(&value);
                }
            }
        }
        (b"DIFFERS", _)
            if let Some(id) = args.get(1).and_then(|id| number::parse_u64(id))
                && let Some(handle) = shared.replica_set.handle() =>
        {
            let names = args[2..].iter().map(|name| name.to_vec()).collect();
            let system = &shared.system;
            let common = system.report_differences(&handle.status(), MemberId(id), names);
            reply.array(common.len());
            common.iter().for_each(|name| reply.bulk(name));
        }
        (b"SET", (pairs, [])) => {
            let edit = |[name, value]: &[&[u8]; 2]| {
                (name.to_vec(), (!value.is_empty()).then(|| value.to_vec()))
            };
            let edits: Edits = pairs.iter().map(edit).collect();
            let next = match apply_edits(ctx, &edits) {
                Ok(next) => next,
                Err(error) => return reply.error(&error),
            };
            let names = edits.keys().map(|name| cut(name));
            let what = std::iter::once("configured access".to_owned()).chain(names);
            ctx.audit_event(what.collect(), b"");
            ctx.broadcast(
                next,
                ctx.after_users_apply(Box::new(|_, _, reply| reply.ok())),
            );
        }
        _ => reply.error(errors::SYNTAX),
    }
}

/// Applies all edits or none. Returns the settings to send to every core, or the error reply.
fn apply_edits<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    edits: &Edits,
) -> Result<Arc<Settings>, String> {
    let shared = ctx.shared();
    let invalid = |error: SystemRecordError| format!("ERR {error}");
    shared.settings.change(ctx.settings(), |now| {
        let next = ctx.with_namespaces(now, edits::namespaces(edits, now).map_err(invalid)?)?;
        let apply = |users: &mut Users| -> Result<(), String> {
            let mut edited = edits::users(edits, users).map_err(invalid)?;
            let is_edited = |record: &[u8]| edits.contains_key(record);
            merge::db_rules(&mut edited, &now.namespaces, &next.namespaces, is_edited);
            edited
                .check_sizes(users)
                .map_err(|why| format!("ERR {}", String::from_utf8_lossy(&why)))?;
            edited.advance_generations(users);
            *users = edited;
            Ok(())
        };
        shared.access.change(&next, apply)?;
        shared.system.note_edits(edits);
        Ok(Arc::new(next))
    })
}

/// `ACL SAVE`
pub(super) fn save<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some(path) = &ctx.settings().acl_file else {
        return reply.error(NO_FILE);
    };
    match ctx.users().write(path) {
        Ok(()) => {
            ctx.shared()
                .system
                .set_configured_users(ctx.users().definitions());
            ctx.scatter(CoreQuery::Users, Box::new(|_, _, reply| reply.ok()));
        }
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "ACL SAVE failed");
            reply.error(
                "ERR There was an error trying to save the ACLs. Please check the server logs for \
                 more information",
            );
        }
    }
}

/// `ACL CAT [category]`
pub(super) fn cat<K: Kernel>(
    _ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    match args.len() {
        2 => {
            reply.array(Category::ALL.len());
            for category in Category::ALL {
                reply.bulk(category.name().as_bytes());
            }
        }
        3 => {
            let Some(category) = Category::named(args.get(2)) else {
                let name = &args.get(2)[..args.get(2).len().min(128)];
                return reply.error_bytes(&[b"ERR Unknown category '", name, b"'"].concat());
            };
            let listed = || {
                COMMANDS_BY_NUMBER
                    .iter()
                    .filter(|command| command.categories_all().has(category))
            };
            reply.array(listed().count());
            listed().for_each(|command| reply.bulk(command.full_name.as_bytes()));
        }
        _ => reply.error_bytes(&unknown_subcommand(args)),
    }
}

fn unknown_subcommand(args: Args<'_>) -> Vec<u8> {
    [
        b"ERR unknown subcommand or wrong number of arguments for '",
        args.get(1),
        b"'. Try ACL HELP.",
    ]
    .concat()
}

/// `ACL GENPASS [bits]`
pub(super) fn genpass<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let bits = match args.len() {
        2 => 256,
        3 => match number::parse_i64(args.get(2)) {
            Some(bits) => bits,
            None => return reply.error(errors::NOT_INTEGER),
        },
        _ => return reply.error_bytes(&unknown_subcommand(args)),
    };
    if !(1..=4096).contains(&bits) {
        return reply.error(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a \
             positive number up to 4096",
        );
    }
    let digits = (bits as usize).div_ceil(4);
    let mut text = String::new();
    while text.len() < digits {
        text += &format!("{:016x}", ctx.entropy());
    }
    reply.bulk(&text.as_bytes()[..digits]);
}

/// `ACL DRYRUN username command [arg ...]`
pub(super) fn dryrun<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let Some(user) = ctx.users().get(args.get(2)) else {
        return reply.error_bytes(&[b"ERR User '", args.get(2), b"' not found"].concat());
    };
    let command_args = args.skip(3);
    let command = match resolve(command_args) {
        Resolved::Command(command) => command,
        wrong @ Resolved::WrongArity { .. } => return wrong.refuse(command_args, &mut reply),
        _ => {
            return reply
                .error_bytes(&[b"ERR Command '", command_args.get(0), b"' not found"].concat());
        }
    };
    match user
        .rights
        .check(command, command_args, request.db, &|argument| {
            ctx.settings().resolve_db(argument)
        }) {
        Ok(()) => reply.ok(),
        Err(denial) => reply.bulk(&denial.explained(
            &user.name,
            COMMANDS_BY_NUMBER[usize::from(command)],
            command_args,
        )),
    }
}

/// `ACL LOG [count | RESET]`
pub(super) fn log<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    /// The default number of entries.
    const COUNT: i64 = 10;
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let count = match args.len() {
        2 => COUNT,
        3 if args.get(2).eq_ignore_ascii_case(b"reset") => {
            ctx.shared().access.refusals().clear();
            return reply.ok();
        }
        3 => match number::parse_i64(args.get(2)) {
            Some(count) => count,
            None => return reply.error(errors::NOT_INTEGER),
        },
        _ => return reply.error_bytes(&unknown_subcommand(args)),
    };
    let now = ctx.now_ms();
    let denials = ctx.shared().access.refusals();
    let newest = denials.newest(usize::try_from(count).unwrap_or(0));
    reply.array(newest.len());
    for entry in newest {
        let refusal = &entry.refusal;
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(entry.count as i64);
        let context = Context::name(refusal.context);
        for (field, value) in [
            ("reason", refusal.reason.as_bytes()),
            ("context", context.as_bytes()),
            ("object", &refusal.object),
            ("username", &refusal.user),
        ] {
            reply.bulk(field.as_bytes());
            reply.bulk(value);
        }
        reply.bulk(b"age-seconds");
        reply.double(now.saturating_sub(refusal.last_ms) as f64 / 1000.0);
        reply.bulk(b"client-info");
        reply.bulk(refusal.client.as_bytes());
        for (field, value) in [
            ("entry-id", entry.id),
            ("timestamp-created", entry.first_ms),
            ("timestamp-last-updated", refusal.last_ms),
        ] {
            reply.bulk(field.as_bytes());
            reply.integer(value as i64);
        }
    }
}
