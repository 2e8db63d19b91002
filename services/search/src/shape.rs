//! GEOSHAPE fields: points and polygons in well-known text, and the relations between them.
//!
//! Relations are decided in a plane. Two shapes on the sphere are first projected gnomonically,
//! which turns their edges, arcs of great circles, into straight lines. A shape includes its
//! boundary. The results for a polygon that crosses itself are unspecified.

use crate::args::{at_most, parse_number};
use crate::index::documents::{items, numbers, push_cell};
use store::{Error, Result};

/// Comparing two shapes takes time in proportion to the product of their vertices.
const VERTICES_MAX: usize = 4096;
/// Two spherical shapes that touch must fit into one projection, which covers less than 90° around
/// its center.
const RADIUS_DEGREES_MAX: f64 = 40.0;
/// Distances below this fraction of the coordinates are rounding errors.
const TOLERANCE: f64 = 1e-13;
/// Products of two coordinates must stay finite.
const COORDINATE_MAX: f64 = 1e100;
/// Spherical caps that are further apart than this many radians certainly do not touch.
const CAP_MARGIN: f64 = 1e-9;
/// Above this sine of the latitude, the polar axis is too close to the center of a projection to
/// define its east.
const POLAR_SINE_MIN: f64 = 0.9;

type Vertex = [f64; 2];
type Direction = [f64; 3];

/// What a document's shape must be to that of a query.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

/// One vertex, or a closed outer ring and the rings of its holes.
#[derive(Debug)]
pub(crate) struct Shape {
    rings: Vec<Vec<Vertex>>,
    is_spherical: bool,
}

/// A circle on the sphere that encloses a shape.
struct Cap {
    center: Direction,
    /// In radians.
    radius: f64,
}

#[derive(PartialEq)]
enum Place {
    Inside,
    Boundary,
    Outside,
}

impl Shape {
    /// Parses `POINT (x y)` or `POLYGON ((x y, ...), ...)`.
    pub(crate) fn parse(text: &[u8], is_spherical: bool) -> Result<Shape> {
        let invalid = |why: &str| Error::syntax(format!("invalid shape: {why}"));
        at_most(
            memchr::memchr_iter(b',', text).count() + 1,
            VERTICES_MAX,
            "vertices in a shape",
        )?;
        let text = str::from_utf8(text).unwrap_or_default().trim();
        let (kind, body) = text.split_at(text.find('(').unwrap_or(0));
        let rings = match kind.trim_end() {
            kind if kind.eq_ignore_ascii_case("POINT") => parse_ring(body)
                .filter(|ring| ring.len() == 1)
                .map(|ring| vec![ring]),
            kind if kind.eq_ignore_ascii_case("POLYGON") => parse_rings(body),
            _ => None,
        };
        let rings = rings.ok_or_else(|| {
            invalid(
                "expected POINT (x y), or POLYGON ((x y, ...), ...) with closed rings of three \
                 corners or more",
            )
        })?;
        let shape = Shape {
            rings,
            is_spherical,
        };
        let [x_max, y_max] = if is_spherical {
            [180.0, 90.0]
        } else {
            [COORDINATE_MAX; 2]
        };
        if !shape
            .vertices()
            .all(|[x, y]| x.abs() <= x_max && y.abs() <= y_max)
        {
            return Err(invalid("a coordinate is out of range"));
        }
        if is_spherical && shape.cap().radius > RADIUS_DEGREES_MAX.to_radians() {
            return Err(invalid(
                "a SPHERICAL polygon must lie within 40 degrees of its center",
            ));
        }
        Ok(shape)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for ring in &self.rings {
            push_cell(
                out,
                Some(&Vec::from_iter(
                    ring.as_flattened()
                        .iter()
                        .flat_map(|number| number.to_le_bytes()),
                )),
            );
        }
    }

    pub(crate) fn vertices(&self) -> impl Iterator<Item = Vertex> {
        self.rings.iter().flatten().copied()
    }

