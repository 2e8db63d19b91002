//! Reads a source file that may be compressed. The format is known by its first bytes.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The extensions that compressors add to a file's name.
pub(crate) const EXTENSIONS: [&str; 4] = ["gz", "lz4", "zst", "zstd"];

/// Valkey puts this, a codec, flags and the kind of contents before an LZ4 frame.
const VALKEY_MAGIC: &[u8] = b"VCS\x01";
const VALKEY_ENVELOPE_BYTES: usize = 7;
/// Allows what `zstd --long=31` writes.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;

/// The contents of a file. Seeking in a compressed one reads all that precedes the position.
pub(super) enum Contents {
    Plain(File),
    Compressed {
        path: PathBuf,
        decoder: Box<dyn Read>,
        at: u64,
    },
}

impl Contents {
    pub(super) fn open(path: &Path) -> io::Result<Contents> {
        let mut file = File::open(path)?;
        let mut head = [0; 16];
        let length = file.read_at(&mut head, 0)?;
        let mut head = &head[..length];
        let is_enveloped = head.starts_with(VALKEY_MAGIC) && length > VALKEY_ENVELOPE_BYTES;
        if is_enveloped {
            head = &head[VALKEY_ENVELOPE_BYTES..];
            file.seek(SeekFrom::Start(VALKEY_ENVELOPE_BYTES as u64))?;
        }
        let decoder: Box<dyn Read> = match head {
            [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(file)),
            // `pzstd` begins with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                let mut decoder = zstd::Decoder::new(file)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
            [0x04, 0x22, 0x4d, 0x18, ..] => Box::new(Lz4Frames::new(file)),
            [0x02, 0x21, 0x4c, 0x18, ..] => return Err(unsupported("in LZ4's legacy format")),
            [0xfd, b'7', b'z', b'X', b'Z', ..] => return Err(unsupported("compressed with xz")),
            [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', ..] => {
                return Err(unsupported("compressed with bzip2"));
            }
            [b'P', b'K', 3, 4, ..] => return Err(unsupported("a zip archive or a workbook")),
            _ if is_enveloped => return Err(unsupported("compressed with an unknown codec")),
            _ => return Ok(Contents::Plain(file)),
        };
        Ok(Contents::Compressed {
            path: path.to_owned(),
            decoder,
            at: 0,
        })
    }
}

fn unsupported(what: &str) -> io::Error {
    io::Error::other(format!(
        "it is {what}; unpack it first, since only gzip, zstd and LZ4 are read"
    ))
}

impl Read for Contents {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (decoder, at) = match self {
            Contents::Plain(file) => return file.read(buffer),
            Contents::Compressed { decoder, at, .. } => (decoder, at),
        };
        // Like a file, it fills the buffer, whose first contents decide the format.
        let mut filled = 0;
        while filled < buffer.len() {
            let read = decoder.read(&mut buffer[filled..]).map_err(|error| {
                io::Error::other(format!(
                    "the compressed data is damaged or cut off: {error}"
                ))
            })?;
            if read == 0 {
                break;
            }
            filled += read;
        }
        *at += filled as u64;
        Ok(filled)
    }
}

impl Seek for Contents {
    fn seek(&mut self, from: SeekFrom) -> io::Result<u64> {
        let (path, at) = match self {
            Contents::Plain(file) => return file.seek(from),
            Contents::Compressed { path, at, .. } => (path.clone(), *at),
        };
        let wanted = match from {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(distance) => at.checked_add_signed(distance),
            SeekFrom::End(_) => None,
        };
        let wanted = wanted.ok_or(io::ErrorKind::InvalidInput)?;
        let mut distance = wanted.saturating_sub(at);
        if wanted < at {
            *self = Contents::open(&path)?;
            distance = wanted;
        }
        io::copy(&mut self.by_ref().take(distance), &mut io::sink())?;
        Ok(wanted)
    }
}

/// The library's decoder stops after each frame, and takes the end of the file for that of a frame.
struct Lz4Frames {
    decoder: lz4_flex::frame::FrameDecoder<NeverEnding>,
    has_ended: bool,
}

/// A file whose end is an error.
struct NeverEnding(BufReader<File>);

impl Lz4Frames {
    fn new(file: File) -> Lz4Frames {
        let input = NeverEnding(BufReader::new(file));
        Lz4Frames {
            decoder: lz4_flex::frame::FrameDecoder::new(input),
            has_ended: false,
        }
    }
}

impl Read for Lz4Frames {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.has_ended {
            match self.decoder.read(buffer)? {
                0 => self.has_ended = self.decoder.get_mut().0.fill_buf()?.is_empty(),
                read => return Ok(read),
            }
        }
        Ok(0)
    }
}

impl Read for NeverEnding {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if !buffer.is_empty() => Err(io::Error::other("the file ends inside a frame")),
            read => Ok(read),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn compressed(text: &[u8]) -> [Vec<u8>; 3] {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(text).unwrap();
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        lz4.write_all(text).unwrap();
        [
            gzip.finish().unwrap(),
            zstd::encode_all(text, 1).unwrap(),
            lz4.finish().unwrap(),
        ]
    }

    #[test]
    fn all_frames_are_read_and_a_cut_off_one_is_an_error() {
        let folder = crate::tests::Folder::new("compression");
        let path = folder.path().join("file");
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            io::read_to_string(Contents::open(&path)?)
        };
        for (first, second) in compressed(b"first ").iter().zip(compressed(b"second")) {
            for length in 4..first.len() {
                assert!(read(&first[..length]).is_err(), "{first:?} at {length}");
            }
            assert_eq!(
                read(&[&first[..], &second].concat()).unwrap(),
                "first second"
            );
            let mut contents = Contents::open(&path).unwrap();
            contents.seek(SeekFrom::Start(9)).unwrap();
            contents.seek(SeekFrom::Current(-3)).unwrap();
            assert_eq!(io::read_to_string(contents).unwrap(), "second");
        }
        let valkey = [b"VCS\x01\x01\x00\x01", &compressed(b"REDIS")[2][..]].concat();
        assert_eq!(read(&valkey).unwrap(), "REDIS");
    }
}
