//! Geospatial searches, which return their results or store them in another key.

use super::super::Call;
use super::grid::{Cell, Position, Shape};
use super::polygon::{Polygon, VERTICES_MAX};
use crate::collection::element::Element;
use crate::collection::order::Direction;
use crate::collection::sorted_set::{Point, SortedSet};
use crate::command::errors;
use crate::shard::{Kind, Shard};
use std::cmp::Ordering;

/// The number of members visited between checks of the `COUNT ... ANY` limit.
const BATCH_MEMBERS: usize = 512;

/// The command variant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `GEOSEARCH`
    Search,
    /// `GEOSEARCHSTORE`
    SearchStore,
    /// `GEORADIUS` or `GEORADIUS_RO`
    Radius { may_store: bool },
    /// `GEORADIUSBYMEMBER`
    RadiusByMember { may_store: bool },
}

impl Form {
    fn is_search(self) -> bool {
        matches!(self, Form::Search | Form::SearchStore)
    }

    fn may_store(self) -> bool {
        matches!(
            self,
            Form::Radius { may_store: true } | Form::RadiusByMember { may_store: true }
        )
    }
}

/// A parsed search request.
#[derive(Default)]
struct Query {
    /// The center of the search. May be `None` if the key is missing.
    center: Option<Position>,
    from_member: bool,
    from_lonlat: bool,
    shape: Option<Shape>,
    /// In place of the center and the shape.
    polygon: Option<Polygon>,
    /// Metres per unit of distance.
    unit: f64,
    with_distance: bool,
    with_hash: bool,
    with_coord: bool,
    nearest_first: Option<bool>,
    /// The maximum number of results, or zero for no limit.
    count: usize,
    any: bool,
    /// The argument index of the destination key.
    destination: Option<usize>,
    store_distances: bool,
}