    /// Whether the encoded shape of a document has `relation` to this one.
    pub(crate) fn matches(&self, relation: Relation, encoded: &[u8]) -> bool {
        let rings = items(encoded)
            .map(|ring| Vec::from_iter(numbers(ring)).as_chunks().0.to_vec())
            .collect();
        let stored = Shape {
            rings,
            is_spherical: self.is_spherical,
        };
        let projected;
        let [stored, query] = if self.is_spherical {
            let stored_cap = stored.cap();
            let query_cap = self.cap();
            let distance = angle(stored_cap.center, query_cap.center);
            if distance > stored_cap.radius + query_cap.radius + CAP_MARGIN {
                return relation == Relation::Disjoint;
            }
            let center =
                unit([0, 1, 2].map(|axis| stored_cap.center[axis] + query_cap.center[axis]));
            projected = [stored.project(center), self.project(center)];
            projected.each_ref()
        } else {
            [&stored, self]
        };
        if !stored.shares_bounds(query) {
            return relation == Relation::Disjoint;
        }
        match relation {
            Relation::Within => query.contains(stored),
            Relation::Contains => stored.contains(query),
            Relation::Intersects => stored.intersects(query),
            Relation::Disjoint => !stored.intersects(query),
        }
    }

    fn cap(&self) -> Cap {
        let directions = Vec::from_iter(self.vertices().map(direction));
        let extreme = |axis: usize, choose: fn(f64, f64) -> f64| {
            directions
                .iter()
                .map(|each| each[axis])
                .fold(f64::NAN, choose)
        };
        let center = unit([0, 1, 2].map(|axis| extreme(axis, f64::min) + extreme(axis, f64::max)));
        let radius = directions
            .iter()
            .map(|each| angle(*each, center))
            .fold(0.0, f64::max);
        // Vertices that surround the middle of the sphere have no center.
        let radius = if center[0].is_nan() {
            f64::INFINITY
        } else {
            radius
        };
        Cap { center, radius }
    }

    /// The gnomonic projection onto the plane that touches the sphere at `center`.
    fn project(&self, center: Direction) -> Shape {
        let reference_axis = if center[2].abs() < POLAR_SINE_MIN {
            [0.0, 0.0, 1.0]
        } else {
            [1.0, 0.0, 0.0]
        };
        let east = unit(cross(reference_axis, center));
        let north = cross(center, east);
        // The offset makes the tolerance as large as the rounding errors of the projection.
        let flat = |vertex: &Vertex| {
            [east, north]
                .map(|axis| 1.0 + dot(direction(*vertex), axis) / dot(direction(*vertex), center))
        };
        Shape {
            rings: self
                .rings
                .iter()
                .map(|ring| ring.iter().map(flat).collect())
                .collect(),
            is_spherical: false,
        }
    }

    /// A point has one edge of length zero.
    fn edges(&self) -> impl Iterator<Item = [Vertex; 2]> {
        self.rings.iter().flat_map(|ring| {
            ring.iter()
                .zip(&ring[usize::from(ring.len() > 1)..])
                .map(|(a, b)| [*a, *b])
        })
    }

    /// Whether the bounding boxes overlap.
    fn shares_bounds(&self, other: &Shape) -> bool {
        let span = |shape: &Shape, axis: usize| {
            [f64::min, f64::max].map(|choose| {
                shape
                    .vertices()
                    .map(|each| each[axis])
                    .fold(f64::NAN, choose)
            })
        };
        [0, 1].into_iter().all(|axis| {
            let [low, high] = span(self, axis);
            let [other_low, other_high] = span(other, axis);
            let margin = TOLERANCE * (low.abs() + high.abs());
            low - margin <= other_high && other_low <= high + margin
        })
    }

    /// Counts the edges that a ray to the right of `point` crosses.
    fn locate(&self, point: Vertex) -> Place {
        let mut is_inside = false;
        for [a, b] in self.edges() {
            if is_on([a, b], point) {
                return Place::Boundary;
            }
            is_inside ^= crossing([a, b], point[1]).is_some_and(|x| x > point[0]);
        }
        if is_inside {
            Place::Inside
        } else {
            Place::Outside
        }
    }

    /// Whether two edges cross at a point that is the end of neither.
    fn crosses(&self, other: &Shape) -> bool {
        let separates = |edge: [Vertex; 2], [a, b]: [Vertex; 2]| side(edge, a) * side(edge, b) < 0;
        self.edges().any(|own| {
            other
                .edges()
                .any(|edge| separates(own, edge) && separates(edge, own))
        })
    }

    fn intersects(&self, other: &Shape) -> bool {
        let reaches = |a: &Shape, b: &Shape| {
            a.vertices()
                .any(|vertex| b.locate(vertex) != Place::Outside)
        };
        reaches(self, other) || reaches(other, self) || self.crosses(other)
    }

