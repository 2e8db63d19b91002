//! Shares each event-loop iteration fairly between namespaces.

use super::REQUESTS_PER_RUN_MAX;
use shards::Db;

/// Requests per namespace and iteration when several namespaces have input. Every connection still
/// gets at least one.
const REQUESTS_PER_NAMESPACE: usize = 1024;

/// The namespaces with input, and their numbers of active connections.
#[derive(Debug, Default)]
pub(super) struct Tenants(Vec<(Db, usize)>);

impl Tenants {
    /// Counts a connection with input.
    #[inline]
    pub(super) fn note(&mut self, db: Db) {
        match self.0.iter_mut().find(|(known, _)| *known == db) {
            Some((_, count)) => *count += 1,
            None => self.0.push((db, 1)),
        }
    }

    /// The request limit for one connection of this namespace.
    pub(super) fn requests_max(&self, db: Db) -> usize {
        if self.0.len() <= 1 {
            return REQUESTS_PER_RUN_MAX;
        }
        let count = self
            .0
            .iter()
            .find(|(known, _)| *known == db)
            .map_or(1, |(_, count)| *count);
        (REQUESTS_PER_NAMESPACE / count).clamp(1, REQUESTS_PER_RUN_MAX)
    }

    /// Resets for the next batch.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_tenant_gets_the_whole_iteration_and_several_share_it() {
        let mut tenants = Tenants::default();
        let noted =
            |tenants: &mut Tenants, db, count| (0..count).for_each(|_| tenants.note(Db(db)));
        noted(&mut tenants, 0, 50);
        assert_eq!(tenants.requests_max(Db(0)), REQUESTS_PER_RUN_MAX);
        noted(&mut tenants, 1, 1);
        assert_eq!(
            (tenants.requests_max(Db(0)), tenants.requests_max(Db(1))),
            (20, 1024)
        );
        noted(&mut tenants, 2, 5000);
        assert_eq!(tenants.requests_max(Db(2)), 1, "nobody is left out");
        tenants.clear();
        assert_eq!(tenants.requests_max(Db(0)), REQUESTS_PER_RUN_MAX);
    }
}
