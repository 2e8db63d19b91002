//! Error messages shared by several commands. Clients match them byte for byte, so they must not
//! change.

/// The arguments do not match the command's syntax.
pub const SYNTAX: &str = wire::error::SYNTAX;
/// The value is not an integer, or does not fit in 64 bits.
pub const NOT_INTEGER: &str = wire::error::NOT_INTEGER;
/// The integer does not fit in 32 bits.
pub const NOT_INT32: &str = wire::error::NOT_INT32;
/// A non-negative count was expected.
pub const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";
/// A floating-point number was expected.
pub const NOT_FLOAT: &str = "ERR value is not a valid float";
/// The key holds a value of the wrong type.
pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
/// The result would exceed the maximum bulk string length.
pub const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
/// A required key, such as the source of a rename, does not exist.
pub const NO_SUCH_KEY: &str = "ERR no such key";
/// The source and destination are the same key.
pub const SAME_OBJECT: &str = "ERR source and destination objects are the same";
/// The database index is out of range.
pub const DB_OUT_OF_RANGE: &str = wire::error::DB_OUT_OF_RANGE;
/// A bit offset is negative, not an integer, or past the maximum string length.
pub const BIT_OFFSET: &str = "ERR bit offset is not an integer or out of range";
/// A collection is too large to be exported from its shard as a single record.
pub const TOO_LONG_TO_CARRY: &str =
    "ERR a collection of more than 768 MiB cannot be copied, renamed, moved or dumped";