    /// If this boundary does not enter the other's interior, that interior is all inside or all
    /// outside, and one point of it decides.
    fn contains(&self, other: &Shape) -> bool {
        // A vertex lies on two edges at most. More cuts come from a boundary that runs along
        // itself, and would take cubic time.
        let mut cuts_left = 4 * (self.vertices().count() + other.vertices().count());
        let enters = |[a, b]: [Vertex; 2]| {
            let mut cuts = Vec::from_iter(
                other
                    .vertices()
                    .filter(|vertex| is_on([a, b], *vertex))
                    .chain([a, b]),
            );
            let Some(left) = cuts_left.checked_sub(cuts.len()) else {
                return true;
            };
            cuts_left = left;
            cuts.sort_by(|p, q| {
                (p[0] - a[0])
                    .hypot(p[1] - a[1])
                    .total_cmp(&(q[0] - a[0]).hypot(q[1] - a[1]))
            });
            cuts.dedup();
            cuts.windows(2).any(|pair| {
                other.locate([0, 1].map(|axis| pair[0][axis].midpoint(pair[1][axis])))
                    == Place::Inside
            })
        };
        other
            .vertices()
            .chain(other.interior_point())
            .all(|point| self.locate(point) != Place::Outside)
            && !self.crosses(other)
            && !self.edges().any(enters)
    }

    /// `None` for a shape without area.
    fn interior_point(&self) -> Option<Vertex> {
        let mut heights = Vec::from_iter(self.vertices().map(|[_, y]| y));
        heights.sort_unstable_by(f64::total_cmp);
        let y = heights
            .windows(2)
            .max_by(|a, b| (a[1] - a[0]).total_cmp(&(b[1] - b[0])))
            .map(|gap| gap[0].midpoint(gap[1]))?;
        let mut crossings = Vec::from_iter(self.edges().filter_map(|edge| crossing(edge, y)));
        crossings.sort_unstable_by(f64::total_cmp);
        crossings
            .first_chunk()
            .map(|[left, right]: &[f64; 2]| [left.midpoint(*right), y])
    }
}

fn parse_ring(text: &str) -> Option<Vec<Vertex>> {
    let vertex = |text: &str| {
        let mut numbers = text
            .split_ascii_whitespace()
            .map(|number| parse_number(number.as_bytes()));
        let point = [numbers.next()??, numbers.next()??];
        numbers.next().is_none().then_some(point)
    };
    text.trim()
        .strip_circumfix('(', ')')?
        .split(',')
        .map(vertex)
        .collect()
}

fn parse_rings(text: &str) -> Option<Vec<Vec<Vertex>>> {
    let parts = text
        .strip_circumfix('(', ')')?
        .trim()
        .split_inclusive(')')
        .enumerate();
    let rings = parts.map(|(index, part)| {
        parse_ring(if index == 0 {
            part
        } else {
            part.trim_start().strip_prefix(',')?
        })
    });
    rings
        .map(|ring| ring.filter(|ring| ring.len() > 3 && ring.first() == ring.last()))
        .collect::<Option<Vec<_>>>()
        .filter(|rings| !rings.is_empty())
}

/// The rounding error of coordinates near an edge.
fn margin([a, b]: [Vertex; 2]) -> f64 {
    TOLERANCE * (a[0].abs() + a[1].abs() + b[0].abs() + b[1].abs())
}

/// 1 if a point is left of an edge's line, -1 if it is right, and 0 if it is on it.
fn side([a, b]: [Vertex; 2], point: Vertex) -> i8 {
    let dx = b[0] - a[0];
    let dy = b[1] - a[1];
    let area = dx * (point[1] - a[1]) - dy * (point[0] - a[0]);
    if area.abs() <= margin([a, b]) * (dx.abs() + dy.abs()) {
        0
    } else {
        area.signum() as i8
    }
}

fn is_on([a, b]: [Vertex; 2], point: Vertex) -> bool {
    let margin = margin([a, b]);
    [0, 1].into_iter().all(|axis| {
        (a[axis].min(b[axis]) - margin..=a[axis].max(b[axis]) + margin).contains(&point[axis])
    }) && side([a, b], point) == 0
}

/// Where an edge crosses a horizontal line.
fn crossing([a, b]: [Vertex; 2], y: f64) -> Option<f64> {
    ((a[1] > y) != (b[1] > y)).then(|| a[0] + (y - a[1]) / (b[1] - a[1]) * (b[0] - a[0]))
}

fn direction(vertex: Vertex) -> Direction {
    let [(sin_longitude, cos_longitude), (sin_latitude, cos_latitude)] =
        vertex.map(|degrees| degrees.to_radians().sin_cos());
    [
        cos_latitude * cos_longitude,
        cos_latitude * sin_longitude,
        sin_latitude,
    ]
}

