//! Scripts, and the data that follows `COPY ... FROM STDIN`.

use super::splitter::STATEMENT_BYTES_MAX;
use crate::ToolError;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

/// COPY data is sent in messages of about this size.
const CHUNK_BYTES: usize = 64 << 10;

/// Supplies the data of `COPY ... FROM STDIN`.
pub(super) trait CopySource {
    /// The next piece of data, or `None` at its end.
    fn next_chunk(&mut self, is_binary: bool) -> Result<Option<Vec<u8>>, ToolError>;
}

/// Whether a line is `\.`, which ends COPY data that is embedded in a script.
pub(super) fn is_end_of_data(line: &[u8]) -> bool {
    matches!(line, b"\\." | b"\\.\n" | b"\\.\r\n")
}

/// A file or stream that holds only data.
pub(super) struct DataFile<R> {
    pub(super) reader: R,
    pub(super) name: String,
}

impl DataFile<io::Stdin> {
    pub(super) fn stdin() -> Self {
        DataFile {
            reader: io::stdin(),
            name: "standard input".to_owned(),
        }
    }
}

impl<R: Read> CopySource for DataFile<R> {
    fn next_chunk(&mut self, _: bool) -> Result<Option<Vec<u8>>, ToolError> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let count = self.reader.read(&mut chunk);
        chunk.truncate(count.map_err(unreadable(&self.name))?);
        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

/// Statements, with any COPY data between them.
pub(super) struct Script {
    reader: Box<dyn BufRead>,
    pub(super) name: String,
    /// The number of lines read.
    pub(super) line_number: usize,
    /// Whether the end of the COPY data has been read but not reported.
    is_data_finished: bool,
}

impl Script {
    /// `-` is standard input.
    pub(super) fn open(path: &Path) -> Result<Script, ToolError> {
        if path == Path::new("-") {
            return Ok(Script::stdin());
        }
        let name = path.display().to_string();
        let file = File::open(path).map_err(unreadable(&name))?;
        Ok(Script::new(file, name))
    }

    pub(super) fn stdin() -> Script {
        Script::new(io::stdin(), "stdin".to_owned())
    }

    fn new(reader: impl Read + 'static, name: String) -> Script {
        Script {
            reader: Box::new(BufReader::new(decoding::reader(reader))),
            name,
            line_number: 0,
            is_data_finished: false,
        }
    }

    /// The next line of SQL, with its line break.
    pub(super) fn next_line(&mut self) -> Result<Option<String>, ToolError> {
        let line = self.read_line()?;
        if line.is_empty() {
            return Ok(None);
        }
        match String::from_utf8(line) {
            Ok(line) if line.contains('\0') => Err(self.invalid("the line has a NUL byte")),
            Ok(line) => Ok(Some(line)),
            Err(_) => Err(self.invalid("the line is not UTF-8 text; save the file as UTF-8")),
        }
    }

    /// Empty at the end of the input.
    fn read_line(&mut self) -> Result<Vec<u8>, ToolError> {
        let mut line = Vec::new();
        let mut limited = self.reader.by_ref().take(STATEMENT_BYTES_MAX as u64);
        let count = limited.read_until(b'\n', &mut line);
        self.line_number += usize::from(count.map_err(unreadable(&self.name))? > 0);
        if line.len() == STATEMENT_BYTES_MAX {
            return Err(self.invalid("the line exceeds 256 MiB"));
        }
        Ok(line)
    }

    fn invalid(&self, why: &str) -> ToolError {
        ToolError::Usage(format!("{}:{}: {why}", self.name, self.line_number))
    }
}

impl CopySource for Script {
    fn next_chunk(&mut self, is_binary: bool) -> Result<Option<Vec<u8>>, ToolError> {
        if is_binary {
            // Binary data has no end marker, and takes the rest of the script.
            let mut rest = DataFile {
                reader: &mut self.reader,
                name: self.name.clone(),
            };
            return rest.next_chunk(true);
        }
        let mut chunk = Vec::new();
        while !self.is_data_finished && chunk.len() < CHUNK_BYTES {
            let line = self.read_line()?;
            self.is_data_finished = line.is_empty() || is_end_of_data(&line);
            if !self.is_data_finished {
                chunk.extend(line);
            }
        }
        if chunk.is_empty() {
            self.is_data_finished = false;
            return Ok(None);
        }
        Ok(Some(chunk))
    }
}

pub(super) fn unreadable(name: &str) -> impl FnOnce(io::Error) -> ToolError {
    ToolError::step(format!("cannot read {name}"))
}
