//! Seeded tests of whole servers. They are one program, because each program compiles and links its
//! own copy of shared code.

mod crash;
mod detection;
mod history;
mod injected_bugs;
mod model;
mod replica_set;
mod seeds;
