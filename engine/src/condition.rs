//! A flag that any core can hold, and that clears itself.

use std::sync::Arc;

/// A server-wide condition that is true while any clone of it exists.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condition(Arc<()>);

impl Condition {
    #[inline]
    pub(crate) fn is_held(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
