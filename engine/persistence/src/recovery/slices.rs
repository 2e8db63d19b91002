//! Divides the bytes that recovery loads into slices, between which the event loop runs.

use shards::Shard;
use shards::wal::LogError;

/// About a millisecond of work.
const SLICE_BYTES: usize = 128 * 1024;
/// A compressed slice may hold hundreds of times its size, so a shard that spills checks its memory
/// at this interval.
const SPILL_CHECK_BYTES: usize = 512;

/// Passes the first slice of `bytes` to `load`, and returns its length. The slice ends early if
/// memory must wait for spilling.
pub(super) fn load_slice(
    bytes: &[u8],
    shard: &mut Shard,
    mut load: impl FnMut(&[u8], &mut Shard) -> Result<(), LogError>,
) -> (Result<(), LogError>, usize) {
    let mut len = 0;
    for piece in bytes[..bytes.len().min(SLICE_BYTES)].chunks(if shard.spills() {
        SPILL_CHECK_BYTES
    } else {
        SLICE_BYTES
    }) {
        len += piece.len();
        let result = load(piece, shard);
        if result.is_err() || shard.is_spill_behind() {
            return (result, len);
        }
    }
    (Ok(()), len)
}
