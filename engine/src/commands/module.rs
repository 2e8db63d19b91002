//! The `MODULE` commands. No module can be loaded, but clients look for the names of those whose
//! commands are built in.

use crate::commands::CommandContext;
use base::request::Request;
use netio::Kernel;
use std::io::Write;
use wire::Reply;

const BUILT_IN: [&str; 3] = ["search", "ReJSON", "bf"];
/// 8.4.0, as Redis numbers the modules that it bundles.
const VERSION: i64 = 80_400;

/// `MODULE LIST`
pub(super) fn list<K: Kernel>(
    _ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    write_list(&mut Reply::new(out, request.proto));
}

pub(super) fn write_list(reply: &mut Reply<'_>) {
    reply.array(BUILT_IN.len());
    for name in BUILT_IN {
        reply.map(4);
        ["name", name, "ver"]
            .iter()
            .for_each(|argument| reply.bulk(argument.as_bytes()));
        reply.integer(VERSION);
        ["path", "", "args"]
            .iter()
            .for_each(|argument| reply.bulk(argument.as_bytes()));
        reply.array(0);
    }
}

/// Appends the lines of `INFO modules`.
pub(super) fn write_info(text: &mut Vec<u8>) {
    for name in BUILT_IN {
        let _ = write!(
            text,
            "module:name={name},ver={VERSION},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        );
    }
}

/// `MODULE LOAD`, `LOADEX`, `UNLOAD`
pub(super) fn refuse<K: Kernel>(
    _ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    Reply::new(out, request.proto).error("ERR modules are not supported");
}