fn dot(a: Direction, b: Direction) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

fn cross(a: Direction, b: Direction) -> Direction {
    [
        a[1] * b[2] - a[2] * b[1],
        a[2] * b[0] - a[0] * b[2],
        a[0] * b[1] - a[1] * b[0],
    ]
}

fn unit(a: Direction) -> Direction {
    a.map(|component| component / dot(a, a).sqrt())
}

fn angle(a: Direction, b: Direction) -> f64 {
    dot(cross(a, b), cross(a, b)).sqrt().atan2(dot(a, b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Rng;

    fn relations(stored: &str, query: &str, is_spherical: bool) -> [bool; 4] {
        let [stored, query] =
            [stored, query].map(|text| Shape::parse(text.as_bytes(), is_spherical).unwrap());
        let mut encoded = Vec::new();
        stored.encode(&mut encoded);
        [
            Relation::Within,
            Relation::Contains,
            Relation::Intersects,
            Relation::Disjoint,
        ]
        .map(|relation| query.matches(relation, &encoded))
    }

    /// Squares on a small grid, some with a hole, often share edges and corners.
    #[test]
    fn relations_agree_with_sets_of_grid_points() {
        let mut rng = Rng(8);
        for _ in 0..3000 {
            let [(a, a_points), (b, b_points)] = [(); 2].map(|()| {
                let x = rng.below(4);
                let y = rng.below(4);
                let size = rng.below(6);
                let has_hole = rng.below(2) == 0;
                let ring = |x: usize, y: usize, size| {
                    format!(
                        "({x} {y}, {0} {y}, {0} {1}, {x} {1}, {x} {y})",
                        x + size,
                        y + size
                    )
                };
                let text = match size {
                    0 => format!("point({x} {y})"),
                    3.. if has_hole => format!(
                        "POLYGON ({} , {})",
                        ring(x, y, size),
                        ring(x + 1, y + 1, size - 2)
                    ),
                    _ => format!("POLYGON({})", ring(x, y, size)),
                };
                let is_in_hole = |[dx, dy]: &[usize; 2]| {
                    has_hole && size >= 3 && [dx, dy].iter().all(|d| (3..2 * size - 2).contains(*d))
                };
                let halves = (0..=2 * size)
                    .flat_map(|dx| (0..=2 * size).map(move |dy| [dx, dy]))
                    .filter(|point| !is_in_hole(point));
                (
                    text,
                    std::collections::BTreeSet::from_iter(
                        halves.map(|[dx, dy]| [2 * x + dx, 2 * y + dy]),
                    ),
                )
            });
            let is_disjoint = a_points.is_disjoint(&b_points);
            assert_eq!(
                relations(&a, &b, false),
                [
                    a_points.is_subset(&b_points),
                    b_points.is_subset(&a_points),
                    !is_disjoint,
                    is_disjoint
                ],
                "{a} {b}"
            );
        }
    }

    #[test]
    fn a_boundary_that_runs_along_itself_is_given_up() {
        let comb = format!(
            "POLYGON(({}400 9,0 9,0 0))",
            String::from_iter((0..=400).map(|x| format!("{x} 0,")))
        );
        assert_eq!(relations(&comb, &comb, false), [true, true, true, false]);
        assert!(
            !relations(
                &comb,
                &format!("POLYGON(({}400 9,0 9,0 0))", "0 0,400 0,".repeat(200)),
                false
            )[0]
        );
    }

    #[test]
    fn spherical_edges_are_great_circles() {
        let band = "POLYGON((160 50, -160 50, -160 60, 160 60, 160 50))";
        for (point, is_within) in [
            ("180 61", true),
            ("180 51", false),
            ("160 55", true),
            ("0 55", false),
            ("0 -55", false),
        ] {
            assert_eq!(
                relations(&format!("POINT({point})"), band, true),
                [is_within, false, is_within, !is_within],
                "{point}"
            );
        }
        assert_eq!(relations(band, band, true), [true, true, true, false]);
        for invalid in [
            "POLYGON(())",
            "POLYGON()",
            "POINT(1)",
            "POINT(0 91)",
            "POLYGON((0 0,1 1,1 0))",
            "POLYGON((0 0,120 0,-120 0,0 0))",
            "é",
        ] {
            assert!(Shape::parse(invalid.as_bytes(), true).is_err(), "{invalid}");
        }
    }
}
