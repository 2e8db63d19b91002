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

/// Up to eight bytes, how many of them count, and a byte string that follows them.
pub type Piece<'a> = (&'a [u8; 8], usize, &'a [u8]);

/// Appends the pieces, with one check of the capacity.
#[inline(always)]
pub(crate) fn append_pieces<const N: usize>(out: &mut Vec<u8>, pieces: [Piece<'_>; N]) {
    let bytes_max = pieces
        .iter()
        .fold(0usize, |sum, (head, _, body)| sum + head.len() + body.len());
    out.reserve(bytes_max);
    let start = out.as_mut_ptr();
    let mut len = out.len();
    for (head, head_len, body) in pieces {
        // SAFETY: the capacity is reserved for all of this head and this body, however much the
        // earlier pieces have taken.
        unsafe {
            start
                .add(len)
                .copy_from_nonoverlapping(head.as_ptr(), head.len());
            len += head_len.min(head.len());
            copy_to(start.add(len), body);
        }
        len += body.len();
    }
    // SAFETY: the writes have initialized all bytes up to `len`.
    unsafe { out.set_len(len) }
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
            let mut out = b"x".to_vec();
            append_pieces(
                &mut out,
                [(b"abcdefgh", 3, &source), (b"ijklmnop", 9, b"q")],
            );
            assert_eq!(out, [b"xabc", &source[..], b"ijklmnopq"].concat());
        }
    }
}
