//! Geohash encoding, which maps nearby positions to nearby numbers, and distance calculation.
//!
//! A cell at step `n` is the intersection of one of `2^n` longitude strips and one of `2^n`
//! latitude strips, with the bits of the two indexes interleaved. A position is stored as a cell at
//! the finest step: 52 bits, which a score represents exactly. The arithmetic matches Redis bit for
//! bit, because clients see the scores, distances and ordering.

/// The value that Redis uses.
const EARTH_RADIUS_M: f64 = 6_372_797.560856;

/// Half of the equator in the Mercator projection, in metres.
const MERCATOR_MAX_M: f64 = 20_037_726.37;

/// The step of the finest grid.
pub(super) const STEP_MAX: u32 = 26;

/// The latitude limit of the Mercator projection.
pub(super) const LATITUDE_MAX: f64 = 85.05112878;
pub(super) const LONGITUDE_MAX: f64 = 180.0;

/// Even bits hold the latitude and odd bits the longitude.
const LATITUDE_BITS: u64 = 0x5555_5555_5555_5555;
const LONGITUDE_BITS: u64 = !LATITUDE_BITS;

/// A position in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// One cell of the grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    bits: u64,
    step: u32,
}

/// A bounding box in degrees.
#[derive(Clone, Copy, Debug)]
pub(super) struct Area {
    pub(super) west: f64,
    pub(super) south: f64,
    pub(super) east: f64,
    pub(super) north: f64,
}

/// Moves bit `i` of `number` to bit `2 * i`.
fn spread(number: u32) -> u64 {
    let mut word = u64::from(number);
    for (shift, mask) in [
        (16, 0x0000_FFFF_0000_FFFF),
        (8, 0x00FF_00FF_00FF_00FF),
        (4, 0x0F0F_0F0F_0F0F_0F0F),
        (2, 0x3333_3333_3333_3333),
        (1, LATITUDE_BITS),
    ] {
        word = (word | word << shift) & mask;
    }
    word
}

/// The inverse of [`spread`].
fn gather(word: u64) -> u32 {
    let mut word = word & LATITUDE_BITS;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0xFFFF_FFFF),
    ] {
        word = (word | word >> shift) & mask;
    }
    // The last mask leaves 32 bits.
    word as u32
}

impl Cell {
    /// The cell that contains `position`, on a grid that covers latitudes up to `latitude_max`.
    pub(super) fn of(position: Position, step: u32, latitude_max: f64) -> Cell {
        let strips = (1u64 << step) as f64;
        let latitude = (position.latitude + latitude_max) / (latitude_max * 2.0) * strips;
        let longitude = (position.longitude + LONGITUDE_MAX) / (LONGITUDE_MAX * 2.0) * strips;
        // Truncation gives the northern and eastern limits a strip of their own.
        Cell {
            bits: spread(latitude as u32) | spread(longitude as u32) << 1,
            step,
        }
    }

    /// Decodes a score. A score that is not a valid cell yields an arbitrary position.
    pub(super) fn of_score(score: f64) -> Cell {
        Cell {
            bits: score as u64,
            step: STEP_MAX,
        }
    }

    /// The interleaved bits.
    pub(super) fn bits(self) -> u64 {
        self.bits
    }

    /// The half-open range of the scores of the positions in this cell.
    pub(super) fn scores(self) -> (f64, f64) {
        let shift = 2 * (STEP_MAX - self.step);
        // 52 bits fit a score exactly.
        (
            (self.bits << shift) as f64,
            ((self.bits + 1) << shift) as f64,
        )
    }

    fn area(self) -> Area {
        let strips = (1u64 << self.step) as f64;
        let edge = |strip: f64, max: f64| -max + strip / strips * (max * 2.0);
        let latitude = f64::from(gather(self.bits));
        let longitude = f64::from(gather(self.bits >> 1));
        Area {
            west: edge(longitude, LONGITUDE_MAX),
            east: edge(longitude + 1.0, LONGITUDE_MAX),
            south: edge(latitude, LATITUDE_MAX),
            north: edge(latitude + 1.0, LATITUDE_MAX),
        }
    }

