//! Sets: unordered collections of unique members.

mod value;

pub(crate) use value::SetType;

use super::PackLimits;
use super::compact::Compact;
use super::element::Element;
use super::elements::Elements;
use crate::key::KeySeed;
use crate::number::{I64_BYTES_MAX, parse_i64};
use std::collections::HashSet;

/// Searching a pack for one member takes about as long as hashing this many.
const HASHED_RATIO_MAX: usize = 4;

impl PackLimits {
    /// Whether a packed set stays packed with this new member.
    pub(crate) fn admits_member(&self, pack: &Compact<'_>, member: &[u8]) -> bool {
        let (count_max, bytes_max) = self.set;
        let count = pack.len() + 1;
        // Packed members are short or integers, and integers are short too unless the limit is
        // configured very low.
        let others_are_short = || {
            bytes_max >= I64_BYTES_MAX || pack.iter().all(|other| other.text().len() <= bytes_max)
        };
        if count <= count_max && member.len() <= bytes_max && others_are_short() {
            return true;
        }
        // A larger set is packed only if all members are integers, which was checked when it first
        // exceeded `count_max`.
        let others_are_integers =
            || count > count_max + 1 || pack.iter().all(|other| other.integer().is_some());
        count <= self.int_set && parse_i64(member).is_some() && others_are_integers()
    }
}

/// A set operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algebra {
    /// Members of every set.
    Intersection,
    /// Members of any set.
    Union,
    /// Members of the first set and of no other.
    Difference,
}

impl Algebra {
    /// Visits each member of the result once. An intersection stops when `visit` returns false. A
    /// `None` set is empty.
    pub(crate) fn apply(
        self,
        key_seed: &KeySeed,
        sets: &[Option<Elements<'_>>],
        visit: &mut dyn FnMut(Element<'_>) -> bool,
    ) {
        match self {
            Algebra::Intersection => intersect(key_seed, sets, visit),
            Algebra::Union => unite(key_seed, sets, visit),
            Algebra::Difference => subtract(key_seed, sets, visit),
        }
    }
}

fn intersect(
    key_seed: &KeySeed,
    sets: &[Option<Elements<'_>>],
    visit: &mut dyn FnMut(Element<'_>) -> bool,
) {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<_>>>() else {
        return;
    };
    // Probe the other sets for each member of the smallest. The next smallest is the most likely to
    // lack it.
    sets.sort_by_key(Elements::len);
    let Some((smallest, others)) = sets.split_first() else {
        return;
    };
    if let [other] = others
        && !smallest.is_large()
        && !other.is_large()
        && other.len() <= smallest.len() * HASHED_RATIO_MAX
    {
        // A search in a pack is O(n), so two of similar size are joined by hash.
        let mut members = HashSet::with_capacity_and_hasher(other.len(), key_seed.hashing());
        other.visit_members(|member| _ = members.insert(member.smallest()));
        let mut continues = true;
        return smallest.visit_members(|member| {
            continues = continues && (!members.contains(&member.smallest()) || visit(member));
        });
    }
    smallest.visit_until(&mut |member| {
        !others.iter().all(|other| other.contains(member)) || visit(Element::Text(member))
    });
}

fn unite(
    key_seed: &KeySeed,
    sets: &[Option<Elements<'_>>],
    visit: &mut dyn FnMut(Element<'_>) -> bool,
) {
    let capacity = sets.iter().flatten().map(Elements::len).max().unwrap_or(0);
    let mut seen = HashSet::with_capacity_and_hasher(2 * capacity, key_seed.hashing());
    for set in sets.iter().flatten() {
        set.visit_members(|member| {
            if seen.insert(member.smallest()) {
                visit(member);
            }
        });
    }
}

fn subtract(
    key_seed: &KeySeed,
    sets: &[Option<Elements<'_>>],
    visit: &mut dyn FnMut(Element<'_>) -> bool,
) {
    let Some((Some(first), others)) = sets.split_first() else {
        return;
    };
    // Large sets have O(1) lookups. Packed sets are short, so they are merged into one hash set.
    let packed = || others.iter().flatten().filter(|other| !other.is_large());
    let capacity = packed().map(Elements::len).max().unwrap_or(0);
    let mut excluded = HashSet::with_capacity_and_hasher(capacity, key_seed.hashing());
    for other in packed() {
        other.visit_members(|member| {
            excluded.insert(member.smallest());
        });
    }
    let large: Vec<_> = others
        .iter()
        .flatten()
        .filter(|other| other.is_large())
        .collect();
    first.visit_members(|member| {
        let is_in_packed = !excluded.is_empty() && excluded.contains(&member.smallest());
        if !is_in_packed && !large.iter().any(|other| other.contains(&member.text())) {
            visit(member);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::pack::Packer;
    use crate::key::Db;
    use crate::key::KeySeed;
    use crate::shard::Shard;
    use crate::shard::ShardConfig;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const NAMES: [&[u8]; 4] = [b"a", b"b", b"c", b"absent"];

    proptest! {
        #[test]
        fn set_operations_match_model(
            models in prop::collection::vec(prop::collection::btree_set(0..60u32, 1..60), 3),
            asked in prop::collection::vec(0..NAMES.len(), 1..5),
            limit in 1..20usize,
        ) {
            let mut shard = Shard::new(ShardConfig {
                key_seed: KeySeed::new(5),
                chance_seed: 5,
                db_count: 1,
            });
            // Some sets are packed and some are large.
            shard.set_pack_limits(PackLimits {
                set: (20, 64),
                int_set: 20,
                ..PackLimits::default()
            });
            for (name, model) in NAMES.iter().zip(&models) {
                let mut packer = Packer::default();
                model
                    .iter()
                    .for_each(|number| packer.push(number.to_string().as_bytes()));
                shard.put_set(Db(0), &shard.key(name), packer, 1);
            }
            let sets: Vec<_> = asked
                .iter()
                .map(|index| shard.peek_set(Db(0), &shard.key(NAMES[*index]), 1).unwrap())
                .collect();
            let mut wanted = asked
                .iter()
                .map(|index| models.get(*index).cloned().unwrap_or_default());
            let first = wanted.next().unwrap();
            let others: Vec<BTreeSet<u32>> = wanted.collect();
            for algebra in [Algebra::Intersection, Algebra::Union, Algebra::Difference] {
                let expected = others
                    .iter()
                    .fold(first.clone(), |all, other| match algebra {
                        Algebra::Intersection => &all & other,
                        Algebra::Union => &all | other,
                        Algebra::Difference => &all - other,
                    });
                let mut visited = Vec::new();
                algebra.apply(shard.key_seed(), &sets, &mut |member| {
                    visited.push(member.integer().unwrap() as u32);
                    true
                });
                visited.sort();
                prop_assert_eq!(
                    visited,
                    expected.iter().copied().collect::<Vec<_>>(),
                    "{:?}",
                    algebra
                );
            }
            let mut count = 0;
            Algebra::Intersection.apply(shard.key_seed(), &sets, &mut |_| {
                count += 1;
                count < limit
            });
            prop_assert_eq!(
                count,
                limit.min(others.iter().fold(first, |all, other| &all & other).len())
            );
        }
    }
}
