//! The statistics of an index, and the reply of `FT.INFO`.

use crate::limits::{ROWS_MAX, TIMEOUT_MS_DEFAULT};
use crate::schema::{Field, Kind};
use crate::{Partial, Schema};
use store::Value;

/// Counters of one shard, or their sums.
#[derive(Clone, Debug, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub(crate) struct Stats {
    pub(crate) shards: u64,
    /// The sum of each shard's backfill progress, from 0 to 1.
    pub(crate) progress: f64,
    pub(crate) bytes: u64,
    pub(crate) pending_vectors: u64,
    pub(crate) failures: u64,
    /// A recently rejected key, and the reason.
    pub(crate) last_failure: Option<(Vec<u8>, String)>,
}

impl Stats {
    pub(crate) fn merge(&mut self, other: Stats) {
        self.shards += other.shards;
        self.progress += other.progress;
        self.bytes += other.bytes;
        self.pending_vectors += other.pending_vectors;
        self.failures += other.failures;
        self.last_failure = self.last_failure.take().or(other.last_failure);
    }
}

/// The reply of `FT.INFO`, from the merged results of [`crate::Index::stats`].
pub fn describe(schema: &Schema, merged: Partial, is_resp3: bool) -> Value {
    let stats = merged.stats;
    let progress = stats.progress / stats.shards as f64;
    let prefixes = schema.prefixes().iter().cloned().collect();
    let (key, error) = stats
        .last_failure
        .unwrap_or_else(|| ("N/A".into(), "N/A".into()));
    let errors = vec![
        ("indexing failures", stats.failures.into()),
        ("last indexing error", error.into()),
        ("last indexing error key", key.into()),
    ];
    let mut definition = vec![
        (
            "key_type",
            if schema.is_json { "JSON" } else { "HASH" }.into(),
        ),
        ("prefixes", prefixes),
        ("default_language", schema.language.name.into()),
        ("default_score", schema.score.to_string().into()),
    ];
    let filter = schema.condition.as_ref().map(|condition| &condition.text);
    let optional = [
        ("filter", filter),
        ("score_field", schema.score_field.as_ref()),
        ("payload_field", schema.payload_field.as_ref()),
    ];
    definition.extend(
        optional
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?.as_str().into()))),
    );
    let mut pairs = vec![
        ("index_name", schema.name().into()),
        (
            "index_options",
            schema
                .flags
                .iter()
                .copied()
                .filter(|flag| *flag != "INDEXALL")
                .collect(),
        ),
        ("index_definition", Value::Map(definition)),
        (
            "attributes",
            schema
                .fields
                .iter()
                .map(|field| describe_field(field, is_resp3))
                .collect(),
        ),
        ("num_docs", merged.total.into()),
        ("memory_bytes", stats.bytes.into()),
        (
            "total_index_memory_sz_mb",
            format!("{:.6}", stats.bytes as f64 / f64::from(1 << 20)).into(),
        ),
        ("indexing", (progress < 1.0).into()),
        ("percent_indexed", progress.to_string().into()),
        ("pending_vectors", stats.pending_vectors.into()),
        ("hash_indexing_failures", stats.failures.into()),
        ("Index Errors", Value::Map(errors)),
        ("text_rules", u64::from(schema.rules.0).into()),
        (
            "create_arguments",
            schema.arguments().into_iter().map(Vec::from).collect(),
        ),
    ];
    pairs.extend(schema.has_own_stop_words.then(|| {
        (
            "stopwords_list",
            schema.analyzer.stop_words.words().iter().cloned().collect(),
        )
    }));
    Value::Map(pairs)
}

/// The settings of Redis that have an equivalent here, with their fixed values.
pub fn settings() -> [(&'static str, String); 7] {
    [
        ("DEFAULT_DIALECT", "2".into()),
        ("DEFAULT_SCORER", "BM25STD".into()),
        ("MAXAGGREGATERESULTS", ROWS_MAX.to_string()),
        ("MAXSEARCHRESULTS", ROWS_MAX.to_string()),
        ("MINPREFIX", "1".into()),
        ("ON_TIMEOUT", "fail".into()),
        ("TIMEOUT", TIMEOUT_MS_DEFAULT.to_string()),
    ]
}

fn describe_field(field: &Field, is_resp3: bool) -> Value {
    let names = [
        ("identifier", &*field.identifier),
        ("attribute", &field.name),
        ("type", field.kind.name()),
    ];
    let mut pairs = Vec::from(names.map(|(name, value)| (name, Value::from(value))));
    match field.kind {
        Kind::Tag(options) => pairs.push(("SEPARATOR", Vec::from_iter(options.separator).into())),
        Kind::Text => pairs.push(("WEIGHT", field.weight.to_string().into())),
        Kind::Numeric | Kind::Geo => {}
        Kind::Shape { is_spherical } => pairs.push((
            "coord_system",
            if is_spherical { "SPHERICAL" } else { "FLAT" }.into(),
        )),
        Kind::Vector(options) => {
            pairs.extend([
                (
                    "algorithm",
                    if options.is_hnsw { "HNSW" } else { "FLAT" }.into(),
                ),
                ("data_type", options.element.name().into()),
                ("dim", options.dimensions.into()),
                ("distance_metric", options.metric.name().into()),
            ]);
            if options.is_hnsw {
                let graph = [
                    ("M", options.m),
                    ("ef_construction", options.ef_construction),
                    ("ef_runtime", options.ef_runtime),
                ];
                pairs.extend(graph.map(|(name, value)| (name, value.into())));
            }
        }
    }
    let flags = field
        .flags
        .iter()
        .copied()
        .filter(|flag| *flag != "PHONETIC")
        .map(Value::from);
    if is_resp3 {
        pairs.push(("flags", flags.collect()));
        return Value::Map(pairs);
    }
    pairs
        .into_iter()
        .flat_map(|(name, value)| [name.into(), value])
        .chain(flags)
        .collect()
}
