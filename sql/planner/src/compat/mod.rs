//! The released API.

mod syntax;

pub use self::syntax::*;
