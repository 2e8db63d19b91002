//! GEO fields: points, distances, and the keys that order points so that a circle is a few ranges.

use crate::args::{number, parse_number};
use std::ops::RangeInclusive;
use store::{Args, Error, Result};

/// The radius that Redis uses.
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
/// Points are ordered by bands of latitude, and by longitude within a band.
const BANDS_PER_DEGREE: f64 = 10.0;
/// A circle that spans more bands reads them at all longitudes.
const BANDS_MAX: u64 = 64;
/// Covers rounding errors in a circle's bounds.
const MARGIN_DEGREES: f64 = 1e-6;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    longitude: f64,
    latitude: f64,
}

impl Point {
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Point> {
        (longitude.abs() <= 180.0 && latitude.abs() <= 90.0).then_some(Point {
            longitude,
            latitude,
        })
    }

    /// Parses `longitude,latitude`. A space may replace the comma.
    pub(crate) fn parse(text: &[u8]) -> Option<Point> {
        let mut numbers = text
            .split(|byte| b", ".contains(byte))
            .filter(|part| !part.is_empty())
            .map(parse_number);
        Point::new(numbers.next()??, numbers.next()??).filter(|_| numbers.next().is_none())
    }

    pub(crate) fn encode(self) -> impl Iterator<Item = u8> {
        [self.longitude, self.latitude]
            .into_iter()
            .flat_map(f64::to_le_bytes)
    }

    /// Decodes consecutive results of [`Point::encode`].
    pub(crate) fn decode_all(bytes: &[u8]) -> impl Iterator<Item = Point> {
        let pairs = bytes
            .as_chunks::<8>()
            .0
            .as_chunks::<2>()
            .0
            .iter()
            .map(|pair| pair.map(f64::from_le_bytes));
        pairs.map(|[longitude, latitude]| Point {
            longitude,
            latitude,
        })
    }

    pub(crate) fn key(self) -> u64 {
        key(band(self.latitude), self.longitude)
    }

    /// The haversine distance.
    pub(crate) fn meters_to(self, other: Point) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let scale = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude - other.latitude)
            + scale * haversine(self.longitude - other.longitude);
        2.0 * EARTH_RADIUS_METERS * sum.min(1.0).sqrt().asin()
    }
}

fn band(latitude: f64) -> u64 {
    ((latitude.clamp(-90.0, 90.0) + 90.0) * BANDS_PER_DEGREE) as u64
}

fn key(band: u64, longitude: f64) -> u64 {
    (band << 32) | ((longitude + 180.0) * 1e7) as u64
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Circle {
    center: Point,
    meters: f64,
}

impl std::fmt::Display for Circle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:.6},{:.6} --> {:.6} m",
            self.center.longitude, self.center.latitude, self.meters
        )
    }
}

impl Circle {
    /// Parses `longitude latitude radius unit`.
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Circle> {
        let center = Point::new(
            number(args, "the longitude")?,
            number(args, "the latitude")?,
        );
        let center = center.ok_or_else(|| {
            Error::syntax(
                "Invalid GeoFilter lat/lon: the longitude must be within ±180, and the latitude \
                 within ±90",
            )
        })?;
        let radius = number(args, "the radius")?;
        match UNITS.into_iter().find(|(name, _)| args.keyword(name)) {
            Some(_) if radius < 0.0 => {
                Err(Error::syntax("Invalid GeoFilter radius: it is negative"))
            }
            Some((_, meters)) => Ok(Circle {
                center,
                meters: radius * meters,
            }),
            None => Err(Error::syntax(
                "Invalid GeoFilter unit: expected m, km, mi or ft",
            )),
        }
    }

    pub(crate) fn contains(self, point: Point) -> bool {
        self.center.meters_to(point) <= self.meters
    }

    /// Ranges that contain the [`Point::key`] of every point in the circle.
    pub(crate) fn key_ranges(self) -> Vec<RangeInclusive<u64>> {
        let Point {
            longitude,
            latitude,
        } = self.center;
        let height = (self.meters / EARTH_RADIUS_METERS).to_degrees() + MARGIN_DEGREES;
        let south = band(latitude - height);
        let north = band(latitude + height);
        if north - south >= BANDS_MAX || latitude.abs() + height >= 89.0 {
            let all_longitudes = key(south, -180.0)..=key(north, 180.0);
            return vec![all_longitudes];
        }
        let width = (height.to_radians().sin() / latitude.to_radians().cos())
            .asin()
            .to_degrees();
        // A circle that crosses the antimeridian continues on the other side.
        let spans = [-360.0, 0.0, 360.0].map(|shift| {
            (
                (longitude - width + shift).max(-180.0),
                (longitude + width + shift).min(180.0),
            )
        });
        let spans = spans.into_iter().filter(|(west, east)| west <= east);
        spans
            .flat_map(|(west, east)| {
                (south..=north).map(move |band| key(band, west)..=key(band, east))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Rng;

    #[test]
    fn key_ranges_cover_the_circle() {
        let mut rng = Rng(7);
        for _ in 0..5000 {
            let mut near = |center: f64, spread: f64| {
                center + spread * (rng.below(2001) as f64 / 1000.0 - 1.0)
            };
            let center = Point {
                longitude: near(0.0, 180.0),
                latitude: near(0.0, 90.0),
            };
            let spread = 10_f64.powf(near(-0.5, 2.5));
            let longitude = (near(center.longitude, spread) + 180.0).rem_euclid(360.0) - 180.0;
            let point = Point {
                longitude,
                latitude: near(center.latitude, spread / 4.0).clamp(-90.0, 90.0),
            };
            let circle = Circle {
                center,
                meters: center.meters_to(point),
            };
            assert!(
                circle
                    .key_ranges()
                    .iter()
                    .any(|range| range.contains(&point.key())),
                "{circle:?} {point:?}"
            );
        }
    }
}
