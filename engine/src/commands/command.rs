//! `COMMAND` and the `HELP` subcommands, generated from the command table.

use crate::commands::CommandContext;
use base::request::Request;
use netio::Kernel;
use shards::command::{help, introspect, table};
use wire::{Args, Reply};

macro_rules! introspection_handlers {
    ($($(#[$doc:meta])* $name:ident;)*) => {
        $($(#[$doc])*
        pub(super) fn $name<K: Kernel>(
            _ctx: &mut CommandContext<'_, K>,
            request: &Request,
            out: &mut Vec<u8>
        ) {
            let handler: fn(Args<'_>, &mut Reply<'_>) = introspect::$name;
            handler(request.args(), &mut Reply::new(out, request.proto));
        })*
    };
}

introspection_handlers! {
    /// `COMMAND`
    command;
    /// `COMMAND COUNT`
    count;
    /// `COMMAND INFO`
    info;
    /// `COMMAND DOCS`
    docs;
    /// `COMMAND LIST`
    list;
    /// `COMMAND GETKEYS`
    getkeys;
    /// `COMMAND GETKEYSANDFLAGS`
    getkeysandflags;
}

/// `HELP` of any command that has subcommands.
pub(super) fn help<K: Kernel>(
    _ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let container = table::container_of(request.command).expect("only subcommands are called HELP");
    help::help(container, &mut Reply::new(out, request.proto));
}
