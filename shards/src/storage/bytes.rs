//! Comparison and copying of byte strings. Most keys and values are so short that a call of the C
//! library costs more than the work.

pub(crate) use wire::short_copy::copy;

/// `a == b`.
#[inline(always)]
pub(crate) fn are_equal(a: &[u8], b: &[u8]) -> bool {
    #[inline(always)]
    fn ends_are_equal<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        (a.first_chunk::<N>() == b.first_chunk()) & (a.last_chunk::<N>() == b.last_chunk())
    }
    a.len() == b.len()
        && match a.len() {
            8..=16 => ends_are_equal::<8>(a, b),
            17..=32 => ends_are_equal::<16>(a, b),
            _ => a == b,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_and_position_counts() {
        for len in 0..70 {
            let source: Vec<u8> = (1..=len as u8).collect();
            let longer = [&source[..], &[0]].concat();
            assert!(are_equal(&longer[..len], &source));
            assert!(!are_equal(&longer, &source));
            for index in 0..len {
                let mut other = source.clone();
                other[index] = 0;
                assert!(!are_equal(&other, &source), "{len} {index}");
            }
        }
    }
}
