//! The `MODULE` commands. Modules are not supported.

use crate::commands::CommandContext;
use base::request::Request;
use netio::Kernel;
use shards::wire::Reply;

/// `MODULE LIST`
pub(super) fn list<K: Kernel>(_ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    Reply::new(out, request.proto).array(0);
}

/// `MODULE LOAD`, `LOADEX`, `UNLOAD`
pub(super) fn refuse<K: Kernel>(_ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    Reply::new(out, request.proto).error("ERR modules are not supported");
}