    /// The center of the cell.
    pub(super) fn position(self) -> Position {
        let area = self.area();
        Position {
            longitude: ((area.west + area.east) / 2.0).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: ((area.south + area.north) / 2.0).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    /// The neighbouring cell at an offset of -1, 0 or 1 on each axis, wrapping at the grid's edges.
    fn neighbour(self, east: i64, north: i64) -> Cell {
        let all = u64::MAX >> (64 - self.step * 2);
        let along = |bits: u64, own: u64, by: i64| {
            let others = !own & all;
            let own = own & all;
            let bits = bits & own;
            match by {
                1 => bits.wrapping_add(others + 1) & own,
                -1 => (bits | others).wrapping_sub(others + 1) & own,
                _ => bits,
            }
        };
        Cell {
            bits: along(self.bits, LONGITUDE_BITS, east) | along(self.bits, LATITUDE_BITS, north),
            ..self
        }
    }
}

/// The search area around a center, in metres.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// About the size of the smallest cell, which is far more than an absolute rounding error.
const CELL_DEGREES: f64 = 1e-5;

impl Position {
    /// Whether it differs from `center` by no more than [`Shape::reach`].
    #[inline]
    pub(super) fn is_within(self, reach: Position, center: Position) -> bool {
        let east = (self.longitude - center.longitude).abs();
        (self.latitude - center.latitude).abs() <= reach.latitude
            && east.min(2.0 * LONGITUDE_MAX - east) <= reach.longitude
    }
}

impl Shape {
    /// The distance from `center` to `position`, or `None` if `position` is outside the shape.
    pub(super) fn distance(self, center: Position, position: Position) -> Option<f64> {
        match self {
            Shape::Circle { radius } => {
                Some(distance(center, position)).filter(|distance| *distance <= radius)
            }
            Shape::Box { width, height } => {
                let beside = Position {
                    longitude: center.longitude,
                    ..position
                };
                let inside = latitude_distance(position.latitude, center.latitude) <= height / 2.0
                    && distance(position, beside) <= width / 2.0;
                inside.then(|| distance(center, position))
            }
        }
    }

    /// The differences in longitude and latitude beyond which a position is outside the shape. A
    /// comparison with them costs much less than a distance.
    pub(super) fn reach(self, center: Position) -> Position {
        /// Covers rounding errors.
        const MARGIN: f64 = 1.001;
        let (width, height) = match self {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let latitude = degrees(height / EARTH_RADIUS_M) * MARGIN;
        // By the haversine formula, with both points as near to a pole as they can be.
        let narrowest = radians((center.latitude.abs() + latitude).min(90.0)).cos();
        let half_angle = (width / EARTH_RADIUS_M / 2.0).min(std::f64::consts::FRAC_PI_2);
        let sine = (half_angle.sin() / narrowest).min(1.0);
        let longitude = degrees(2.0 * sine.asin()) * MARGIN;
        Position {
            longitude: longitude + CELL_DEGREES,
            latitude: latitude + CELL_DEGREES,
        }
    }

    /// The bounding box of the shape around `center`.
    fn bounds(self, center: Position) -> Area {
        let (width, height) = match self {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let north = degrees(height / EARTH_RADIUS_M);
        let at = |latitude: f64| degrees(width / EARTH_RADIUS_M / radians(latitude).cos());
        let east = if center.latitude < 0.0 {
            at(center.latitude - north)
        } else {
            at(center.latitude + north)
        };
        Area {
            west: center.longitude - east,
            east: center.longitude + east,
            south: center.latitude - north,
            north: center.latitude + north,
        }
    }

    /// The cells that cover the shape, in search order. A coarse grid may yield duplicates.
    pub(super) fn cells(self, center: Position) -> Vec<Cell> {
        let reach = match self {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
        };
        self.bounds(center).cells(center, reach)
    }
}

impl Area {
    /// The cells that cover it, given a center and the distance in metres to the farthest point.
    pub(super) fn cells(self, center: Position, reach: f64) -> Vec<Cell> {
        let bounds = self;
        let mut step = step_for(reach, center.latitude);
        let mut cell = Cell::of(center, step, LATITUDE_MAX);
        // If the center is near an edge of its cell, the neighbours may not cover the bounding box.
        let too_fine = cell.neighbour(0, 1).area().north < bounds.north
            || cell.neighbour(0, -1).area().south > bounds.south
            || cell.neighbour(1, 0).area().east < bounds.east
            || cell.neighbour(-1, 0).area().west > bounds.west;
        if step > 1 && too_fine {
            step -= 1;
            cell = Cell::of(center, step, LATITUDE_MAX);
        }
        let area = cell.area();
        let needed = |east: i64, north: i64| {
            step < 2
                || !((area.south < bounds.south && north < 0)
                    || (area.north > bounds.north && north > 0)
                    || (area.west < bounds.west && east < 0)
                    || (area.east > bounds.east && east > 0))
        };
        const AROUND: [(i64, i64); 8] = [
            (0, 1),
            (0, -1),
            (1, 0),
            (-1, 0),
            (1, 1),
            (-1, 1),
            (1, -1),
            (-1, -1),
        ];
        let neighbours = AROUND
            .into_iter()
            .filter(|(east, north)| needed(*east, *north))
            .map(|(east, north)| cell.neighbour(east, north));
        std::iter::once(cell).chain(neighbours).collect()
    }
}

/// The finest step at which a cell and its neighbours cover a radius of `reach` metres.
fn step_for(mut reach: f64, latitude: f64) -> u32 {
    if reach == 0.0 {
        return STEP_MAX;
    }
    let mut step: i32 = 1;
    while reach < MERCATOR_MAX_M {
        reach *= 2.0;
        step += 1;
    }
    // Cells are narrower towards the poles.
    step -= 2 + i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    step.clamp(1, STEP_MAX as i32).unsigned_abs()
}

pub(super) fn radians(degrees: f64) -> f64 {
    degrees * (std::f64::consts::PI / 180.0)
}

pub(super) fn degrees(radians: f64) -> f64 {
    radians / (std::f64::consts::PI / 180.0)
}

fn latitude_distance(from: f64, to: f64) -> f64 {
    EARTH_RADIUS_M * (radians(to) - radians(from)).abs()
}

/// The haversine distance between two positions, in metres.
pub(super) fn distance(from: Position, to: Position) -> f64 {
    let across = ((radians(to.longitude) - radians(from.longitude)) / 2.0).sin();
    if across == 0.0 {
        return latitude_distance(from.latitude, to.latitude);
    }
    let latitude = radians(from.latitude);
    let other = radians(to.latitude);
    let along = ((other - latitude) / 2.0).sin();
    2.0 * EARTH_RADIUS_M
        * (along * along + latitude.cos() * other.cos() * across * across)
            .sqrt()
            .asin()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn nothing_in_a_shape_is_beyond_its_reach(
            longitudes in [-180.0..180.0f64, -180.0..180.0f64],
            latitudes in [-85.0..85.0f64, -85.0..85.0f64],
            scale in 0..24,
        ) {
            let center = Position { longitude: longitudes[0], latitude: latitudes[0] };
            let towards = |[from, to]: [f64; 2]| from + (to - from) / 2f64.powi(scale);
            let [longitude, latitude] = [longitudes, latitudes].map(towards);
            let position = Position { longitude, latitude };
            let beside = Position { longitude: center.longitude, ..position };
            let circle = Shape::Circle { radius: distance(center, position) };
            let tightest_box = Shape::Box {
                width: 2.0 * distance(position, beside),
                height: 2.0 * latitude_distance(position.latitude, center.latitude),
            };
            for shape in [circle, tightest_box] {
                prop_assert!(shape.distance(center, position).is_some());
                prop_assert!(position.is_within(shape.reach(center), center));
            }
        }

        #[test]
        fn position_lies_in_its_cell(
            longitude in -180.0..180.0f64,
            latitude in -85.05..85.05f64,
            step in 1..=STEP_MAX
        ) {
            let position = Position {
                longitude,
                latitude,
            };
            let cell = Cell::of(position, step, LATITUDE_MAX);
            let area = cell.area();
            prop_assert!(
                area.west <= longitude
                    && longitude <= area.east
                    && area.south <= latitude
                    && latitude <= area.north
            );
            let finest = Cell::of(position, STEP_MAX, LATITUDE_MAX);
            let (low, high) = cell.scores();
            prop_assert!((low..high).contains(&(finest.bits() as f64)));
            prop_assert_eq!(Cell::of(finest.position(), STEP_MAX, LATITUDE_MAX), finest);
            for (east, north) in [(1, 0), (0, 1), (1, 1), (1, -1)] {
                prop_assert_eq!(cell.neighbour(east, north).neighbour(-east, -north), cell);
            }
        }

        #[test]
        fn search_cells_cover_the_shape(
            longitude in -150.0..150.0f64,
            latitude in -70.0..70.0f64,
            reach in 1.0..200_000.0f64,
            east in -1.0..1.0f64,
            north in -1.0..1.0f64
        ) {
            let center = Position {
                longitude,
                latitude,
            };
            for shape in [
                Shape::Circle { radius: reach },
                Shape::Box {
                    width: reach,
                    height: reach / 2.0,
                },
            ] {
                let bounds = shape.bounds(center);
                let position = Position {
                    longitude: longitude + (bounds.east - longitude) * east,
                    latitude: latitude + (bounds.north - latitude) * north,
                };
                if shape.distance(center, position).is_some() {
                    let score = Cell::of(position, STEP_MAX, LATITUDE_MAX).bits() as f64;
                    prop_assert!(
                        shape
                            .cells(center)
                            .iter()
                            .any(|cell| (cell.scores().0..cell.scores().1).contains(&score))
                    );
                }
            }
        }
    }
}
