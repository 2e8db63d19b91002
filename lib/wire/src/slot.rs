//! Maps keys to hash slots by the Redis Cluster rule, so that any cluster client can route them.

/// The number of slots.
pub const SLOT_COUNT: u16 = 16_384;

/// `CRC16(key or {hash tag}) mod 16384`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u16);

impl Slot {
    /// The slot of a key. Only the part between the first `{` and the next `}` counts, if that part
    /// is not empty.
    #[inline(always)]
    pub fn of(key: &[u8]) -> Slot {
        let (crc, has_brace) = scan(key);
        Slot(if has_brace { tagged_crc(key) } else { crc } % SLOT_COUNT)
    }
}

#[inline(never)]
fn tagged_crc(key: &[u8]) -> u16 {
    scan(braced(key)).0
}

fn braced(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else {
        return key;
    };
    let rest = &key[open + 1..];
    match memchr::memchr(b'}', rest) {
        None | Some(0) => key,
        Some(close) => &rest[..close],
    }
}

/// The CRC-16/XMODEM (polynomial 0x1021, start 0, not reflected), and whether there is a `{`. Reads
/// eight bytes at a time.
#[inline(always)]
fn scan(bytes: &[u8]) -> (u16, bool) {
    let (mut crc, eights) = match bytes.as_rchunks::<8>() {
        // The first step has no earlier checksum to include.
        ([], [first, eights @ ..]) => (crc_of_eight(first), eights),
        (first, eights) => {
            let mut crc = 0;
            for (index, byte) in first.iter().enumerate() {
                crc ^= CRC16_TABLES[first.len() - 1 - index][*byte as usize];
            }
            (crc, eights)
        }
    };
    let mut braces = crc;
    for eight in eights {
        let own = crc_of_eight(eight);
        braces |= own;
        crc =
            own ^ CRC16_TABLES[7][(crc >> 8) as u8 as usize] ^ CRC16_TABLES[6][crc as u8 as usize];
    }
    (crc as u16, braces >> 16 != 0)
}

/// Written out, because an iterator would make unoptimized builds several times slower here.
#[inline(always)]
fn crc_of_eight(eight: &[u8; 8]) -> u32 {
    CRC16_TABLES[7][eight[0] as usize]
        ^ CRC16_TABLES[6][eight[1] as usize]
        ^ CRC16_TABLES[5][eight[2] as usize]
        ^ CRC16_TABLES[4][eight[3] as usize]
        ^ CRC16_TABLES[3][eight[4] as usize]
        ^ CRC16_TABLES[2][eight[5] as usize]
        ^ CRC16_TABLES[1][eight[6] as usize]
        ^ CRC16_TABLES[0][eight[7] as usize]
}

/// `CRC16_TABLES[n][b]` is the checksum of byte `b` followed by `n` zeros, which is that byte's
/// contribution to the result. The entry of `{` also has bit `16 + n` set.
static CRC16_TABLES: [[u32; 256]; 8] = {
    let mut tables = [[0; 256]; 8];
    let mut index = 0;
    while index < 256 {
        let mut crc = (index as u16) << 8;
        let mut bit = 0;
        while bit < 64 {
            crc = if crc & 0x8000 != 0 {
                (crc << 1) ^ 0x1021
            } else {
                crc << 1
            };
            bit += 1;
            if bit % 8 == 0 {
                tables[bit / 8 - 1][index] =
                    crc as u32 | ((index == b'{' as usize) as u32) << (15 + bit / 8);
            }
        }
        index += 1;
    }
    tables
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_the_cluster_specification() {
        // "123456789" is the check value of CRC-16/XMODEM.
        assert_eq!(scan(b"123456789").0, 0x31C3);
        // Compare two eight-byte steps and a remainder with a bitwise implementation.
        let bytes = *b"corewheel turns on every core";
        for len in 0..bytes.len() {
            let bitwise = bytes[..len].iter().fold(0u16, |crc, byte| {
                (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| {
                    if crc & 0x8000 != 0 {
                        crc << 1 ^ 0x1021
                    } else {
                        crc << 1
                    }
                })
            });
            assert_eq!(scan(&bytes[..len]).0, bitwise, "{len} bytes");
        }
        for (key, slot) in [
            ("foo", 12182),
            ("{foo}bar", 12182),
            ("", 0),
            ("{}foo", Slot::of(b"{}foo").0),
            ("a{b}{c}", Slot::of(b"b").0),
        ] {
            assert_eq!(Slot::of(key.as_bytes()), Slot(slot), "{key}");
        }
        assert_ne!(
            Slot::of(b"{}foo"),
            Slot::of(b"foo"),
            "an empty tag is no tag"
        );
        for before in 0..20 {
            let key = [vec![b'|'; before], b"{tag}rest of it".to_vec()].concat();
            assert_eq!(
                Slot::of(&key),
                Slot::of(b"tag"),
                "{before} bytes before the tag"
            );
            let key = [b"{{tag}".to_vec(), vec![b'{'; before]].concat();
            assert_eq!(
                Slot::of(&key).0,
                scan(b"{tag").0 % SLOT_COUNT,
                "{before} braces after the tag"
            );
        }
    }
}
