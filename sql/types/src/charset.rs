//! The encodings in which a client may send and receive text. The server itself uses only UTF-8.

use encoding_rs::Encoding;

use crate::Result;
use crate::error::error;

/// PostgreSQL's number and names, and the label in the Encoding Standard. A client that claims
/// `SQL_ASCII` gets no conversion.
#[rustfmt::skip]
const ALL: &[(i64, &str, &str)] = &[
    (0, "SQL_ASCII", "utf-8"), (1, "EUC_JP", "euc-jp"), (3, "EUC_KR", "euc-kr"),
    (6, "UTF8 UNICODE", "utf-8"), (8, "LATIN1 ISO88591", "iso-8859-1"),
    (9, "LATIN2 ISO88592", "iso-8859-2"), (10, "LATIN3 ISO88593", "iso-8859-3"),
    (11, "LATIN4 ISO88594", "iso-8859-4"), (12, "LATIN5 ISO88599", "iso-8859-9"),
    (13, "LATIN6 ISO885910", "iso-8859-10"), (14, "LATIN7 ISO885913", "iso-8859-13"),
    (15, "LATIN8 ISO885914", "iso-8859-14"), (16, "LATIN9 ISO885915", "iso-8859-15"),
    (17, "LATIN10 ISO885916", "iso-8859-16"), (18, "WIN1256 WINDOWS1256", "windows-1256"),
    (19, "WIN1258 WINDOWS1258", "windows-1258"), (20, "WIN866 ALT WINDOWS866", "ibm866"),
    (21, "WIN874 WINDOWS874", "windows-874"), (22, "KOI8R KOI8", "koi8-r"),
    (23, "WIN1251 WIN WINDOWS1251", "windows-1251"), (24, "WIN1252 WINDOWS1252", "windows-1252"),
    (25, "ISO_8859_5", "iso-8859-5"), (26, "ISO_8859_6", "iso-8859-6"),
    (27, "ISO_8859_7", "iso-8859-7"), (28, "ISO_8859_8", "iso-8859-8"),
    (29, "WIN1250 WINDOWS1250", "windows-1250"), (30, "WIN1253 WINDOWS1253", "windows-1253"),
    (31, "WIN1254 WINDOWS1254", "windows-1254"), (32, "WIN1255 WINDOWS1255", "windows-1255"),
    (33, "WIN1257 WINDOWS1257", "windows-1257"), (34, "KOI8U", "koi8-u"),
    (35, "SJIS SHIFTJIS WIN932", "shift_jis"), (36, "BIG5 WIN950", "big5"),
    (37, "GBK WIN936", "gbk"), (38, "UHC WIN949", "euc-kr"), (39, "GB18030", "gb18030"),
];

const CONTROLS: std::ops::Range<u32> = 0x80..0xA0;

/// A character set and its encoding.
#[derive(Clone, Copy, PartialEq)]
pub struct Charset {
    /// As in `pg_database.encoding`.
    pub number: i64,
    /// PostgreSQL's usual name.
    pub name: &'static str,
    encoding: &'static Encoding,
    /// The Encoding Standard reads two ISO sets as their Windows supersets, which have letters in
    /// place of [`CONTROLS`].
    is_iso: bool,
}

impl Charset {
    /// Case and punctuation do not matter.
    pub fn named(name: &str) -> Option<Self> {
        let letters = |name: &str| {
            name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "")
                .to_ascii_uppercase()
        };
        let wanted = letters(name);
        let (number, ..) = ALL
            .iter()
            .find(|(_, names, _)| names.split(' ').any(|own| letters(own) == wanted))?;
        Self::numbered(*number)
    }

    /// See [`Self::number`].
    pub fn numbered(number: i64) -> Option<Self> {
        let (_, names, label) = ALL.iter().find(|(own, ..)| *own == number)?;
        Some(Self {
            number,
            name: names.split(' ').next()?,
            encoding: Encoding::for_label(label.as_bytes())?,
            is_iso: label.starts_with("iso"),
        })
    }

    /// False for `UTF8` and `SQL_ASCII`.
    pub fn needs_conversion(self) -> bool {
        self.encoding != encoding_rs::UTF_8
    }

    /// Fails if the bytes are invalid, or stand for no character.
    pub fn decode(self, bytes: &[u8]) -> Result<String> {
        let Some(text) = self
            .encoding
            .decode_without_bom_handling_and_without_replacement(bytes)
        else {
            return Err(error!(
                CHARACTER_NOT_IN_REPERTOIRE,
                "invalid byte sequence for encoding \"{}\"", self.name
            ));
        };
        if self.is_iso {
            let restore = |(letter, byte): (char, &u8)| {
                if CONTROLS.contains(&u32::from(*byte)) {
                    char::from(*byte)
                } else {
                    letter
                }
            };
            return Ok(text.chars().zip(bytes).map(restore).collect());
        }
        // The standard maps the unassigned bytes of the Windows sets to control characters.
        match text
            .chars()
            .find(|letter| self.encoding.is_single_byte() && CONTROLS.contains(&u32::from(*letter)))
        {
            Some(letter) => Err(error!(
                UNTRANSLATABLE_CHARACTER,
                "byte {:#04x} in encoding \"{}\" has no equivalent in encoding \"UTF8\"",
                u32::from(letter),
                self.name
            )),
            None => Ok(text.into_owned()),
        }
    }

    /// Fails if the set lacks a character.
    pub fn encode(self, text: &str) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(text.len());
        for letter in text.chars() {
            if !self.push(letter, &mut bytes) {
                return Err(error!(
                    UNTRANSLATABLE_CHARACTER,
                    "character U+{:04X} has no equivalent in encoding \"{}\"",
                    u32::from(letter),
                    self.name
                ));
            }
        }
        Ok(bytes)
    }

    /// For messages, which must get through. A missing character becomes `?`.
    pub fn encode_lossy(self, text: &str) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(text.len());
        for letter in text.chars() {
            if !self.push(letter, &mut bytes) {
                bytes.push(b'?');
            }
        }
        bytes
    }

    /// Returns false if the set lacks the character.
    fn push(self, letter: char, bytes: &mut Vec<u8>) -> bool {
        let is_control = CONTROLS.contains(&u32::from(letter));
        if letter.is_ascii() || (is_control && self.is_iso) {
            bytes.push(letter as u8);
            return true;
        }
        let mut buffer = [0; 4];
        let (encoded, _, is_missing) = self.encoding.encode(letter.encode_utf8(&mut buffer));
        let is_extension = (self.is_iso && CONTROLS.contains(&u32::from(encoded[0])))
            || (is_control && self.encoding.is_single_byte());
        if is_missing || is_extension {
            return false;
        }
        bytes.extend_from_slice(&encoded);
        true
    }
}
