//! A connection's input buffer. Consuming from the front does not move the remaining bytes.

/// A request gets its whole buffer once one part in this many has arrived, if at most
/// `EARLY_GROWTH_BYTES_MAX` are missing.
const EARLY_GROWTH_FACTOR: usize = 16;
const EARLY_GROWTH_BYTES_MAX: usize = 1 << 20;

/// Space after a large argument, for the short ones that usually follow.
const TAIL_BYTES: usize = 96;

/// A contiguous byte queue.
#[derive(Debug, Default)]
pub struct ReadBuffer {
    bytes: Vec<u8>,
    /// The offset of the first unconsumed byte.
    from: u32,
    /// The capacity was reserved for a declared length. Pages that no input has reached yet take no
    /// memory.
    is_reserved: bool,
    /// Arrival time of the oldest byte, on the request timing clock.
    pub came_ns: u64,
}

impl ReadBuffer {
    /// Wraps existing bytes.
    pub fn of(bytes: Vec<u8>) -> ReadBuffer {
        ReadBuffer {
            bytes,
            from: 0,
            is_reserved: false,
            came_ns: 0,
        }
    }

    /// The unconsumed bytes.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[self.from as usize..]
    }

    /// Records the arrival time of input about to be appended.
    pub fn note_arrival(&mut self, now_ns: u64) {
        if self.is_empty() {
            self.came_ns = now_ns;
        }
    }

    /// The number of unconsumed bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() - self.from as usize
    }

    /// Whether nothing is left.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of memory held.
    #[inline]
    pub fn capacity(&self) -> usize {
        let touched = if self.is_reserved {
            self.bytes.len() + EARLY_GROWTH_BYTES_MAX
        } else {
            usize::MAX
        };
        self.bytes.capacity().min(touched)
    }

    /// How many bytes can be appended without moving any.
    pub(crate) fn spare_capacity(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Appends bytes, compacting when capacity runs out. On average a byte moves at most twice, and
    /// capacity stays within twice the peak length.
    pub fn extend(&mut self, more: &[u8]) {
        let needed = self.len() + more.len();
        if self.from > 0 && self.bytes.len() + more.len() > self.bytes.capacity() {
            if needed <= self.bytes.capacity() / 2 {
                self.bytes.drain(..self.from as usize);
            } else {
                let mut bytes = Vec::with_capacity(2 * needed);
                bytes.extend_from_slice(self.as_slice());
                self.bytes = bytes;
            }
            self.from = 0;
        }
        self.bytes.extend_from_slice(more);
    }

    /// Call before appending `more` bytes of a request of at least `wanted` bytes. Makes the final
    /// growth early and exact, because each doubling copies the buffer.
    pub fn grow_towards(&mut self, wanted: usize, more: usize) {
        let needed = self.bytes.len() + more;
        let allowed = (EARLY_GROWTH_FACTOR * needed)
            .min(needed + EARLY_GROWTH_BYTES_MAX)
            .max(2 * needed);
        if self.from == 0
            && (self.bytes.capacity() + 1..=wanted).contains(&needed)
            && wanted < allowed
        {
            self.bytes.reserve_exact(wanted - self.bytes.len());
        } else if self.from == 0 {
            self.bytes.reserve(more);
        }
    }

    /// Makes space for at least `more` bytes of a request of `wanted` bytes that ends in a large
    /// argument. The capacity grows in steps of `EARLY_GROWTH_FACTOR` that end at the request's
    /// size, so at most about one byte in fifteen is moved.
    pub(crate) fn reserve_towards(&mut self, wanted: usize, more: usize) {
        if self.spare_capacity() >= more {
            return;
        }
        let needed = self.len() + more;
        let mut capacity = wanted + TAIL_BYTES;
        while capacity / EARLY_GROWTH_FACTOR >= needed {
            capacity /= EARLY_GROWTH_FACTOR;
        }
        // A request with many large arguments must not be moved for each of them.
        let mut bytes = Vec::with_capacity(capacity.max(needed).max(self.len() + self.len() / 8));
        bytes.extend_from_slice(self.as_slice());
        self.bytes = bytes;
        self.from = 0;
        self.is_reserved = true;
    }

    /// Appends what `receive` adds to the spare capacity, up to `bytes_max` or the end of a request
    /// of `wanted` bytes. Returns how much.
    pub(crate) fn fill(
        &mut self,
        wanted: usize,
        bytes_max: usize,
        mut receive: impl FnMut(&mut Vec<u8>, usize) -> usize,
    ) -> usize {
        let before = self.len();
        while self.len() < wanted && self.len() - before < bytes_max {
            self.reserve_towards(wanted, 1);
            // Leaves half of the tail for rearranging the request.
            let limit = (wanted + TAIL_BYTES / 2 - self.len())
                .min(bytes_max - (self.len() - before))
                .min(self.spare_capacity());
            if receive(&mut self.bytes, limit) < limit {
                break;
            }
        }
        self.len() - before
    }

    /// Takes the allocation with the first `count` bytes, and a copy of the rest. `None` if that
    /// would copy more than it saves.
    pub(crate) fn split_request(&mut self, count: usize) -> Option<(Vec<u8>, ReadBuffer)> {
        (self.from == 0 && self.len() - count < count / 8).then(|| {
            let mut bytes = std::mem::take(&mut self.bytes);
            let rest = bytes.split_off(count);
            (bytes, ReadBuffer::of(rest))
        })
    }

    /// Releases spare capacity. Use when reading is paused.
    pub fn shrink(&mut self) {
        self.bytes.drain(..self.from as usize);
        self.from = 0;
        self.bytes.shrink_to_fit();
    }

    /// Drops the first `count` bytes. Frees the allocation when empty, so that idle connections own
    /// no buffer.
    pub fn consume(&mut self, count: usize) {
        assert!(count <= self.len());
        match u32::try_from(self.from as usize + count) {
            _ if count == self.len() => *self = ReadBuffer::default(),
            Ok(from) => {
                self.from = from;
                self.is_reserved &= count == 0;
            }
            Err(_) => {
                *self = ReadBuffer {
                    came_ns: self.came_ns,
                    ..ReadBuffer::of(self.as_slice()[count..].to_vec())
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consuming_preserves_the_remaining_bytes() {
        let mut input = ReadBuffer::default();
        let mut given = 0_u32;
        let mut taken = 0_u32;
        for round in 0..1000_u32 {
            for _ in 0..round % 7 {
                input.extend(&given.to_le_bytes());
                given += 1;
            }
            for _ in 0..(round % 5).min(given - taken) {
                assert_eq!(input.as_slice()[..4], taken.to_le_bytes());
                input.consume(4);
                taken += 1;
            }
            assert_eq!(input.len(), 4 * (given - taken) as usize);
        }
    }

    #[test]
    fn capacity_is_at_most_twice_the_peak_length() {
        let mut input = ReadBuffer::default();
        let mut most = 0;
        for round in 0..10_000_usize {
            input.extend(&[7; 100]);
            most = most.max(input.len());
            assert!(
                input.capacity() <= 2 * most,
                "{} bytes for {most}",
                input.capacity()
            );
            // A client that sends a little faster than it is served, until it is paused for a
            // while.
            input.consume(if round % 100 < 95 {
                90
            } else {
                250.min(input.len())
            });
        }
        assert!(most > 1000, "the test must build up a backlog");
    }

    #[test]
    fn large_request_gets_an_exact_allocation() {
        const WANTED: usize = 1_100_000;
        let mut input = ReadBuffer::default();
        while input.len() < WANTED {
            let more = (WANTED - input.len()).min(16_384);
            input.grow_towards(WANTED, more);
            input.extend(&vec![1; more]);
        }
        assert_eq!(input.capacity(), WANTED);
    }

    #[test]
    fn a_declared_length_is_reserved_only_after_part_of_it_arrives() {
        for (received, wanted, is_reserved) in [
            (40_000, 500_000, true),
            (1000, 500_000, false),
            (500_000, 4_000_000, false),
        ] {
            let mut input = ReadBuffer::default();
            input.grow_towards(wanted, received);
            assert_eq!(
                input.capacity(),
                if is_reserved { wanted } else { received }
            );
        }
    }

    #[test]
    fn an_empty_input_owns_nothing() {
        let mut input = ReadBuffer::of(vec![1; 100]);
        input.consume(60);
        assert_eq!(input.len(), 40);
        input.consume(40);
        assert_eq!((input.len(), input.capacity()), (0, 0));
    }
}
