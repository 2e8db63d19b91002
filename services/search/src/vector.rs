//! Vector fields: their options, encoding and distance functions.

use crate::args::{counted, integer, number, refuse};
use crate::limits::DIMENSIONS_MAX;
use simsimd::SpatialSimilarity;
use store::{Args, Error, Result};

/// The largest `EF_RUNTIME`.
pub(crate) const EF_RUNTIME_MAX: usize = 100_000;
/// The limit in an index with the rules of level 3. Larger components can make a distance infinite.
pub(crate) const LEVEL_3_COMPONENT_MAX: f32 = 1e16;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Metric {
    Cosine,
    L2,
    InnerProduct,
}

impl Metric {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Metric::Cosine => "COSINE",
            Metric::L2 => "L2",
            Metric::InnerProduct => "IP",
        }
    }

    /// The distance between two results of [`VectorOptions::decode`]. As in Redis, L2 is squared.
    pub(crate) fn distance(self, a: &[f32], b: &[f32]) -> f32 {
        let distance = match self {
            // For unit vectors this is 1 - cos, and it is exactly zero for equal ones.
            Metric::Cosine => <f32 as SpatialSimilarity>::l2sq(a, b).map(|squared| squared / 2.0),
            Metric::L2 => <f32 as SpatialSimilarity>::l2sq(a, b),
            Metric::InnerProduct => <f32 as SpatialSimilarity>::dot(a, b).map(|dot| 1.0 - dot),
        };
        // An inner product that overflows in both directions is NaN.
        (distance.expect("a field's vectors have one length") as f32).min(f32::INFINITY)
    }
}

/// The type of a component in a hash or a query.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Element {
    Float16,
    BFloat16,
    Float32,
    Float64,
    Int8,
    Uint8,
}

impl Element {
    const ALL: [Element; 6] = [Element::Float16, Element::BFloat16, Element::Float32, Element::Float64, Element::Int8, Element::Uint8];

    pub(crate) fn name(self) -> &'static str {
        ["FLOAT16", "BFLOAT16", "FLOAT32", "FLOAT64", "INT8", "UINT8"][self as usize]
    }

    fn bytes(self) -> usize {
        [2, 2, 4, 8, 1, 1][self as usize]
    }

    fn decode(self, bytes: &[u8]) -> Box<[f32]> {
        fn each<const N: usize>(bytes: &[u8], convert: impl Fn([u8; N]) -> f32) -> Box<[f32]> {
            bytes.as_chunks().0.iter().copied().map(convert).collect()
        }
        match self {
            // simsimd would read infinities and NaN as large numbers.
            Element::Float16 if bytes.as_chunks().0.iter().any(|[_, high]| high & 0x7c == 0x7c) => each(bytes, |[_, _]| f32::NAN),
            Element::Float16 => each(bytes, |bits| simsimd::f16(u16::from_le_bytes(bits)).to_f32()),
            Element::BFloat16 => each(bytes, |[low, high]| f32::from_le_bytes([0, 0, low, high])),
            Element::Float32 => each(bytes, f32::from_le_bytes),
            Element::Float64 => each(bytes, |bits| f64::from_le_bytes(bits) as f32),
            Element::Int8 => each(bytes, |bits| i8::from_le_bytes(bits).into()),
            Element::Uint8 => each(bytes, |[byte]| byte.into()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct VectorOptions {
    pub(crate) element: Element,
    pub(crate) component_max: f32,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    pub(crate) is_hnsw: bool,
    /// Links per node in the upper layers. The base layer has twice as many.
    pub(crate) m: usize,
    pub(crate) ef_construction: usize,
    pub(crate) ef_runtime: usize,
    /// How far a range query explores beyond its radius, as a fraction of it.
    pub(crate) epsilon: f64,
}

impl VectorOptions {
    /// Parses `FLAT|HNSW count attribute value ...`.
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<VectorOptions> {
        let Some(algorithm) = args.one_of(&["FLAT", "HNSW"]) else { return refuse(args, "vector algorithm") };
        let is_hnsw = algorithm == "HNSW";
        let attributes = counted(args, algorithm, 32)?;
        let args = &mut Args::new(&attributes);
        let (mut element, mut dimensions, mut metric) = (None, None, None);
        let (mut m, mut ef_construction, mut ef_runtime, mut epsilon) = (16, 200, 64, 0.01);
        while !args.is_empty() {
            let common = args.one_of(&["TYPE", "DIM", "DISTANCE_METRIC", "INITIAL_CAP", "BLOCK_SIZE"]);
            match common.or_else(|| args.one_of(if is_hnsw { &["M", "EF_CONSTRUCTION", "EF_RUNTIME", "EPSILON"] } else { &[] })) {
                Some("TYPE") => match Element::ALL.into_iter().find(|element| args.keyword(element.name())) {
                    None => return refuse(args, "vector type"),
                    found => element = found,
                },
                Some("DIM") => dimensions = Some(integer(args, "DIM", 1..=DIMENSIONS_MAX)?),
                Some("DISTANCE_METRIC") => {
                    metric = [Metric::Cosine, Metric::L2, Metric::InnerProduct].into_iter().find(|metric| args.keyword(metric.name()));
                    if metric.is_none() {
                        return refuse(args, "distance metric");
                    }
                }
                Some("M") => m = integer(args, "M", 2..=128)?,
                Some("EF_CONSTRUCTION") => ef_construction = integer(args, "EF_CONSTRUCTION", 1..=1024)?,
                Some("EF_RUNTIME") => ef_runtime = integer(args, "EF_RUNTIME", 1..=EF_RUNTIME_MAX)?,
                Some("EPSILON") => epsilon = number(args, "EPSILON")?,
                Some(hint) => _ = args.unsigned(hint)?,
                None => return refuse(args, &format!("{algorithm} attribute")),
            }
        }
        let (Some(element), Some(dimensions), Some(metric)) = (element, dimensions, metric) else {
            return Err(Error::syntax("a VECTOR field needs TYPE, DIM and DISTANCE_METRIC"));
        };
        Ok(VectorOptions { element, component_max: f32::MAX, dimensions, metric, is_hnsw, m, ef_construction, ef_runtime, epsilon })
    }

    /// Decodes and normalizes little-endian components.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Box<[f32]>> {
        let expected = self.dimensions * self.element.bytes();
        if bytes.len() != expected {
            return Err(Error::syntax(format!("the vector has {} bytes, but DIM {} needs {expected}", bytes.len(), self.dimensions)));
        }
        let mut vector = self.element.decode(bytes);
        self.normalize(&mut vector).map(|()| vector)
    }

    /// Validates the components, and scales them to unit length for the cosine metric.
    pub(crate) fn normalize(&self, vector: &mut [f32]) -> Result<()> {
        if !vector.iter().all(|component| component.abs() <= self.component_max) {
            return Err(Error::syntax(format!("a vector component is NaN or exceeds {:e}", self.component_max)));
        }
        if self.metric == Metric::Cosine {
            let length = vector.iter().map(|component| f64::from(*component).powi(2)).sum::<f64>().sqrt();
            if length == 0.0 {
                return Err(Error::syntax("a zero vector has no cosine distance"));
            }
            vector.iter_mut().for_each(|component| *component = (f64::from(*component) / length) as f32);
        }
        Ok(())
    }

    /// The work units of one distance.
    pub(crate) fn cost(&self) -> usize {
        1 + self.dimensions / 256
    }
}
