//! The layers of `shards/src`.

use super::stack::{Layer, Stack};

pub(super) const STACK: Stack = Stack {
    folder: "shards/src/",
    layers: &[
        Layer {
            name: "foundation",
            modules: &[
                "glob",
                "hyperloglog",
                "key",
                "long_double",
                "number",
                "rng",
                "share",
            ],
        },
        Layer {
            name: "formats",
            modules: &["wal"],
        },
        Layer {
            name: "shard",
            modules: &[
                "acl",
                "change_index",
                "cold",
                "collection",
                "command",
                "defrag",
                "events",
                "evict",
                "expire",
                "headroom",
                "indexing",
                "keyspace",
                "libraries",
                "modified_keys",
                "partitions",
                "propagation",
                "quota",
                "rdb",
                "replay",
                "savepoint",
                "scan",
                "shard",
                "snapshot",
                "storage",
                "stores",
                "system",
                "value",
                "wheel",
            ],
        },
    ],
};
