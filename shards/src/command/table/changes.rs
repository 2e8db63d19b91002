//! Table rows of the commands that consume the change index: links between regions, and sinks.

use super::Group;
use super::row::Row;
use crate::acl::Reach;
use crate::command::Flags;
use crate::command::Handler::Engine;
use crate::command::properties::{Action, Attribute};

pub(super) const GROUP: Group = Group {
    name: "server",
    categories: &[],
    rows: COMMANDS,
};

/// In alphabetical order.
const COMMANDS: &[Row] = &[
    Row::container("region", "7.4.0", REGION)
        .docs("", "Manages the selected namespace's active-active links."),
    Row::container("sink", "7.4.0", SINK).docs(
        "",
        "Follows the changes of a key prefix, for `corewheel connect sink`.",
    ),
];

const REGION: &[Row] = &[
    definition("region|counter", 3).docs(
        "prefix",
        "Declares the keys with a prefix to be counters, whose increments add up across regions.",
    ),
    Row::help("region|help", "7.4.0"),
    definition("region|link", -4).docs(
        "region addresses [EXPEL seconds]",
        "Adds or changes a link, without contacting the other region.",
    ),
    definition("region|nocounters", 2).docs(
        "",
        "Turns the counters of a namespace without links into ordinary keys.",
    ),
    operator("region|probe", 3)
        .attributes(&[Attribute::Audited])
        .docs(
            "address",
            "Returns the name and the peer addresses of the region at a peer address, as JSON.",
        ),
    definition("region|resume", 3).docs(
        "NOTHING-LOST",
        "Resumes the suspended links and sinks of data that has replaced its original and lacks \
         none of its writes.",
    ),
    operator("region|status", -2)
        .databases(|args, db| {
            vec![if args.len() > 2 {
                Reach::All
            } else {
                Reach::Current(db)
            }]
        })
        .docs(
            "[ALL]",
            "Describes the links, counters and sinks of this namespace or of all, as JSON.",
        ),
    definition("region|unlink", 3).docs("region", "Removes a link. The keys stay."),
];

const SINK: &[Row] = &[
    definition("sink|create", 4).docs(
        "name prefix",
        "Starts to retain the changes of a key prefix, unless this sink exists.",
    ),
    definition("sink|drop", 3).docs(
        "name",
        "Removes a sink and the changes that it has not read.",
    ),
    Row::help("sink|help", "7.4.0"),
    operator("sink|read", 4)
        .about("7.4.0", "O(n) in the size of the reply")
        .attributes(&[Attribute::NeedsLeader])
        .action(Action::ReadSink)
        .docs(
            "name cursor",
            "Acknowledges a cursor, and returns the keys of this group that have changed since.",
        ),
];

const fn operator(name: &'static str, arity: i16) -> Row {
    Row::new(name, arity, Engine)
        .about("7.4.0", "O(1)")
        .flags(&[Flags::ADMIN, Flags::NOSCRIPT, Flags::NO_MULTI])
        .databases(|_, db| vec![Reach::Current(db)])
}

const fn definition(name: &'static str, arity: i16) -> Row {
    operator(name, arity).attributes(&[Attribute::ChangesDefinitions, Attribute::Audited])
}