impl Query {
    /// Replies with an error and returns `None` if the request is invalid.
    fn parse(call: &mut Call<'_, '_>, form: Form, set: Option<SortedSet<'_>>) -> Option<Query> {
        let mut query = Query {
            unit: 1.0,
            ..Query::default()
        };
        let mut index = query.parse_positional(call, form, set)?;
        while index < call.args.len() {
            let left = call.args.len() - index - 1;
            let is = |keyword: &str| call.arg_is(index, keyword);
            if is("WITHDIST") {
                query.with_distance = true;
            } else if is("WITHHASH") {
                query.with_hash = true;
            } else if is("WITHCOORD") {
                query.with_coord = true;
            } else if is("ANY") {
                query.any = true;
            } else if is("ASC") || is("DESC") {
                query.nearest_first = Some(is("ASC"));
            } else if is("COUNT") && left >= 1 {
                index += 1;
                query.count = count_at(call, index)?;
            } else if form.may_store() && left >= 1 && (is("STORE") || is("STOREDIST")) {
                query.store_distances = is("STOREDIST");
                index += 1;
                query.destination = Some(index);
            } else if form == Form::SearchStore && is("STOREDIST") {
                query.store_distances = true;
            } else if form.is_search() {
                index += query.parse_shape(call, index, left, set)?;
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1;
        }
        query.check(call, form)?;
        Some(query)
    }

    /// Parses the positional arguments and returns the index of the first option.
    fn parse_positional(
        &mut self,
        call: &mut Call<'_, '_>,
        form: Form,
        set: Option<SortedSet<'_>>,
    ) -> Option<usize> {
        match form {
            Form::Search => Some(2),
            Form::SearchStore => {
                self.destination = Some(1);
                Some(3)
            }
            Form::Radius { .. } => {
                self.center = Some(call.position_at(2)?);
                self.parse_radius(call, 4)?;
                Some(6)
            }
            Form::RadiusByMember { .. } => {
                // If the key is missing, the member and radius are not parsed.
                if set.is_some() {
                    self.center = Some(member_at(call, 2, set)?);
                    self.parse_radius(call, 3)?;
                }
                Some(5)
            }
        }
    }

    /// Parses the `FROM...` or `BY...` option at `index` and returns the number of values it takes.
    fn parse_shape(
        &mut self,
        call: &mut Call<'_, '_>,
        index: usize,
        left: usize,
        set: Option<SortedSet<'_>>,
    ) -> Option<usize> {
        let is_circle = matches!(self.shape, Some(Shape::Circle { .. }));
        let is_box = matches!(self.shape, Some(Shape::Box { .. }));
        let is_first = !self.from_member && !self.from_lonlat && self.shape.is_none();
        if call.arg_is(index, "BYPOLYGON") && left >= 2 && is_first {
            self.parse_polygon(call, index + 1, left - 1)
        } else if self.polygon.is_some() {
            call.reply.error(errors::SYNTAX);
            None
        } else if call.arg_is(index, "FROMMEMBER") && left >= 1 && !self.from_lonlat {
            if set.is_some() {
                self.center = Some(member_at(call, index + 1, set)?);
            }
            self.from_member = true;
            Some(1)
        } else if call.arg_is(index, "FROMLONLAT") && left >= 2 && !self.from_member {
            self.center = Some(call.position_at(index + 1)?);
            self.from_lonlat = true;
            Some(2)
        } else if call.arg_is(index, "BYRADIUS") && left >= 2 && !is_box {
            self.parse_radius(call, index + 1)?;
            Some(2)
        } else if call.arg_is(index, "BYBOX") && left >= 3 && !is_circle {
            let width = call.fraction_at(index + 1, "ERR need numeric width")?;
            let height = call.fraction_at(index + 2, "ERR need numeric height")?;
            if width < 0.0 || height < 0.0 {
                call.reply.error("ERR height or width cannot be negative");
                return None;
            }
            self.unit = call.unit_at(index + 3)?;
            self.shape = Some(Shape::Box {
                width: width * self.unit,
                height: height * self.unit,
            });
            Some(3)
        } else {
            call.reply.error(errors::SYNTAX);
            None
        }
    }

    /// Parses the count at `index` and the vertices among the `left` arguments after it. Returns
    /// the number of values.
    fn parse_polygon(
        &mut self,
        call: &mut Call<'_, '_>,
        index: usize,
        left: usize,
    ) -> Option<usize> {
        let count = call.small_integer_at(index, Some("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).unwrap_or(0);
        if !(3..=left / 2).contains(&count) {
            call.reply
                .error("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
            return None;
        }
        if count > VERTICES_MAX {
            let error = format!("ERR a polygon is limited to {VERTICES_MAX} vertices");
            call.reply.error(&error);
            return None;
        }
        let vertices = (0..count).map(|vertex| call.position_at(index + 1 + 2 * vertex));
        self.polygon = Some(Polygon::new(vertices.collect::<Option<_>>()?));
        Some(1 + 2 * count)
    }

    fn parse_radius(&mut self, call: &mut Call<'_, '_>, index: usize) -> Option<()> {
        let radius = call.fraction_at(index, "ERR need numeric radius")?;
        if radius < 0.0 {
            call.reply.error("ERR radius cannot be negative");
            return None;
        }
        self.unit = call.unit_at(index + 1)?;
        self.shape = Some(Shape::Circle {
            radius: radius * self.unit,
        });
        Some(())
    }

    /// Rejects invalid combinations of options.
    fn check(&self, call: &mut Call<'_, '_>, form: Form) -> Option<()> {
        let name = || String::from_utf8_lossy(call.args.get(0)).into_owned();
        let needs_shape = form.is_search() && self.polygon.is_none();
        let error = if self.destination.is_some()
            && (self.with_distance || self.with_hash || self.with_coord)
        {
            let what = if form == Form::SearchStore {
                "GEOSEARCHSTORE"
            } else {
                "STORE option in GEORADIUS"
            };
            format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if needs_shape && !self.from_member && !self.from_lonlat {
            format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {}",
                name()
            )
        } else if needs_shape && self.shape.is_none() {
            format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {}",
                name()
            )
        } else if self.any && self.count == 0 {
            "ERR the ANY argument requires COUNT argument".to_string()
        } else {
            return Some(());
        };
        call.reply.error_bytes(error.as_bytes());
        None
    }

    /// The members inside the shape, in the requested order.
    fn find<'s>(&self, set: &SortedSet<'s>) -> Vec<Hit<'s>> {
        if let Some(polygon) = &self.polygon {
            return self.find_in(set, polygon.cells(), |position| polygon.distance(position));
        }
        let (Some(center), Some(shape)) = (self.center, self.shape) else {
            return Vec::new();
        };
        let reach = shape.reach(center);
        self.find_in(set, shape.cells(center), |position| {
            if position.is_within(reach, center) {
                shape.distance(center, position)
            } else {
                None
            }
        })
    }

    /// The members in `cells` that have a distance.
    fn find_in<'s>(
        &self,
        set: &SortedSet<'s>,
        cells: Vec<Cell>,
        distance_to: impl Fn(Position) -> Option<f64>,
    ) -> Vec<Hit<'s>> {
        let limit = if self.any { self.count } else { usize::MAX };
        let mut hits: Vec<Hit<'s>> = Vec::new();
        let mut last = None;
        for (index, cell) in cells.into_iter().enumerate() {
            // On a coarse grid, consecutive neighbours can be the same cell. As in Redis, the first
            // cell is not compared.
            if last == Some(cell) || hits.len() >= limit {
                continue;
            }
            last = (index > 0).then_some(cell);
            let (low, high) = cell.scores();
            let mut ranks = set.places(&[Point::BeforeScore(low), Point::BeforeScore(high)]);
            while !ranks.is_empty() && hits.len() < limit {
                let batch = ranks.start..ranks.end.min(ranks.start + BATCH_MEMBERS);
                ranks.start = batch.end;
                set.visit_stored(batch, Direction::Up, |member, score| {
                    let position = Cell::of_score(score).position();
                    if hits.len() < limit
                        && let Some(distance) = distance_to(position)
                    {
                        hits.push(Hit {
                            member,
                            score,
                            position,
                            distance,
                        });
                    }
                });
            }
        }
        // `COUNT` without `ANY` implies nearest first.
        if let Some(nearest_first) = self
            .nearest_first
            .or((self.count > 0 && !self.any).then_some(true))
        {
            hits.sort_by(|left, right| {
                if nearest_first {
                    left.cmp_distance(right)
                } else {
                    right.cmp_distance(left)
                }
            });
        }
        if self.count > 0 {
            hits.truncate(self.count);
        }
        hits
    }
}

