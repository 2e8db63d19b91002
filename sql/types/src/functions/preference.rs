//! Whether a regular expression prefers its longest or its shortest match, by PostgreSQL's rules.

#[derive(Clone, Copy, Default)]
pub(super) struct Preference {
    /// `None` if the expression has only one length.
    lazy: Option<bool>,
    /// Whether it has both lazy and greedy parts.
    pub(super) mixed: bool,
}

impl Preference {
    /// That of a sequence. Its first part with a preference decides.
    pub(super) fn then(self, next: Self) -> Self {
        let conflict = self
            .lazy
            .zip(next.lazy)
            .is_some_and(|(first, second)| first != second);
        Self {
            lazy: self.lazy.or(next.lazy),
            mixed: self.mixed || next.mixed || conflict,
        }
    }

    /// That of a choice between two branches, which is always greedy.
    pub(super) fn or(self, other: Self) -> Self {
        let greedy = Self {
            lazy: Some(false),
            mixed: false,
        };
        greedy.then(self).then(other)
    }

    /// That of an atom with a quantifier, which outranks it unless the count is fixed.
    pub(super) fn repeated(self, quantifier: &str) -> Self {
        let (min, max) = bounds(quantifier);
        if max == "0" {
            return Self::default();
        }
        let is_fixed = min == max && !quantifier.contains(',');
        let lazy = (!is_fixed).then(|| quantifier[1..].ends_with('?'));
        Self { lazy, mixed: false }.then(self)
    }

    pub(super) fn is_lazy(self) -> bool {
        self.lazy == Some(true)
    }
}

pub(super) fn is_quantifier(token: &str) -> bool {
    token.starts_with(['*', '+', '?', '{'])
}

/// A quantifier's least and greatest count. The second is empty if there is no limit.
pub(super) fn bounds(quantifier: &str) -> (&str, &str) {
    let counts = match &quantifier[..1] {
        "*" => "0,",
        "+" => "1,",
        "?" => "0,1",
        _ => quantifier.trim_matches(['{', '}', '?']),
    };
    counts.split_once(',').unwrap_or((counts, counts))
}
