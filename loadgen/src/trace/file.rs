//! Reads the lines of a trace. A file in another layout would give a meaningless hit ratio, so
//! signs of one are errors unless `--trace-columns` states the layout.

use std::hash::{DefaultHasher, Hasher};
use std::io::{BufRead, Read};

use super::VALUE_BYTES_MAX;

const LINE_BYTES_MAX: usize = 4096;
/// Keys are hashed to twelve digits.
const KEY_NUMBERS: u64 = 1_000_000_000_000;
/// How many lines are examined for a column of times.
const SAMPLE_LINES: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Column {
    /// It is ignored: a replay runs as fast as it can.
    Time,
    Key,
    Size,
}

/// The meaning of the words of each line. A size at the end is optional.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Columns(Vec<Column>);

impl Columns {
    pub(crate) fn parse(text: &str) -> Result<Columns, &'static str> {
        const EXPECTED: &str = "expected key, and optionally time and size, such as time,key";
        let mut columns = Vec::new();
        for name in text.split(',') {
            let column = match name {
                "time" => Column::Time,
                "key" => Column::Key,
                "size" => Column::Size,
                _ => return Err(EXPECTED),
            };
            if columns.contains(&column) {
                return Err(EXPECTED);
            }
            columns.push(column);
        }
        let has_key = columns.contains(&Column::Key);
        has_key.then_some(Columns(columns)).ok_or(EXPECTED)
    }
}

/// One line of a trace.
#[derive(Debug, PartialEq)]
pub(super) struct Access {
    pub(super) key: u64,
    pub(super) size: Option<usize>,
}

/// A line that is not blank.
struct Line {
    number: u64,
    text: Vec<u8>,
}

impl Line {
    fn words(&self) -> impl Iterator<Item = &[u8]> {
        let words = self.text.split(u8::is_ascii_whitespace);
        words.filter(|word| !word.is_empty())
    }

    fn error(&self, why: &str) -> String {
        format!("line {}: {why}", self.number)
    }

    fn check_text(&self) -> Result<(), String> {
        let text = &self.text[..];
        let text = text
            .strip_suffix(b"\r\n")
            .or(text.strip_suffix(b"\n"))
            .unwrap_or(text);
        if text.len() > LINE_BYTES_MAX {
            return Err(self.error(&format!("the line exceeds {LINE_BYTES_MAX} bytes")));
        }
        if text.contains(&0) {
            return Err(self.error("binary data; a trace is uncompressed UTF-8 or ASCII text"));
        }
        decoding::check_line(text).map_err(|why| self.error(why))
    }

    fn access(&self, Columns(columns): &Columns) -> Result<Access, String> {
        let wrong = |why: &str| self.error(&format!("{why}; --trace-columns names the columns"));
        let mut words = self.words();
        let mut hasher = DefaultHasher::new();
        let mut size = None;
        for column in columns {
            match (column, words.next()) {
                (Column::Size, None) if columns.last() == Some(column) => {}
                (_, None) => return Err(wrong("a column is missing")),
                (Column::Time, Some(_)) => {}
                (Column::Key, Some(word)) => hasher.write(word),
                (Column::Size, Some(word)) => {
                    size = Some(parse_size(word).map_err(|why| wrong(&why))?)
                }
            }
        }
        if words.next().is_some() {
            return Err(wrong("too many columns"));
        }
        Ok(Access {
            key: hasher.finish() % KEY_NUMBERS,
            size,
        })
    }
}

fn parse_size(word: &[u8]) -> Result<usize, String> {
    let text = String::from_utf8_lossy(word);
    let size = text.parse().ok().filter(|size| *size <= VALUE_BYTES_MAX);
    size.ok_or_else(|| {
        let text = text.escape_debug();
        format!("'{text}' is not a size from 0 to {VALUE_BYTES_MAX} bytes")
    })
}

fn lines(mut input: impl BufRead) -> impl Iterator<Item = Result<Line, String>> {
    let all = (1..).map_while(move |number| {
        let mut line = Line {
            number,
            text: Vec::new(),
        };
        let mut input = input.by_ref().take(LINE_BYTES_MAX as u64 + 2);
        match input.read_until(b'\n', &mut line.text) {
            Ok(0) => None,
            Ok(_) => Some(line.check_text().map(|()| line)),
            Err(error) => Some(Err(line.error(&error.to_string()))),
        }
    });
    all.filter(|line| {
        !line
            .as_ref()
            .is_ok_and(|line| line.words().next().is_none())
    })
}

