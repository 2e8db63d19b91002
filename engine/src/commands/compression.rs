//! What operators see of value compression: `INFO compression`, its metrics, and an estimate.

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::CoreResponse;
use base::request::Request;
use netio::Kernel;
use shards::cold::compression::CompressionStats;
use std::io::Write;
use telemetry::prometheus::{Sample, Scrape, catalog};
use wire::Reply;

/// The bytes of keys and values in each residency.
struct Residencies {
    plain_bytes: u64,
    compressed_bytes: u64,
    disk_bytes: u64,
}

impl Residencies {
    /// `shard_bytes` is the memory of all shards.
    fn of<K: Kernel>(
        ctx: &CommandContext<'_, K>,
        stats: &CompressionStats,
        shard_bytes: u64,
    ) -> Residencies {
        let spill = ctx.shared().spill.report();
        Residencies {
            plain_bytes: shard_bytes.saturating_sub(stats.frame_bytes + stats.overhead_bytes),
            compressed_bytes: stats.frame_bytes,
            disk_bytes: spill.map_or(0, |report| report.logs.live_bytes),
        }
    }
}

pub(super) fn write_info<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    shard_bytes: u64,
    text: &mut Vec<u8>,
) {
    let stats = ctx.shared().compression.total().unwrap_or_default();
    let bytes = Residencies::of(ctx, &stats, shard_bytes);
    let settings = ctx.settings();
    let setting = settings.value_compression.clone().unwrap_or_default();
    let unknown_names: Vec<&str> = setting.unknown_names(settings).collect();
    let ratio = stats.original_bytes.max(1) as f64 / stats.frame_bytes.max(1) as f64;
    let _ = write!(text, "compression_ratio:{ratio:.2}\r\n");
    let _ = write!(
        text,
        "compression_unknown_namespaces:{}\r\n",
        unknown_names.join(",")
    );
    for (name, value) in [
        ("plain_bytes", bytes.plain_bytes),
        ("compressed_bytes", bytes.compressed_bytes),
        ("disk_bytes", bytes.disk_bytes),
        ("compressed_values", stats.values),
        ("compressed_original_bytes", stats.original_bytes),
        ("compression_overhead_bytes", stats.overhead_bytes),
        ("compression_dictionaries", stats.dictionaries),
        (
            "compression_retired_dictionaries",
            stats.retired_dictionaries,
        ),
        ("compression_promotions", stats.promotions),
        ("compressions", stats.compressions),
        ("compressions_usec", stats.compress_ns / 1000),
        ("decompressions", stats.expansions),
        ("decompressions_usec", stats.expand_ns / 1000),
        ("dictionary_trainings", stats.trainings),
        ("dictionary_trainings_usec", stats.training_ns / 1000),
    ] {
        let _ = write!(text, "{name}:{value}\r\n");
    }
}

pub(super) fn collect<K: Kernel>(ctx: &CommandContext<'_, K>, shard_bytes: u64, out: &mut Scrape) {
    let total = ctx.shared().compression.total();
    let bytes = Residencies::of(ctx, &total.unwrap_or_default(), shard_bytes);
    let residencies = [
        ("plain", bytes.plain_bytes),
        ("compressed", bytes.compressed_bytes),
        ("disk", bytes.disk_bytes),
    ];
    out.add_each(catalog::DATA_BYTES, residencies);
    let Some(stats) = total else { return };
    out.add(catalog::COMPRESSED_VALUES, stats.values);
    out.add(catalog::COMPRESSED_ORIGINAL_BYTES, stats.original_bytes);
    out.add(
        catalog::COMPRESSION_RETIRED_DICTIONARIES,
        stats.retired_dictionaries,
    );
    let work = [
        ("compress", stats.compressions, stats.compress_ns),
        ("decompress", stats.expansions, stats.expand_ns),
        ("train", stats.trainings, stats.training_ns),
    ];
    out.add_each(
        catalog::COMPRESSION_OPERATIONS_TOTAL,
        work.map(|(name, count, _)| (name, count)),
    );
    let seconds = work.map(|(name, _, ns)| (name, Sample::seconds(ns)));
    out.add_each(catalog::COMPRESSION_SECONDS_TOTAL, seconds);
}

/// `MEMORY COMPRESSIBILITY`: the memory of a sample of the selected database, plain and compressed.
pub(super) fn estimate<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let proto = request.proto;
    let sampled = ctx
        .may_offload()
        .then(|| ctx.sample_compression(request.db));
    let Some(estimation) = sampled.flatten() else {
        return Reply::new(out, proto).error("TRYAGAIN the core is busy");
    };
    let work = move || {
        let estimate = estimation.run();
        let fields = [
            ("sampled-keys", estimate.keys),
            ("plain-bytes", estimate.plain_bytes),
            ("compressed-bytes", estimate.compressed_bytes),
        ];
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, proto);
        reply.map(fields.len());
        for (name, value) in fields {
            reply.bulk(name.as_bytes());
            reply.integer(value as i64);
        }
        out
    };
    ctx.offload(
        Box::new(work),
        Box::new(|_, responses, reply| match &responses[..] {
            [CoreResponse::Reply(bytes)] => reply.raw(bytes),
            _ => unreachable!("a helper thread gives one reply"),
        }),
    );
}
