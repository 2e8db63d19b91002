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
                "key_queue",
                "long_double",
                "memcached",
                "number",
                "ownership",
                "rng",
                "share",
                "simd",
                "wal",
            ],
        },
        Layer {
            name: "storage",
            modules: &["keyspace", "storage", "wheel"],
        },
        Layer {
            name: "values",
            modules: &["collection", "rdb", "snapshot", "value"],
        },
        Layer {
            name: "subsystems",
            modules: &[
                "change_index",
                "cold",
                "defrag",
                "evict",
                "expire",
                "fill_leases",
                "indexing",
                "libraries",
                "modified_keys",
                "propagation",
                "quota",
                "read_through",
                "store_host",
                "system",
                "undo",
            ],
        },
        Layer {
            name: "shard",
            modules: &["shard"],
        },
        Layer {
            name: "commands",
            modules: &[
                "acl",
                "command",
                "events",
                "headroom",
                "savepoint",
                "stores",
            ],
        },
        Layer {
            name: "replay",
            modules: &["partitions", "replay"],
        },
    ],
};