/// Fails if the first line shows another format, in which each line would pass for a key.
fn check_format(first: &Line) -> Result<(), String> {
    let text = first.text.trim_ascii();
    // A line with a size is no record of these formats.
    if text.iter().any(u8::is_ascii_whitespace) {
        return Ok(());
    }
    let format = match text {
        [b'{' | b'['] | [b'{', b'"', ..] | [b'[', b'"' | b'{', ..] => "JSON",
        [b'*', count @ ..] if !count.is_empty() && count.iter().all(u8::is_ascii_digit) => "an AOF",
        _ if text.iter().any(|byte| b",;|".contains(byte)) => "CSV",
        _ => return Ok(()),
    };
    Err(first.error(&format!(
        "this looks like {format}, but each line of a trace is KEY or KEY SIZE; if it is a key, \
         pass --trace-columns key,size"
    )))
}

/// A number or an ISO 8601 time, in a form that sorts as times do.
fn as_time(word: &[u8]) -> Option<(usize, &[u8])> {
    let digits = word.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let is_allowed = |byte: &u8| byte.is_ascii_digit() || b".,:+-/TZ".contains(byte);
    (digits > 0 && word.iter().all(is_allowed)).then_some((digits, word))
}

/// Whether every line has two words, and the one at `column` advances at least `steps_min` times
/// and hardly ever goes back. The logs of several threads are only nearly in order.
fn has_times(sample: &[&Line], column: usize, steps_min: usize) -> bool {
    let mut forward = 0;
    let mut back = 0;
    let mut previous = None;
    for line in sample {
        let words: Vec<&[u8]> = line.words().collect();
        let Some(time) = (words.len() == 2).then(|| as_time(words[column])).flatten() else {
            return false;
        };
        let other = words[1 - column];
        if let Some((previous_time, previous_other)) = previous.replace((time, other)) {
            // A key keeps its size, so a first word that repeats with another second one is no key.
            let is_same_moment = column == 0 && time == previous_time && other != previous_other;
            forward += usize::from(time > previous_time || is_same_moment);
            back += usize::from(time < previous_time);
        }
    }
    forward >= steps_min && back * 5 <= forward
}

fn check_layout(sample: &[&Line]) -> Result<(), String> {
    let Some(first) = sample.first() else {
        return Ok(());
    };
    check_format(first)?;
    // A few sizes are in ascending order by chance.
    for (column, steps_min, ordinal, layout) in
        [(0, 2, "first", "time,key"), (1, 10, "second", "key,time")]
    {
        if has_times(sample, column, steps_min) {
            return Err(first.error(&format!(
                "the {ordinal} column ascends like a time, but each line of a trace is KEY or KEY \
                 SIZE; pass --trace-columns {layout} or --trace-columns key,size"
            )));
        }
    }
    Ok(())
}

