//! Copying of byte strings. Most keys and values are so short that a call of the C library costs
//! more than the work.

/// Copies `source` to the start of `target`.
#[inline(always)]
pub fn copy(target: &mut [u8], source: &[u8]) {
    let target = &mut target[..source.len()];
    // SAFETY: the target has the source's length, and a mutable slice overlaps no other.
    unsafe { copy_to(target.as_mut_ptr(), source) }
}

/// Appends `head[..head_len]`, `body` and a line ending, with one check of the capacity.
#[inline(always)]
pub(crate) fn append_line(out: &mut Vec<u8>, head: [u8; 8], head_len: usize, body: &[u8]) {
    let head_len = head_len.min(head.len());
    out.reserve(head.len() + body.len() + 2);
    // SAFETY: all writes are within the reserved capacity, and together they initialize the bytes
    // that the length grows by.
    unsafe {
        let end = out.as_mut_ptr().add(out.len());
        end.cast::<[u8; 8]>().write(head);
        copy_to(end.add(head_len), body);
        end.add(head_len + body.len())
            .cast::<[u8; 2]>()
            .write(*b"\r\n");
        out.set_len(out.len() + head_len + body.len() + 2);
    }
}

/// # Safety
/// `target` is valid for writing as many bytes as `source` has, and does not overlap it.
#[inline(always)]
unsafe fn copy_to(target: *mut u8, source: &[u8]) {
    let from = source.as_ptr();
    let len = source.len();
    // SAFETY: by this function's contract; each pair of copies lies within the first `len` bytes.
    unsafe {
        let copy_ends = |bytes: usize| {
            target.copy_from_nonoverlapping(from, bytes);
            target
                .add(len - bytes)
                .copy_from_nonoverlapping(from.add(len - bytes), bytes);
        };
        match len {
            8..=16 => copy_ends(8),
            17..=32 => copy_ends(16),
            _ => target.copy_from_nonoverlapping(from, len),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_is_copied_whole() {
        for len in 0..70 {
            let source: Vec<u8> = (1..=len as u8).collect();
            let mut target = vec![0; len + 1];
            copy(&mut target, &source);
            assert_eq!(target, [&source[..], &[0]].concat());
            let mut out = b"x".to_vec();
            append_line(&mut out, *b"abcdefgh", 3, &source);
            assert_eq!(out, [b"xabc", &source[..], b"\r\n"].concat());
        }
    }
}
