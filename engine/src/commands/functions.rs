//! The `FUNCTION` commands. `FCALL` runs like a script; see [`crate::exec::script`].

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::scripting::functions::{Change, LIBRARY_CORE};
use base::request::Request;
use netio::Kernel;
use scripts::Library;
use shards::glob;
use shards::rdb::encode_functions;
use std::collections::BTreeMap;
use wire::{Args, Reply};

/// `FUNCTION LOAD [REPLACE] code`, `FUNCTION DELETE library`, `FUNCTION FLUSH [ASYNC | SYNC]`,
/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`
pub(super) fn change<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    if let Err(why) = Change::of(request) {
        return Reply::new(out, request.proto).error_bytes(&why);
    }
    ctx.scatter_to(
        &[LIBRARY_CORE],
        CoreQuery::ChangeLibraries(request.clone()),
        Box::new(|_, responses, reply| {
            let Some(CoreResponse::Reply(bytes)) = responses.first() else {
                unreachable!("the query returns a reply")
            };
            reply.raw(bytes);
        }),
    );
}

/// `FUNCTION DUMP`
pub(super) fn dump<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut payload = Vec::new();
    ctx.with_libraries(|libraries| {
        encode_functions(
            libraries.iter().map(|(_, library)| library.code()),
            &mut payload,
        )
    });
    Reply::new(out, request.proto).bulk(&payload);
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(super) fn list<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some((pattern, with_code)) = list_options(request.args(), &mut reply) else {
        return;
    };
    ctx.with_libraries(|libraries| {
        let shown: Vec<_> = libraries
            .iter()
            .filter(|(name, _)| {
                pattern.is_none_or(|pattern| glob::matches_in_any_case(pattern, name))
            })
            .collect();
        reply.array(shown.len());
        for (name, library) in shown {
            show(name, library, with_code, &mut reply);
        }
    });
}

fn list_options<'a>(args: Args<'a>, reply: &mut Reply<'_>) -> Option<(Option<&'a [u8]>, bool)> {
    let mut pattern = None;
    let mut with_code = false;
    let mut index = 2;
    while index < args.len() {
        let argument = args.get(index);
        if argument.eq_ignore_ascii_case(b"withcode") && !with_code {
            with_code = true;
        } else if argument.eq_ignore_ascii_case(b"libraryname") && pattern.is_none() {
            index += 1;
            if index == args.len() {
                reply.error("ERR library name argument was not given");
                return None;
            }
            pattern = Some(args.get(index));
        } else {
            reply.error_bytes(&[b"ERR Unknown argument ", argument].concat());
            return None;
        }
        index += 1;
    }
    Some((pattern, with_code))
}

fn show(name: &[u8], library: &Library, with_code: bool, reply: &mut Reply<'_>) {
    reply.map(3 + usize::from(with_code));
    reply.bulk(b"library_name");
    reply.bulk(name);
    reply.bulk(b"engine");
    reply.bulk(engine_of(library).as_bytes());
    reply.bulk(b"functions");
    reply.array(library.functions().len());
    for function in library.functions() {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(function.name());
        reply.bulk(b"description");
        match function.description() {
            Some(description) => reply.bulk(description),
            None => reply.null(),
        }
        reply.bulk(b"flags");
        let flags: Vec<&str> = function.flags().names().collect();
        reply.set(flags.len());
        flags
            .into_iter()
            .for_each(|flag| reply.bulk(flag.as_bytes()));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(library.code());
    }
}

/// `FUNCTION STATS`
pub(super) fn stats<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    ctx.scatter(
        CoreQuery::RunningScript,
        Box::new(|ctx, responses, reply| write_stats(ctx, &responses, reply)),
    );
}

fn write_stats<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    responses: &[CoreResponse],
    reply: &mut Reply<'_>,
) {
    let running = responses.iter().find_map(|each| {
        if let CoreResponse::Running(running) = each {
            running.as_deref()
        } else {
            None
        }
    });
    reply.map(2);
    reply.bulk(b"running_script");
    match running {
        Some((request, ms)) => {
            let args = request.args();
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(args.get(1));
            reply.bulk(b"command");
            reply.array(args.len());
            args.iter_from(0).for_each(|arg| reply.bulk(arg));
            reply.bulk(b"duration_ms");
            reply.integer(*ms as i64);
        }
        None => reply.null(),
    }
    reply.bulk(b"engines");
    ctx.with_libraries(|libraries| {
        // Redis has only Lua, so another engine is listed only while it has a library.
        let mut engines = BTreeMap::from([("LUA", (0, 0))]);
        for (_, library) in libraries {
            let counts = engines.entry(engine_of(library)).or_default();
            *counts = (counts.0 + 1, counts.1 + library.functions().len() as i64);
        }
        reply.map(engines.len());
        for (engine, (libraries, functions)) in engines {
            reply.bulk(engine.as_bytes());
            reply.map(2);
            reply.bulk(b"libraries_count");
            reply.integer(libraries);
            reply.bulk(b"functions_count");
            reply.integer(functions);
        }
    });
}

fn engine_of(library: &Library) -> &'static str {
    if Library::is_wasm(library.code()) {
        "WASM"
    } else {
        "LUA"
    }
}

/// `FUNCTION KILL`
pub(super) fn kill<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    ctx.kill_running_script(true);
}