/// Reads the accesses of a trace. Errors name the line.
pub(super) fn accesses(
    input: impl BufRead,
    columns: Option<Columns>,
) -> Result<impl Iterator<Item = Result<Access, String>>, String> {
    let mut lines = lines(input);
    let sample: Vec<_> = lines.by_ref().take(SAMPLE_LINES).collect();
    if columns.is_none() {
        let readable = sample.iter().map_while(|line| line.as_ref().ok());
        check_layout(&readable.collect::<Vec<_>>())?;
    }
    let columns = columns.unwrap_or_else(|| Columns(vec![Column::Key, Column::Size]));
    let lines = sample.into_iter().chain(lines);
    Ok(lines.map(move |line| line?.access(&columns)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn read(text: &[u8]) -> Result<Vec<Access>, String> {
        accesses(std::io::BufReader::new(decoding::reader(text)), None)?.collect()
    }

    fn read_as(columns: &str, text: &str) -> Result<Vec<Access>, String> {
        accesses(text.as_bytes(), Some(Columns::parse(columns)?))?.collect()
    }

    #[test]
    fn a_column_of_times_is_refused_until_it_is_named() {
        let trace = |line: &dyn Fn(u64, u64) -> String| -> String {
            (0..50).map(|at| line(at, at * at % 7) + "\n").collect()
        };
        let expected = read(trace(&|_, key| key.to_string()).as_bytes()).unwrap();
        for (columns, text) in [
            ("time,key", trace(&|at, key| format!("{at} {key}"))),
            ("time,key", trace(&|_, key| format!("1700000000 {key}"))),
            (
                "time,key",
                trace(&|at, key| format!("{}.25\t{key}", if at == 30 { 2 } else { at })),
            ),
            (
                "time,key",
                trace(&|at, key| format!("2026-01-01T10:00:{at:02}Z {key}")),
            ),
            ("key,time", trace(&|at, key| format!("{key} {at}"))),
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.starts_with("line 1: the "), "{error}");
            assert!(
                error.contains(&format!("--trace-columns {columns}")),
                "{error}"
            );
            assert_eq!(read_as(columns, &text).unwrap(), expected);
        }
        let sized = trace(&|_, key| format!("{key} {}", 100 + key));
        let timed = trace(&|at, key| format!("{at} {key} {}", 100 + key));
        assert_eq!(
            read(sized.as_bytes()).unwrap(),
            read_as("time,key,size", &timed).unwrap()
        );
        assert_eq!(read_as("key,size", "1 9\n2 9\n3 9").unwrap().len(), 3);
        assert!(
            read_as("time,key", "1 a\n2")
                .unwrap_err()
                .starts_with("line 2: a column")
        );
        assert!(
            ["time", "key,key", "key,op"]
                .map(Columns::parse)
                .iter()
                .all(Result::is_err)
        );
    }

    #[test]
    fn common_text_variants_give_the_same_accesses() {
        let plain = read(b"a\nb 10\na\n").unwrap();
        assert_eq!((plain.len(), plain[1].size), (3, Some(10)));
        assert!(plain[0] == plain[2] && plain[0].key != plain[1].key);
        for variant in [
            "\u{feff}a\nb 10\na\n",
            "a\r\nb\t10\r\na",
            "\n a \n\nb  10\na\n\n",
        ] {
            assert_eq!(read(variant.as_bytes()).unwrap(), plain, "{variant:?}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (text, expected) in [
            (&b"a\nb big\n"[..], "line 2: 'big' is not a size"),
            (b"a 16777217", "line 1: '16777217' is not a size"),
            (b"\n\na 1 2", "line 3: too many columns"),
            (b"a\0\n\0", "line 1: binary data"),
            (b"a\rb\r", "line 1: lines must end"),
            (&[b'k'; 5000], "line 1: the line exceeds"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn other_formats_are_not_taken_for_keys() {
        for (text, format) in [
            ("\u{feff}\nkey,size\na,10\n", "CSV"),
            ("a;10\r\n", "CSV"),
            ("{\"key\":\"a\"}\n", "JSON"),
            ("[\n\"a\"\n]\n", "JSON"),
            ("*2\r\n$3\r\nGET\r\n$1\r\na\r\n", "an AOF"),
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.contains(&format!("looks like {format}")), "{error}");
        }
        for keys in ["{user}:1\na,b\n", "a,b 10\na,b\n", "[::1]:80\n*2\n"] {
            assert_eq!(read(keys.as_bytes()).unwrap().len(), 2, "{keys}");
        }
    }

    #[test]
    fn the_line_limit_excludes_the_line_ending() {
        for ending in ["", "\n", "\r\n"] {
            let line = |len: usize| {
                read(("k".repeat(len) + ending).as_bytes()).map(|accesses| accesses.len())
            };
            assert_eq!(
                (line(4096), line(4097)),
                (Ok(1), Err("line 1: the line exceeds 4096 bytes".to_owned())),
                "{ending:?}"
            );
        }
    }

    #[test]
    fn arbitrary_bytes_never_exceed_the_limits() {
        let mut random = Random::new(1, 0);
        for _ in 0..5000 {
            let text: Vec<u8> = (0..random.below(24))
                .map(|_| b"k0919 \t\r\n\n\xef\xbb\xbf-"[random.below(14) as usize])
                .collect();
            for access in accesses(&text[..], None).into_iter().flatten().flatten() {
                assert!(access.key < KEY_NUMBERS && access.size.unwrap_or(0) <= VALUE_BYTES_MAX);
            }
        }
    }
}
