//! The rule that divides a fixed limit among tenants. `shards::share` keeps accounts with it.

/// A limit for one tenant, and a reserve on top of it for the others.
///
/// A tenant's fraction of `each` may not exceed the fraction of `reserve` that stays free. A lone
/// tenant therefore reaches `each` exactly, and every further tenant leaves part of what it found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    each: usize,
    reserve: usize,
}

impl Limit {
    /// Up to `each` for one tenant, and an eighth more for the others.
    pub const fn per_tenant(each: usize) -> Limit {
        Limit {
            each,
            reserve: each.div_ceil(8),
        }
    }

    /// For a resource whose single requests can exceed the usual reserve.
    pub const fn with_reserve(each: usize, reserve: usize) -> Limit {
        Limit { each, reserve }
    }

    /// Never more than `total` in all, of which one tenant leaves a sixteenth.
    pub const fn within(total: usize) -> Limit {
        Limit {
            each: total - total / 16,
            reserve: total / 16,
        }
    }

    /// The most that one tenant can hold.
    pub const fn each(self) -> usize {
        self.each
    }

    /// Whether a tenant that holds `held` of the `used` units may take `amount` more. Its first
    /// request only has to fit.
    pub fn admits(self, held: usize, used: usize, amount: usize) -> bool {
        let Some(free) = (self.each + self.reserve).checked_sub(used.saturating_add(amount)) else {
            return false;
        };
        (held == 0 && amount <= self.each)
            || (held + amount) as u128 * self.reserve as u128 <= self.each as u128 * free as u128
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What tenants get that each take as much as they can, one after another.
    fn greedy<const TENANTS: usize>(limit: Limit) -> [usize; TENANTS] {
        let mut used = 0;
        [0; TENANTS].map(|_| {
            let held = (0..)
                .find(|held| !limit.admits(*held, used + held, 1))
                .unwrap();
            used += held;
            held
        })
    }

    #[test]
    fn a_lone_tenant_gets_the_whole_limit_and_leaves_room() {
        for each in 1..300 {
            let [first, second] = greedy(Limit::per_tenant(each));
            assert!(first == each && second > 0, "{each}: {first}, {second}");
        }
        assert_eq!(greedy(Limit::per_tenant(4096)), [4096, 455, 50, 6, 1, 0]);
    }

    #[test]
    fn a_total_is_never_exceeded() {
        assert_eq!(greedy(Limit::within(10_000)), [9375, 585, 37, 2, 1, 0]);
        assert_eq!(greedy(Limit::within(10)), [10, 0]);
        assert!(!Limit::within(100).admits(0, 1, usize::MAX));
    }
}
