//! Distinguishes a user from earlier ones with the same name, across restarts and on every node.
//!
//! SQL stores privileges by name in its own catalogs, which a deletion cannot reach. It compares
//! generations to find those of a deleted user. A name's generation is the number of its last
//! deletion among all deletions of users, or zero.

use super::Users;
use super::records::USER;
use shards::system::Records;
use std::sync::Arc;

/// How many unused names keep their generation. The oldest are forgotten first, and those of
/// existing users never.
const UNUSED_NAMES_MAX: usize = 10_000;

impl Users {
    /// It rises whenever a user with this name is deleted.
    pub fn generation(&self, name: &[u8]) -> u64 {
        self.generations.get(name).copied().unwrap_or(0)
    }

    /// Gives a new generation to the names of the users that `before` has and these lack.
    pub fn advance_generations(&mut self, before: &Users) {
        self.advance_missing(before.by_name.keys().map(|name| &**name));
    }

    /// Like [`Users::advance_generations`], for the users in system records.
    pub fn advance_generations_since(&mut self, before: &Records) {
        self.advance_missing(before.keys().filter_map(|record| record.strip_prefix(USER)));
    }

    fn advance_missing<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>) {
        let deleted: Vec<Box<[u8]>> = names
            .filter(|name| !self.by_name.contains_key(*name))
            .map(Box::from)
            .collect();
        if deleted.is_empty() {
            return;
        }
        let generations = Arc::make_mut(&mut self.generations);
        let next = generations
            .values()
            .max()
            .map_or(1, |last| last.saturating_add(1));
        generations.extend(deleted.into_iter().zip(next..=u64::MAX));

        let is_unused = |name: &[u8]| !self.by_name.contains_key(name);
        let mut unused: Vec<u64> = generations
            .iter()
            .filter(|(name, _)| is_unused(name))
            .map(|(_, generation)| *generation)
            .collect();
        if unused.len() > UNUSED_NAMES_MAX {
            let excess = unused.len() - UNUSED_NAMES_MAX;
            let oldest_retained = *unused.select_nth_unstable(excess).1;
            generations
                .retain(|name, generation| *generation >= oldest_retained || !is_unused(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Defaults;

    fn create_and_delete(users: &mut Users, names: &[String]) {
        for name in names {
            users
                .set(name.as_bytes(), &[], Defaults::default())
                .unwrap();
        }
        let before = users.clone();
        for name in names {
            users.remove(name.as_bytes());
        }
        users.advance_generations(&before);
    }

    #[test]
    fn each_deletion_starts_a_generation_that_is_persisted() {
        let mut users = Users::unprotected();
        for expected in [1, 2] {
            create_and_delete(&mut users, &["app".to_owned()]);
            let restored = Users::unprotected()
                .with_records(&users.records(None))
                .unwrap();
            assert_eq!(restored.generation(b"app"), expected);
            assert_eq!(restored.generation(b"default"), 0);
        }
    }

    #[test]
    fn only_the_oldest_unused_names_are_forgotten() {
        let mut users = Users::unprotected();
        create_and_delete(&mut users, &["reused".to_owned(), "oldest".to_owned()]);
        users.set(b"reused", &[], Defaults::default()).unwrap();
        let later: Vec<_> = (0..UNUSED_NAMES_MAX)
            .map(|number| format!("user{number}"))
            .collect();
        create_and_delete(&mut users, &later);
        assert_eq!(users.generation(b"oldest"), 0);
        assert_ne!(users.generation(b"reused"), 0);
        assert_eq!(users.generations.len(), UNUSED_NAMES_MAX + 1);
    }
}
