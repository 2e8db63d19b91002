//! SQL transactions on the versioned store.
