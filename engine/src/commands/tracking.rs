//! Client-side caching commands: `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`.

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::pubsub::tracking::{TrackingClient, TrackingOptions, redirect_of};
use base::request::Request;
use netio::Kernel;
use shards::command::errors;
use shards::number;
use wire::{Args, Reply};

/// `CLIENT TRACKING (ON | OFF) [REDIRECT client-id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT]
/// [NOLOOP]`
pub(super) fn tracking<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let Some((options, redirect)) = parse(args, &mut reply) else {
        return;
    };
    if args.get(2).eq_ignore_ascii_case(b"off") {
        ctx.stop_tracking();
        return reply.ok();
    }
    if !args.get(2).eq_ignore_ascii_case(b"on") {
        return reply.error(errors::SYNTAX);
    }
    let Some(client_id) = redirect else {
        return begin(ctx, options, &mut reply);
    };
    let Ok(client_id @ 1..) = u64::try_from(client_id) else {
        return reply.error(NO_CLIENT);
    };
    let (owner, _held) = ctx.shared().connection_migration.locate(client_id);
    ctx.scatter_to(
        &[owner],
        CoreQuery::FindClient(client_id),
        Box::new(
            move |ctx, responses, reply| match responses.into_iter().next() {
                Some(CoreResponse::Client(Some(conn))) => {
                    let mut options = options;
                    options.redirect = Some((client_id, TrackingClient { core: owner, conn }));
                    begin(ctx, options, reply);
                }
                _ => reply.error(NO_CLIENT),
            },
        ),
    );
}

const NO_CLIENT: &str = "ERR The client ID you want redirect to does not exist";

/// Parses the tracking options and the redirect target. On invalid input, writes the error reply.
fn parse(args: Args<'_>, reply: &mut Reply<'_>) -> Option<(TrackingOptions, Option<i64>)> {
    let mut options = TrackingOptions::default();
    let mut redirect = None;
    let mut index = 3;
    while index < args.len() {
        let has_more = index + 1 < args.len();
        match args.get(index).to_ascii_lowercase().as_slice() {
            b"redirect" if has_more => {
                index += 1;
                if redirect.is_some() {
                    reply.error("ERR A client can only redirect to a single other client");
                    return None;
                }
                redirect = number::parse_i64(args.get(index));
                if redirect.is_none() {
                    reply.error(errors::NOT_INTEGER);
                    return None;
                }
            }
            b"prefix" if has_more => {
                index += 1;
                options.prefixes.push(args.get(index).into());
            }
            b"bcast" => options.is_broadcast = true,
            b"optin" => options.opts_in = true,
            b"optout" => options.opts_out = true,
            b"noloop" => options.no_loop = true,
            _ => {
                reply.error(errors::SYNTAX);
                return None;
            }
        }
        index += 1;
    }
    Some((options, redirect))
}

/// Validates and applies the tracking options. In broadcast mode, replies once every core has
/// registered the prefixes.
fn begin<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    mut options: TrackingOptions,
    reply: &mut Reply<'_>,
) {
    let Some(conn) = ctx.connection() else { return };
    if let Err(text) = check(&options, conn.caching.as_deref()) {
        return reply.error_bytes(&text);
    }
    if !options.is_broadcast {
        ctx.start_tracking(options);
        return reply.ok();
    }
    if options.prefixes.is_empty() && conn.caching.is_none() {
        options.prefixes.push(Box::default());
    }
    options.prefixes.sort_unstable();
    let prefixes = options.prefixes.clone();
    if let Some(caching) = &mut conn.caching {
        options.prefixes.append(&mut caching.prefixes);
    }
    // The stable sort is linear for the prefixes that are already in order.
    options.prefixes.sort();
    ctx.start_tracking(options);
    if prefixes.is_empty() {
        return reply.ok();
    }
    let client = TrackingClient {
        core: ctx.core_id(),
        conn: ctx.conn_id(),
    };
    ctx.scatter(
        CoreQuery::TrackPrefixes(client, prefixes),
        Box::new(|_, _, reply| reply.ok()),
    );
}

/// Validates the requested options against the current ones.
fn check(options: &TrackingOptions, now: Option<&TrackingOptions>) -> Result<(), Vec<u8>> {
    let text = |text: &str| Err(text.as_bytes().to_vec());
    if !options.is_broadcast && !options.prefixes.is_empty() {
        return text("ERR PREFIX option requires BCAST mode to be enabled");
    }
    if now.is_some_and(|now| now.is_broadcast != options.is_broadcast) {
        return text(
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and \
             then re-enabling it with a different mode.",
        );
    }
    if options.is_broadcast && (options.opts_in || options.opts_out) {
        return text("ERR OPTIN and OPTOUT are not compatible with BCAST");
    }
    if options.opts_in && options.opts_out {
        return text("ERR You can't specify both OPTIN mode and OPTOUT mode");
    }
    if now.is_some_and(|now| (now.opts_in && options.opts_out) || (now.opts_out && options.opts_in))
    {
        return text(
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
             then re-enabling it with a different mode.",
        );
    }
    let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
    for (index, prefix) in options.prefixes.iter().enumerate() {
        let existing = now
            .into_iter()
            .flat_map(|now| &now.prefixes)
            .map(|known| ("an existing", known));
        let provided = options.prefixes[index + 1..]
            .iter()
            .map(|other| ("another provided", other));
        if let Some((which, other)) = existing
            .chain(provided)
            .find(|(_, other)| overlap(prefix, other))
        {
            let parts: [&[u8]; 7] = [
                b"ERR Prefix '",
                prefix,
                b"' overlaps with ",
                which.as_bytes(),
                b" prefix '",
                other,
                b"'. Prefixes for a single client must not overlap.",
            ];
            return Err(parts.concat());
        }
    }
    Ok(())
}

/// `CLIENT CACHING (YES | NO)`
pub(super) fn caching<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let caching = ctx
        .connection()
        .and_then(|conn| conn.caching.as_mut())
        .filter(|caching| caching.opts_in || caching.opts_out);
    let Some(caching) = caching else {
        return reply.error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled",
        );
    };
    match request.args().get(2).to_ascii_lowercase().as_slice() {
        b"yes" if caching.opts_in => caching.next = Some(true),
        b"yes" => {
            return reply.error(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            );
        }
        b"no" if caching.opts_out => caching.next = Some(false),
        b"no" => {
            return reply.error(
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            );
        }
        _ => return reply.error(errors::SYNTAX),
    }
    reply.ok();
}

/// `CLIENT TRACKINGINFO`
pub(super) fn trackinginfo<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let caching = ctx.connection().and_then(|conn| conn.caching.as_deref());
    let flags: Vec<&str> = match caching {
        None => vec!["off"],
        Some(caching) => [
            (true, "on"),
            (caching.is_broadcast, "bcast"),
            (caching.opts_in, "optin"),
            (caching.opts_in && caching.next == Some(true), "caching-yes"),
            (caching.opts_out, "optout"),
            (
                caching.opts_out && caching.next == Some(false),
                "caching-no",
            ),
            (caching.no_loop, "noloop"),
            (caching.redirect_lost, "broken_redirect"),
        ]
        .into_iter()
        .filter_map(|(is_set, name)| is_set.then_some(name))
        .collect(),
    };
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(redirect_of(caching));
    reply.bulk(b"prefixes");
    let prefixes = caching.map_or(&[][..], |caching| &caching.prefixes);
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
}

/// `CLIENT GETREDIR`
pub(super) fn getredir<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let redirect = redirect_of(ctx.connection().and_then(|conn| conn.caching.as_deref()));
    Reply::new(out, request.proto).integer(redirect);
}
