//! Command table: publish/subscribe.

use crate::command::spec::Handler::{Container, Engine};
use crate::command::spec::{Command, Flags, KeyAccess};

const SUBSCRIBE_FLAGS: &[Flags] = &[Flags::PUBSUB, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
const PUBLISH_FLAGS: &[Flags] = &[Flags::PUBSUB, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::MAY_REPLICATE];
const INSPECT_FLAGS: &[Flags] = &[Flags::PUBSUB, Flags::LOADING, Flags::STALE];

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("psubscribe", -2, Engine)
        .about("pubsub", "2.0.0", "O(n) in the patterns")
        .flags(SUBSCRIBE_FLAGS)
        .says("pattern...", "Subscribes to channels by pattern."),
    Command::new("publish", 3, Engine)
        .about("pubsub", "2.0.0", "O(n) in the subscribers and in all patterns")
        .flags(PUBLISH_FLAGS)
        .says("channel message", "Sends a message to the subscribers of a channel."),
    Command::new("pubsub", -2, Container)
        .about("pubsub", "2.8.0", "Depends on the subcommand")
        .subcommands(PUBSUB)
        .says("", "Inspects channels and subscriptions."),
    Command::new("punsubscribe", -1, Engine)
        .about("pubsub", "2.0.0", "O(n) in the patterns")
        .flags(SUBSCRIBE_FLAGS)
        .says("[pattern...]", "Unsubscribes from the given patterns, or from all."),
    Command::new("spublish", 3, Engine)
        .about("pubsub", "7.0.0", "O(n) in the subscribers")
        .flags(PUBLISH_FLAGS)
        .key(1, &[KeyAccess::NotKey])
        .says("shardchannel message", "Sends a message to the subscribers of a shard channel."),
    Command::new("ssubscribe", -2, Engine)
        .about("pubsub", "7.0.0", "O(n) in the channels")
        .flags(SUBSCRIBE_FLAGS)
        .keys(1, -1, 1, &[KeyAccess::NotKey])
        .says("shardchannel...", "Subscribes to shard channels, which hash to slots like keys."),
    Command::new("subscribe", -2, Engine)
        .about("pubsub", "2.0.0", "O(n) in the channels")
        .flags(SUBSCRIBE_FLAGS)
        .says("channel...", "Subscribes to channels."),
    Command::new("sunsubscribe", -1, Engine)
        .about("pubsub", "7.0.0", "O(n) in the channels")
        .flags(SUBSCRIBE_FLAGS)
        .keys(1, -1, 1, &[KeyAccess::NotKey])
        .says("[shardchannel...]", "Unsubscribes from the given shard channels, or from all."),
    Command::new("unsubscribe", -1, Engine)
        .about("pubsub", "2.0.0", "O(n) in the channels")
        .flags(SUBSCRIBE_FLAGS)
        .says("[channel...]", "Unsubscribes from the given channels, or from all."),
];

const PUBSUB: &[Command] = &[
    Command::new("pubsub|channels", -2, Engine)
        .about("pubsub", "2.8.0", "O(n) in the channels")
        .flags(INSPECT_FLAGS)
        .says("[pattern]", "Lists the channels that have subscribers."),
    Command::new("pubsub|help", 2, Engine)
        .about("pubsub", "6.2.0", "O(1)")
        .flags(&[Flags::LOADING, Flags::STALE])
        .says("", "Lists the subcommands."),
    Command::new("pubsub|numpat", 2, Engine)
        .about("pubsub", "2.8.0", "O(n) in the patterns")
        .flags(INSPECT_FLAGS)
        .says("", "Counts the patterns that have subscribers."),
    Command::new("pubsub|numsub", -2, Engine)
        .about("pubsub", "2.8.0", "O(n) in the channels requested")
        .flags(INSPECT_FLAGS)
        .says("[channel...]", "Counts the subscribers of each given channel."),
    Command::new("pubsub|shardchannels", -2, Engine)
        .about("pubsub", "7.0.0", "O(n) in the channels")
        .flags(INSPECT_FLAGS)
        .says("[pattern]", "Lists the shard channels that have subscribers."),
    Command::new("pubsub|shardnumsub", -2, Engine)
        .about("pubsub", "7.0.0", "O(n) in the channels requested")
        .flags(INSPECT_FLAGS)
        .says("[shardchannel...]", "Counts the subscribers of each given shard channel."),
];