/// A member inside the search area.
struct Hit<'s> {
    member: Element<'s>,
    score: f64,
    position: Position,
    distance: f64,
}

impl Hit<'_> {
    fn cmp_distance(&self, other: &Hit<'_>) -> Ordering {
        self.distance
            .partial_cmp(&other.distance)
            .unwrap_or(Ordering::Equal)
    }
}

/// The position of the member named at `index`.
fn member_at(
    call: &mut Call<'_, '_>,
    index: usize,
    set: Option<SortedSet<'_>>,
) -> Option<Position> {
    let score = set.and_then(|set| set.score(call.args.get(index)));
    if score.is_none() {
        call.reply
            .error("ERR could not decode requested zset member");
    }
    score.map(|score| Cell::of_score(score).position())
}

fn count_at(call: &mut Call<'_, '_>, index: usize) -> Option<usize> {
    let count = call.integer_at(index)?;
    if count <= 0 {
        call.reply.error("ERR COUNT must be > 0");
        return None;
    }
    Some(usize::try_from(count).unwrap_or(usize::MAX))
}

/// `GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX
/// width height unit [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`, or with
/// `BYPOLYGON count (longitude latitude)...` in place of the center and the shape
pub fn geosearch(shard: &mut Shard, call: &mut Call<'_, '_>) {
    search(shard, call, Form::Search);
}

/// `GEOSEARCHSTORE destination source`, followed by the options of `GEOSEARCH` and `[STOREDIST]`
pub fn geosearchstore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    call.key = call.key_at(shard, 2);
    search(shard, call, Form::SearchStore);
}

/// `GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count
/// [ANY]] [ASC | DESC] [STORE key | STOREDIST key]`
pub fn georadius(shard: &mut Shard, call: &mut Call<'_, '_>) {
    search(shard, call, Form::Radius { may_store: true });
}

/// `GEORADIUS_RO`: `GEORADIUS` without `STORE` and `STOREDIST`.
pub fn georadius_ro(shard: &mut Shard, call: &mut Call<'_, '_>) {
    search(shard, call, Form::Radius { may_store: false });
}

/// `GEORADIUSBYMEMBER key member radius unit`, followed by the options of `GEORADIUS`
pub fn georadiusbymember(shard: &mut Shard, call: &mut Call<'_, '_>) {
    search(shard, call, Form::RadiusByMember { may_store: true });
}

/// `GEORADIUSBYMEMBER_RO`: `GEORADIUSBYMEMBER` without `STORE` and `STOREDIST`.
pub fn georadiusbymember_ro(shard: &mut Shard, call: &mut Call<'_, '_>) {
    search(shard, call, Form::RadiusByMember { may_store: false });
}

fn search(shard: &mut Shard, call: &mut Call<'_, '_>, form: Form) {
    if call.sorted_set(shard).is_err() {
        return;
    }
    let set = shard
        .peek_view(call.db, &call.key, Kind::SortedSet, call.now)
        .ok()
        .flatten()
        .map(SortedSet::of);
    let Some(query) = Query::parse(call, form, set) else {
        return;
    };
    let hits = set.map(|set| query.find(&set)).unwrap_or_default();
    match query.destination {
        None => reply_hits(call, &query, &hits),
        Some(index) => {
            let score_of = |hit: &Hit<'_>| {
                if query.store_distances {
                    hit.distance / query.unit
                } else {
                    hit.score
                }
            };
            let mut results: Vec<(f64, Vec<u8>)> = hits
                .iter()
                .map(|hit| (score_of(hit), hit.member.text().to_vec()))
                .collect();
            results.sort_by(|left, right| left.partial_cmp(right).unwrap_or(Ordering::Equal));
            // A cell that was searched twice yields duplicates.
            results.dedup_by(|later, earlier| later.1 == earlier.1);
            let scored: Vec<(&[u8], f64)> = results
                .iter()
                .map(|(score, member)| (&member[..], *score))
                .collect();
            let target = call.key_at(shard, index);
            if !call.may_store_scored(shard, &target, &scored) {
                return;
            }
            shard.store_sorted_set(call.db, &target, &scored, call.now);
            call.reply.integer(scored.len() as i64);
        }
    }
}

fn reply_hits(call: &mut Call<'_, '_>, query: &Query, hits: &[Hit<'_>]) {
    let extras = [query.with_distance, query.with_hash, query.with_coord]
        .into_iter()
        .filter(|with| *with)
        .count();
    call.reply.array(hits.len());
    for hit in hits {
        if extras > 0 {
            call.reply.array(extras + 1);
        }
        call.reply.bulk(&hit.member.text());
        if query.with_distance {
            call.distance(hit.distance / query.unit);
        }
        if query.with_hash {
            call.reply.integer(hit.score as i64);
        }
        if query.with_coord {
            call.coordinates(hit.position);
        }
    }
}
