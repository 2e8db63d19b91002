//! Decodes the text files that users write. Every reader of such a file goes through [`reader`].

#![forbid(unsafe_code)]

use encoding_rs_io::DecodeReaderBytesBuilder;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Removes a byte-order mark, and converts UTF-16 that has one to UTF-8.
///
/// Other bytes pass unchanged and unchecked, because passwords and keys may be binary. The first
/// read may return as few as three bytes.
pub fn reader<R: Read>(input: R) -> impl Read + use<R> {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(input)
}

/// Opens a file through [`reader`].
pub fn open(path: &Path) -> io::Result<impl Read + use<>> {
    File::open(path).map(reader)
}

/// Reads a whole file through [`reader`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    open(path)?.read_to_end(&mut text)?;
    Ok(text)
}

/// Checks a line of text that was split at LF. Where CR is white space, a file whose lines end with
/// CR would pass for one long command or comment.
pub fn check_line(line: &[u8]) -> Result<(), &'static str> {
    match line.trim_ascii().contains(&b'\r') {
        true => Err("lines must end with LF or CRLF"),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(file: &[u8]) -> Vec<u8> {
        let mut text = Vec::new();
        reader(file).read_to_end(&mut text).unwrap();
        text
    }

    #[test]
    fn every_marked_encoding_gives_the_same_text() {
        for text in ["", "a", "clé 😀\r\n"] {
            let marked = format!("\u{feff}{text}");
            let files = [
                text.as_bytes().to_vec(),
                marked.as_bytes().to_vec(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            ];
            for file in files {
                assert_eq!(decoded(&file), text.as_bytes(), "{file:x?}");
            }
        }
    }

    #[test]
    fn other_bytes_are_unchanged() {
        assert_eq!(decoded(b"\x00\x9c\xf1\xff\xfe"), b"\x00\x9c\xf1\xff\xfe");
        assert_eq!(decoded(b"\xef\xbb\xbfcaf\xe9"), b"caf\xe9");
    }
}
