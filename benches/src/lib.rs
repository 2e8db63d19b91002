//! Microbenchmarks for the RESP codec, hash table and SPSC queue, an instruction counter, and the
//! `floor` baseline server.
