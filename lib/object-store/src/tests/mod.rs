//! Transfers and identities, against a local stand-in.
//!
//! The stand-in is also each bucket's proxy, so a client that fell back to a default address could
//! reach nothing else.

mod identities;
mod stand_in;
mod transfers;
mod variables;
