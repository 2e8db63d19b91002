//! The search area of `BYPOLYGON`. As in Valkey, its edges are straight in longitude and latitude,
//! and none crosses the antimeridian.

use super::grid::{Area, Cell, LATITUDE_MAX, Position, degrees, distance, radians};

/// Each candidate is tested against every edge.
pub(super) const VERTICES_MAX: usize = 16_384;

pub(super) struct Polygon {
    vertices: Vec<Position>,
    bounds: Area,
    /// The mean direction of the vertices from the Earth's center. Distances are measured from it.
    center: Position,
}

impl Polygon {
    pub(super) fn new(vertices: Vec<Position>) -> Polygon {
        let mut bounds = Area {
            west: f64::INFINITY,
            south: f64::INFINITY,
            east: f64::NEG_INFINITY,
            north: f64::NEG_INFINITY,
        };
        let [mut x, mut y, mut z] = [0.0; 3];
        for vertex in &vertices {
            bounds.west = bounds.west.min(vertex.longitude);
            bounds.east = bounds.east.max(vertex.longitude);
            bounds.south = bounds.south.min(vertex.latitude);
            bounds.north = bounds.north.max(vertex.latitude);
            let longitude = radians(vertex.longitude);
            let latitude = radians(vertex.latitude);
            x += latitude.cos() * longitude.cos();
            y += latitude.cos() * longitude.sin();
            z += latitude.sin();
        }
        let center = Position {
            longitude: degrees(y.atan2(x)),
            latitude: degrees(z.atan2((x * x + y * y).sqrt())),
        };
        Polygon {
            vertices,
            bounds,
            center,
        }
    }

    /// The cells that cover it, in search order.
    pub(super) fn cells(&self) -> Vec<Cell> {
        let Area {
            west,
            south,
            east,
            north,
        } = self.bounds;
        // The center of a polygon around a pole lies beyond the grid.
        let center = Position {
            latitude: self.center.latitude.clamp(-LATITUDE_MAX, LATITUDE_MAX),
            ..self.center
        };
        let corners = [(west, north), (east, north), (west, south), (east, south)];
        let reach = corners
            .into_iter()
            .map(|(longitude, latitude)| {
                distance(
                    center,
                    Position {
                        longitude,
                        latitude,
                    },
                )
            })
            .fold(0.0, f64::max);
        self.bounds.cells(center, reach)
    }

    /// The distance from the center to `position`, or `None` if that is outside.
    pub(super) fn distance(&self, position: Position) -> Option<f64> {
        if !(self.bounds.south..=self.bounds.north).contains(&position.latitude) {
            return None;
        }
        // A ray to the east crosses an odd number of edges only if it starts inside.
        let previous = self.vertices.last().into_iter().chain(&self.vertices);
        let edges = self.vertices.iter().zip(previous);
        let crossings = edges.filter(|(from, to)| {
            if (from.latitude > position.latitude) == (to.latitude > position.latitude) {
                return false;
            }
            let eastward = (to.longitude - from.longitude) * (position.latitude - from.latitude)
                / (to.latitude - from.latitude);
            position.longitude < eastward + from.longitude
        });
        (crossings.count() % 2 == 1).then(|| distance(self.center, position))
    }
}
