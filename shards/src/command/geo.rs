//! Geospatial commands. An index is a sorted set whose scores are geohash cells (see `grid`).
//! Searches are in `search`.

mod grid;
mod polygon;
pub mod search;

use super::sorted_sets::{AddOptions, put_scored};
use super::{Call, errors};
use crate::number::fixed_text;
use crate::shard::Shard;
use grid::{Cell, LATITUDE_MAX, LONGITUDE_MAX, Position, STEP_MAX};
use wire::Proto;

/// Metres per unit, by case-insensitive unit name.
const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];

impl Call<'_, '_> {
    /// Parses the longitude at `index` and the latitude after it. Replies with an error and returns
    /// `None` if they are invalid.
    fn position_at(&mut self, index: usize) -> Option<Position> {
        let longitude = self.fraction_at(index, errors::NOT_FLOAT)?;
        let latitude = self.fraction_at(index + 1, errors::NOT_FLOAT)?;
        if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
            self.reply.error(&format!(
                "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
            ));
            return None;
        }
        Some(Position {
            longitude,
            latitude,
        })
    }

    /// Parses the unit at `index` and returns its length in metres. Replies with an error and
    /// returns `None` if it is unknown.
    fn unit_at(&mut self, index: usize) -> Option<f64> {
        let unit = UNITS
            .into_iter()
            .find(|(name, _)| self.arg_is(index, name))
            .map(|(_, metres)| metres);
        if unit.is_none() {
            self.reply
                .error("ERR unsupported unit provided. please use M, KM, FT, MI");
        }
        unit
    }

    /// Replies with a distance to four decimal places.
    fn distance(&mut self, distance: f64) {
        self.reply.bulk(&fixed_text::<4>(distance));
    }

    /// Replies with a longitude and a latitude.
    fn coordinates(&mut self, position: Position) {
        self.reply.array(2);
        for degrees in [position.longitude, position.latitude] {
            let mut text = fixed_text::<17>(degrees);
            while text.pop_if(|byte| *byte == b'0').is_some() {}
            text.pop_if(|byte| *byte == b'.');
            match self.reply.proto() {
                Proto::Resp2 => self.reply.bulk(&text),
                Proto::Resp3 => {
                    self.reply.raw(b",");
                    self.reply.raw(&text);
                    self.reply.raw(b"\r\n");
                }
            }
        }
    }
}

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]`
pub fn geoadd(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let mut options = AddOptions::default();
    let mut index = 2;
    while index < call.args.len() {
        let option = match () {
            () if call.arg_is(index, "NX") => &mut options.only_new,
            () if call.arg_is(index, "XX") => &mut options.only_existing,
            () if call.arg_is(index, "CH") => &mut options.count_changed,
            () => break,
        };
        *option = true;
        index += 1;
    }
    let arg_count = call.args.len() - index;
    if arg_count == 0 || !arg_count.is_multiple_of(3) || (options.only_new && options.only_existing)
    {
        return call.reply.error(errors::SYNTAX);
    }
    let mut scored = Vec::with_capacity(arg_count / 3);
    for index in (index..call.args.len()).step_by(3) {
        let Some(position) = call.position_at(index) else {
            return;
        };
        scored.push((
            Cell::of(position, STEP_MAX, LATITUDE_MAX).bits() as f64,
            call.args.get(index + 2),
        ));
    }
    put_scored(shard, call, &options, &scored);
}

/// `GEODIST key member1 member2 [M | KM | FT | MI]`
pub fn geodist(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let unit = match call.args.len() {
        4 => Some(1.0),
        5 => call.unit_at(4),
        _ => return call.reply.error(errors::SYNTAX),
    };
    let Some(unit) = unit else { return };
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    let positions = [2, 3].map(|index| {
        set.and_then(|set| set.score(call.args.get(index)))
            .map(|score| Cell::of_score(score).position())
    });
    match positions {
        [Some(from), Some(to)] => call.distance(grid::distance(from, to) / unit),
        _ => call.reply.null(),
    }
}

/// `GEOPOS key [member ...]`
pub fn geopos(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    call.reply.array(call.args.len() - 2);
    for member in call.args.iter_from(2) {
        match set.and_then(|set| set.score(member)) {
            Some(score) => call.coordinates(Cell::of_score(score).position()),
            None => call.reply.null_array(),
        }
    }
}

/// `GEOHASH key [member ...]`
pub fn geohash(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    call.reply.array(call.args.len() - 2);
    for member in call.args.iter_from(2) {
        match set.and_then(|set| set.score(member)) {
            Some(score) => call.reply.bulk(&geohash_text(Cell::of_score(score))),
            None => call.reply.null(),
        }
    }
}

/// The standard 11-character geohash of a cell. Unlike scores, it covers latitudes up to the poles.
/// There are too few bits for the last character, which is always `0`.
fn geohash_text(cell: Cell) -> [u8; 11] {
    const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let bits = Cell::of(cell.position(), STEP_MAX, 90.0).bits();
    let mut geohash_text = [ALPHABET[0]; 11];
    for (index, digit) in geohash_text[..10].iter_mut().enumerate() {
        *digit = ALPHABET[(bits >> (52 - 5 * (index + 1))) as usize % ALPHABET.len()];
    }
    geohash_text
}
