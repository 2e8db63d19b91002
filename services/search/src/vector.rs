//! Vector fields: their options, encoding and distance functions.

use crate::args::{counted, integer, number, refuse};
use crate::limits::DIMENSIONS_MAX;
use store::{Args, Error, Result};

/// The largest `EF_RUNTIME`.
pub(crate) const EF_RUNTIME_MAX: usize = 100_000;
/// The limit in an index with the rules of level 3. Larger components can make a distance infinite.
pub(crate) const LEVEL_3_COMPONENT_MAX: f32 = 1e16;

/// How the distance of two vectors is measured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Metric {
    /// One minus the cosine of their angle.
    Cosine,
    /// The sum of the absolute differences. Only SQL offers it.
    L1,
    /// The sum of the squared differences.
    L2,
    /// One minus their inner product.
    InnerProduct,
}

impl Metric {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Metric::Cosine => "COSINE",
            Metric::L1 => "L1",
            Metric::L2 => "L2",
            Metric::InnerProduct => "IP",
        }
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
    const ALL: [Element; 6] = [
        Element::Float16,
        Element::BFloat16,
        Element::Float32,
        Element::Float64,
        Element::Int8,
        Element::Uint8,
    ];

    pub(crate) fn name(self) -> &'static str {
        ["FLOAT16", "BFLOAT16", "FLOAT32", "FLOAT64", "INT8", "UINT8"][self as usize]
    }

    fn bytes(self) -> usize {
        [2, 2, 4, 8, 1, 1][self as usize]
    }
}

/// Calls a function with the conversion of a little-endian component as its first argument.
macro_rules! with_conversion {
    ($element:expr, $function:ident($($argument:expr),*)) => {
        match $element {
            Element::Float16 => $function(from_float16, $($argument),*),
            Element::BFloat16 => $function(
                |bits| f32::from_bits(u32::from(u16::from_le_bytes(bits)) << 16),
                $($argument),*
            ),
            Element::Float32 => $function(f32::from_le_bytes, $($argument),*),
            Element::Float64 => $function(|bits| f64::from_le_bytes(bits) as f32, $($argument),*),
            Element::Int8 => $function(|bits| f32::from(i8::from_le_bytes(bits)), $($argument),*),
            Element::Uint8 => $function(|bits| f32::from(u8::from_le_bytes(bits)), $($argument),*),
        }
    };
}

/// Has no branch, so that it vectorizes. Infinities and NaN become numbers of at least 2^16.
fn from_float16(bits: [u8; 2]) -> f32 {
    const EXPONENT_SHIFT: f32 = (1_u128 << 112) as f32;
    let bits = u32::from(u16::from_le_bytes(bits));
    f32::from_bits((bits & 0x8000) << 16 | (bits & 0x7fff) << 13) * EXPONENT_SHIFT
}

/// A vector as it is stored, without alignment. Its components are multiplied by `scale` as they
/// are read.
#[derive(Clone, Copy)]
pub(crate) struct Encoded<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) element: Element,
    pub(crate) scale: f32,
}

impl Encoded<'_> {
    pub(crate) fn decode(self) -> Box<[f32]> {
        fn each<const N: usize>(
            convert: impl Fn([u8; N]) -> f32,
            vector: Encoded<'_>,
        ) -> Box<[f32]> {
            vector
                .bytes
                .as_chunks()
                .0
                .iter()
                .map(|bits| convert(*bits) * vector.scale)
                .collect()
        }
        with_conversion!(self.element, each(self))
    }

    /// The distance from a normalized vector. As in Redis, L2 is squared.
    pub(crate) fn distance(self, metric: Metric, other: &[f32]) -> f32 {
        let squares = || with_conversion!(self.element, sum(self, other, |a, b| (a - b) * (a - b)));
        match metric {
            // For unit vectors this is 1 - cos, and it is exactly zero for equal ones.
            Metric::Cosine => squares() / 2.0,
            Metric::L1 => with_conversion!(self.element, sum(self, other, |a, b| (a - b).abs())),
            Metric::L2 => squares(),
            // An inner product that overflows in both directions is NaN.
            Metric::InnerProduct => (1.0
                - with_conversion!(self.element, sum(self, other, |a, b| a * b)))
            .min(f32::INFINITY),
        }
    }
}

