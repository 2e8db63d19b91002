//! Command table: publish/subscribe.

use super::row::{Group, Row};
use crate::command::properties::{Action, Attribute};
use crate::command::spec::Handler::Engine;
use crate::command::spec::{Flags, KeyAccess};

const SUBSCRIBE_FLAGS: &[Flags] = &[Flags::PUBSUB, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
const PUBLISH_FLAGS: &[Flags] = &[
    Flags::PUBSUB,
    Flags::LOADING,
    Flags::STALE,
    Flags::FAST,
    Flags::MAY_REPLICATE,
];
const INSPECT_FLAGS: &[Flags] = &[Flags::PUBSUB, Flags::LOADING, Flags::STALE];

pub(super) const GROUP: Group = Group {
    name: "pubsub",
    categories: &[],
    rows: COMMANDS,
};

/// In alphabetical order.
const COMMANDS: &[Row] = &[
    Row::new("psubscribe", -2, Engine)
        .about("2.0.0", "O(n) in the patterns")
        .flags(SUBSCRIBE_FLAGS)
        .attributes(&[Attribute::ForSubscribers])
        .action(Action::Subscribe { to_patterns: true })
        .docs("pattern...", "Subscribes to channels by pattern."),
    Row::new("publish", 3, Engine)
        .about("2.0.0", "O(n) in the subscribers and in all patterns")
        .flags(PUBLISH_FLAGS)
        .action(Action::Publish { is_sharded: false })
        .attributes(&[Attribute::Pipelined])
        .docs(
            "channel message",
            "Sends a message to the subscribers of a channel.",
        ),
    Row::container("pubsub", "2.8.0", PUBSUB)
        .attributes(&[Attribute::Report])
        .docs("", "Inspects channels and subscriptions."),
    Row::new("punsubscribe", -1, Engine)
        .about("2.0.0", "O(n) in the patterns")
        .flags(SUBSCRIBE_FLAGS)
        .attributes(&[Attribute::ForSubscribers])
        .docs(
            "[pattern...]",
            "Unsubscribes from the given patterns, or from all.",
        ),
    Row::new("spublish", 3, Engine)
        .about("7.0.0", "O(n) in the subscribers")
        .flags(PUBLISH_FLAGS)
        .key(1, &[KeyAccess::NotKey])
        .action(Action::Publish { is_sharded: true })
        .attributes(&[Attribute::Pipelined])
        .docs(
            "shardchannel message",
            "Sends a message to the subscribers of a shard channel.",
        ),
    Row::new("ssubscribe", -2, Engine)
        .about("7.0.0", "O(n) in the channels")
        .flags(SUBSCRIBE_FLAGS)
        .keys(1, -1, 1, &[KeyAccess::NotKey])
        .attributes(&[Attribute::ForSubscribers])
        .action(Action::Subscribe { to_patterns: false })
        .docs(
            "shardchannel...",
            "Subscribes to shard channels, which hash to slots like keys.",
        ),
    Row::new("subscribe", -2, Engine)
        .about("2.0.0", "O(n) in the channels")
        .flags(SUBSCRIBE_FLAGS)
        .attributes(&[Attribute::ForSubscribers])
        .action(Action::Subscribe { to_patterns: false })
        .docs("channel...", "Subscribes to channels."),
    Row::new("sunsubscribe", -1, Engine)
        .about("7.0.0", "O(n) in the channels")
        .flags(SUBSCRIBE_FLAGS)
        .keys(1, -1, 1, &[KeyAccess::NotKey])
        .attributes(&[Attribute::ForSubscribers])
        .docs(
            "[shardchannel...]",
            "Unsubscribes from the given shard channels, or from all.",
        ),
    Row::new("unsubscribe", -1, Engine)
        .about("2.0.0", "O(n) in the channels")
        .flags(SUBSCRIBE_FLAGS)
        .attributes(&[Attribute::ForSubscribers])
        .docs(
            "[channel...]",
            "Unsubscribes from the given channels, or from all.",
        ),
];

const PUBSUB: &[Row] = &[
    Row::new("pubsub|channels", -2, Engine)
        .about("2.8.0", "O(n) in the channels")
        .flags(INSPECT_FLAGS)
        .docs("[pattern]", "Lists the channels that have subscribers."),
    Row::help("pubsub|help", "6.2.0"),
    Row::new("pubsub|numpat", 2, Engine)
        .about("2.8.0", "O(n) in the patterns")
        .flags(INSPECT_FLAGS)
        .docs("", "Counts the patterns that have subscribers."),
    Row::new("pubsub|numsub", -2, Engine)
        .about("2.8.0", "O(n) in the channels requested")
        .flags(INSPECT_FLAGS)
        .docs(
            "[channel...]",
            "Counts the subscribers of each given channel.",
        ),
    Row::new("pubsub|shardchannels", -2, Engine)
        .about("7.0.0", "O(n) in the channels")
        .flags(INSPECT_FLAGS)
        .docs(
            "[pattern]",
            "Lists the shard channels that have subscribers.",
        ),
    Row::new("pubsub|shardnumsub", -2, Engine)
        .about("7.0.0", "O(n) in the channels requested")
        .flags(INSPECT_FLAGS)
        .docs(
            "[shardchannel...]",
            "Counts the subscribers of each given shard channel.",
        ),
];
