//! Which commands a member may run in which role.

use base::request::Request;
use shards::command::properties::{Action, Attribute, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, Handler};

/// Settings that are stored in system records.
const REPLICATED_SETTINGS: [&str; 3] = ["requirepass", "namespaces", "hll-sparse-max-bytes"];

/// What a command needs from the node, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    /// It concerns only this node or connection.
    Local,
    /// It reads replicated data.
    Read,
    /// It reads, and on a leader it may also write.
    MayWrite,
    /// It needs the leader.
    Write,
}

impl Access {
    pub(super) fn of(request: &Request) -> Access {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let args = request.args();
        let writes = match command.properties.action {
            Action::SetConfig | Action::GatewayConfig => sets_replicated_setting(request),
            Action::Debug => {
                args.len() > 1 && is_any(args.get(1), &["loadaof", "populate", "reload"])
            }
            _ => return Access::at_most(command),
        };
        if writes { Access::Write } else { Access::Local }
    }

    /// The most that a command needs with any arguments.
    pub(crate) fn at_most(command: &Command) -> Access {
        let flags = command.flags;
        let properties = &command.properties;
        let uses_data = matches!(command.handler, Handler::Shard(_))
            || matches!(properties.action, Action::RunScript(_));
        if flags.has(Flags::WRITE)
            || properties.has(Attribute::ChangesDefinitions)
            || properties.has(Attribute::NeedsLeader)
        {
            Access::Write
        } else if uses_data && flags.has(Flags::MAY_REPLICATE) {
            Access::MayWrite
        } else if uses_data
            || flags.has(Flags::READONLY)
            || properties.has(Attribute::ReadsReplicatedState)
        {
            Access::Read
        } else {
            Access::Local
        }
    }
}

/// Whether a request changes a setting that is stored in system records.
pub(crate) fn sets_replicated_setting(request: &Request) -> bool {
    let args = request.args();
    let names_one = |first| {
        args.iter_from(first)
            .step_by(2)
            .any(|name| is_any(name, &REPLICATED_SETTINGS))
    };
    match properties_of(request.command).action {
        Action::SetConfig => names_one(2),
        Action::GatewayConfig => args.len() > 3 && is_any(args.get(2), &["set"]) && names_one(3),
        _ => false,
    }
}

fn is_any(arg: &[u8], arguments: &[&str]) -> bool {
    arguments
        .iter()
        .any(|argument| arg.eq_ignore_ascii_case(argument.as_bytes()))
}