/// Adds `term` over all pairs of components. Independent lanes let the compiler vectorize, and give
/// the same result on every CPU.
#[inline(always)]
fn sum<const N: usize>(
    convert: impl Fn([u8; N]) -> f32,
    vector: Encoded<'_>,
    other: &[f32],
    term: impl Fn(f32, f32) -> f32,
) -> f32 {
    const LANES: usize = 16;
    let (own, own_rest) = vector.bytes.as_chunks::<N>().0.as_chunks::<LANES>();
    let (other, other_rest) = other.as_chunks::<LANES>();
    let mut lanes = [0.0; LANES];
    for (own, other) in own.iter().zip(other) {
        for lane in 0..LANES {
            lanes[lane] += term(convert(own[lane]) * vector.scale, other[lane]);
        }
    }
    let rest: f32 = own_rest
        .iter()
        .zip(other_rest)
        .map(|(own, other)| term(convert(*own) * vector.scale, *other))
        .sum();
    // If the compiler sees how the lanes are added up, it vectorizes the loop at half the width.
    let lanes = std::hint::black_box(lanes);
    let quarter =
        |lane: usize| (lanes[lane] + lanes[lane + 4]) + (lanes[lane + 8] + lanes[lane + 12]);
    [quarter(0), quarter(1), quarter(2), quarter(3)]
        .into_iter()
        .sum::<f32>()
        + rest
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct VectorOptions {
    pub(crate) element: Element,
    pub(crate) component_max: f32,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    pub(crate) is_hnsw: bool,
    /// Whether it was defined as `SVS-VAMANA`.
    pub(crate) is_vamana: bool,
    /// Links per node in the upper layers. The base layer has twice as many.
    pub(crate) m: usize,
    pub(crate) ef_construction: usize,
    pub(crate) ef_runtime: usize,
    /// How far a range query explores beyond its radius, as a fraction of it.
    pub(crate) epsilon: f64,
}

impl VectorOptions {
    /// Parses `FLAT|HNSW|SVS-VAMANA count attribute value ...`. The last is served by an HNSW graph
    /// of the same degree.
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<VectorOptions> {
        let Some(algorithm) = args.one_of(&["FLAT", "HNSW", "SVS-VAMANA"]) else {
            return refuse(args, "vector algorithm");
        };
        let is_hnsw = algorithm != "FLAT";
        let is_vamana = algorithm == "SVS-VAMANA";
        let own: &[&str] = match algorithm {
            "FLAT" => &[],
            "HNSW" => &["M", "EF_CONSTRUCTION", "EF_RUNTIME", "EPSILON"],
            _ => &[
                "GRAPH_MAX_DEGREE",
                "CONSTRUCTION_WINDOW_SIZE",
                "SEARCH_WINDOW_SIZE",
                "EPSILON",
                "COMPRESSION",
                "TRAINING_THRESHOLD",
                "REDUCE",
            ],
        };
        let attributes = counted(args, algorithm, 32)?;
        let args = &mut Args::new(&attributes);
        let mut element = None;
        let mut dimensions = None;
        let mut metric = None;
        let mut m = 16;
        let mut ef_construction = 200;
        let mut ef_runtime = 64;
        let mut epsilon = 0.01;
        while !args.is_empty() {
            let common = args.one_of(&[
                "TYPE",
                "DIM",
                "DISTANCE_METRIC",
                "INITIAL_CAP",
                "BLOCK_SIZE",
            ]);
            match common.or_else(|| args.one_of(own)) {
                Some("TYPE") => match Element::ALL
                    .into_iter()
                    .find(|element| args.keyword(element.name()))
                {
                    None => return refuse(args, "vector type"),
                    found => element = found,
                },
                Some("DIM") => dimensions = Some(integer(args, "DIM", 1..=DIMENSIONS_MAX)?),
                Some("DISTANCE_METRIC") => {
                    metric = [Metric::Cosine, Metric::L2, Metric::InnerProduct]
                        .into_iter()
                        .find(|metric| args.keyword(metric.name()));
                    if metric.is_none() {
                        return refuse(args, "distance metric");
                    }
                }
                Some("M") => m = integer(args, "M", 2..=128)?,
                Some(name @ "GRAPH_MAX_DEGREE") => m = integer(args, name, 4..=256)? / 2,
                Some(name @ ("EF_CONSTRUCTION" | "CONSTRUCTION_WINDOW_SIZE")) => {
                    ef_construction = integer(args, name, 1..=1024)?
                }
                Some(name @ "COMPRESSION") => _ = args.bytes(name)?,
                Some(name @ ("EF_RUNTIME" | "SEARCH_WINDOW_SIZE")) => {
                    ef_runtime = integer(args, name, 1..=EF_RUNTIME_MAX)?
                }
                Some("EPSILON") => epsilon = number(args, "EPSILON")?,
                Some(hint) => _ = args.unsigned(hint)?,
                None => return refuse(args, &format!("{algorithm} attribute")),
            }
        }
        let (Some(element), Some(dimensions), Some(metric)) = (element, dimensions, metric) else {
            let missing = if element.is_none() {
                "TYPE"
            } else {
                dimensions.map_or("DIM", |_| "DISTANCE_METRIC")
            };
            return Err(Error::syntax(format!(
                "Missing mandatory parameter: cannot create {algorithm} index without specifying \
                 {missing} argument"
            )));
        };
        Ok(VectorOptions {
            element,
            component_max: f32::MAX,
            dimensions,
            metric,
            is_hnsw,
            is_vamana,
            m,
            ef_construction,
            ef_runtime,
            epsilon,
        })
    }

    /// The length of a vector in a hash or a query.
    pub(crate) fn bytes(&self) -> usize {
        self.dimensions * self.element.bytes()
    }

    /// Like [`VectorOptions::decode`], for the vector of a query.
    pub(crate) fn decode_query(&self, bytes: &[u8]) -> Result<Box<[f32]>> {
        let actual = bytes.len();
        let expected = self.bytes();
        if actual != expected {
            let why = format!(
                "query vector blob size ({actual}) does not match index's expected size \
                 ({expected})."
            );
            return Err(Error::syntax(format!(
                "Error parsing vector similarity query: {why}"
            )));
        }
        self.decode(bytes).map(|(vector, _)| vector)
    }

    /// Decodes and normalizes little-endian components. Also returns the result of
    /// [`VectorOptions::normalize`].
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<(Box<[f32]>, Option<f32>)> {
        let actual = bytes.len();
        let expected = self.bytes();
        if actual != expected {
            return Err(Error::syntax(format!(
                "the vector has {actual} bytes, but DIM {} needs {expected}",
                self.dimensions
            )));
        }
        let mut vector = Encoded {
            bytes,
            element: self.element,
            scale: 1.0,
        }
        .decode();
        if self.element == Element::Float16
            && vector.iter().any(|component| component.abs() >= 65_536.0)
        {
            vector.fill(f32::NAN);
        }
        self.normalize(&mut vector).map(|scale| (vector, scale))
    }

    /// Validates the components, and scales them to unit length for the cosine metric. Returns the
    /// factor, if an `f32` can hold it.
    pub(crate) fn normalize(&self, vector: &mut [f32]) -> Result<Option<f32>> {
        if !vector
            .iter()
            .all(|component| component.abs() <= self.component_max)
        {
            return Err(Error::syntax(format!(
                "a vector component is NaN or exceeds {:e}",
                self.component_max
            )));
        } else if self.metric != Metric::Cosine {
            return Ok(Some(1.0));
        }
        let length = vector
            .iter()
            .map(|component| f64::from(*component).powi(2))
            .sum::<f64>()
            .sqrt();
        if length == 0.0 {
            return Err(Error::syntax("a zero vector has no cosine distance"));
        }
        let scale = Some(length.recip() as f32).filter(|scale| scale.is_normal());
        match scale {
            Some(scale) => vector.iter_mut().for_each(|component| *component *= scale),
            None => vector
                .iter_mut()
                .for_each(|component| *component = (f64::from(*component) / length) as f32),
        }
        Ok(scale)
    }

    /// The work units of one distance.
    pub(crate) fn cost(&self) -> usize {
        1 + self.dimensions / 256
    }
}
