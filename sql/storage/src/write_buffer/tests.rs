//! Compares a buffer that spills every few writes with copies of whole maps.

use super::*;
use crate::Place;
use sql_types::MemoryPool;
use std::collections::BTreeMap;

type Writes = BTreeMap<Bytes, Option<Bytes>>;

fn put(buffer: &mut WriteBuffer, key: &'static str, value: Option<&'static str>) {
    buffer.write(key.into(), value.map(Bytes::from)).unwrap();
}

fn get(buffer: &WriteBuffer, key: &[u8], view: View) -> Option<Option<Bytes>> {
    buffer.get(key, view).unwrap()
}

#[test]
fn a_statement_does_not_see_its_own_writes() {
    let mut buffer = WriteBuffer::default();
    put(&mut buffer, "a", Some("1"));
    buffer.publish();
    put(&mut buffer, "a", None);
    assert_eq!(
        [View::Statement, View::Latest].map(|view| get(&buffer, b"a", view)),
        [Some(Some("1".into())), Some(None)]
    );
    buffer.undo_statement();
    assert_eq!(get(&buffer, b"a", View::Latest), Some(Some("1".into())));
}

#[test]
fn a_savepoint_can_be_restored_repeatedly() {
    let mut buffer = WriteBuffer::default();
    put(&mut buffer, "a", Some("1"));
    let mark = buffer.savepoint();
    for _ in 0..2 {
        ["a", "b"]
            .into_iter()
            .for_each(|key| put(&mut buffer, key, Some("2")));
        buffer.publish();
        buffer.roll_back(mark).unwrap();
        assert_eq!(
            [b"a", b"b"].map(|key| get(&buffer, key, View::Latest)),
            [Some(Some("1".into())), None]
        );
    }
}

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    /// In one of three tables, of which the last is in another store.
    fn key(&mut self) -> Bytes {
        let tables = [7, 8, Place::other(3).storage(9)];
        key(tables[self.below(3) as usize], self.below(150))
    }
}

fn key(table: u32, number: u64) -> Bytes {
    let key = [&table.to_be_bytes()[..], &number.to_be_bytes()];
    key.concat().into()
}

fn read(buffer: &WriteBuffer, span: Span<'_>, view: View) -> Vec<(Bytes, Option<Bytes>)> {
    let mut merge = Merge::new(span);
    buffer.add_to(&mut merge, span, view).unwrap();
    let mut writes = Vec::new();
    while let Some((key, value)) = merge.current() {
        let value = value.map(Bytes::copy_from_slice);
        writes.push((Bytes::copy_from_slice(key), value));
        merge.advance().unwrap();
    }
    writes
}

fn compare(buffer: &WriteBuffer, view: View, expected: &Writes, random: &mut Random) {
    let key = random.key();
    assert_eq!(get(buffer, &key, view), expected.get(&key).cloned());

    let other = random.key();
    let range = KeyRange {
        start: key.clone().min(other.clone()),
        end: key.max(other),
    };
    let within = expected.range::<Bytes, _>(&range.start..&range.end);
    let mut within = Vec::from_iter(within.map(|(key, value)| (key.clone(), value.clone())));
    assert!(within.is_empty() || buffer.overlaps(&range));
    let reverse = random.below(2) == 0;
    if reverse {
        within.reverse();
    }
    assert_eq!(read(buffer, Span::new(&range, reverse), view), within);
}

#[test]
fn spilling_changes_no_view_savepoint_or_nested_statement() {
    for seed in 0..12 {
        let mut random = Random(seed);
        let pool = MemoryPool::new(1 << 30);
        let memory = pool.memory("", 16 << 10);
        let mut buffer = WriteBuffer::default();
        buffer.limit_statement(&memory);
        // What each view sees.
        let mut published = Writes::new();
        let mut latest = Writes::new();
        let mut savepoints = Vec::new();
        let mut nested = Vec::new();
        for step in 0..400_u32 {
            match random.below(12) {
                0 | 1 => {
                    buffer.publish();
                    published = latest.clone();
                }
                2 if nested.is_empty() => {
                    savepoints.push((buffer.savepoint(), latest.clone()));
                    published = latest.clone();
                }
                3 if nested.is_empty() && !savepoints.is_empty() => {
                    savepoints.truncate(1 + random.below(savepoints.len() as u64) as usize);
                    let (mark, saved) = savepoints.last().unwrap();
                    buffer.roll_back(*mark).unwrap();
                    published = saved.clone();
                    latest = saved.clone();
                }
                4 if nested.is_empty() => {
                    buffer.undo_statement();
                    latest = published.clone();
                }
                5 if nested.len() < 2 => {
                    nested.push((buffer.nest(), published.clone(), latest.clone()));
                    published = latest.clone();
                }
                6 | 7 => {
                    if let Some((mark, outer_published, outer_latest)) = nested.pop() {
                        let rolls_back = random.below(3) == 0;
                        buffer.unnest(rolls_back.then_some(mark));
                        published = outer_published;
                        if rolls_back {
                            latest = outer_latest;
                        }
                    }
                }
                _ => {
                    for _ in 0..random.below(20) {
                        let key = random.key();
                        let value = (random.below(4) > 0).then(|| step.to_string().into());
                        buffer.write(key.clone(), value.clone()).unwrap();
                        latest.insert(key, value);
                    }
                }
            }
            compare(&buffer, View::Statement, &published, &mut random);
            compare(&buffer, View::Latest, &latest, &mut random);
            if step % 16 == 0 {
                let copy = buffer.copy_published();
                compare(&copy, View::Latest, &published, &mut random);
            }
            assert!(buffer.resident_bytes() <= resident_bytes_max(&memory));
        }
        assert!(buffer.file.is_some());

        nested.iter().for_each(|_| buffer.unnest(None));
        let mut committed = Vec::new();
        for (place, own) in buffer.split(&[]) {
            let writes = read(&own, Span::ALL, View::Latest);
            assert!(writes.iter().all(|(key, _)| Place::of(key) == place));
            committed.extend(writes);
        }
        assert_eq!(committed, Vec::from_iter(latest));
        assert_eq!(pool.used(), 0);
    }
}

#[test]
fn a_full_disk_fails_the_statement_and_keeps_earlier_writes() {
    let mut buffer = WriteBuffer::default();
    buffer.limit_statement(&MemoryPool::new(1 << 30).memory("", 16 << 10));
    let value = Some(Bytes::from(vec![0; 1000]));
    for number in 0..100 {
        buffer.write(key(7, number), value.clone()).unwrap();
    }
    buffer.publish();

    let mut writes = (100..10_000).map(|number| buffer.write(key(7, number), value.clone()));
    let error = writes.find_map(Result::err).unwrap();
    assert_eq!(error.code, sqlstate::CONFIGURATION_LIMIT_EXCEEDED);
    buffer.undo_statement();
    assert_eq!(read(&buffer, Span::ALL, View::Latest).len(), 100);
    for number in 100..200 {
        buffer.write(key(7, number), value.clone()).unwrap();
    }
}
