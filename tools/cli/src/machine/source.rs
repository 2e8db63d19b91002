//! Reads definition files, and reports their problems as compiler-style diagnostics.

use crate::{ToolError, reply};
use statemachine::{Definition, Report, Severity};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

const FILE_BYTES_MAX: usize = 1024 * 1024;

/// A valid definition file.
pub(super) struct Source {
    pub(super) text: String,
    pub(super) definition: Definition,
    pub(super) has_warnings: bool,
}

impl Source {
    pub(super) fn load(path: &Path) -> Result<Source, ToolError> {
        let name = path.display();
        let text = read(path).map_err(ToolError::step(format_args!("cannot read {name}")))?;
        let Report {
            definition,
            problems,
        } = statemachine::validate(&text, Severity::Error);
        for problem in &problems {
            let position = problem
                .line
                .zip(problem.column)
                .map(|(line, column)| format!(":{line}:{column}"))
                .unwrap_or_default();
            let severity = if problem.severity == Severity::Error {
                "error"
            } else {
                "warning"
            };
            eprintln!(
                "{}",
                reply::harmless(&format!("{name}{position}: {severity}: {problem}"))
            );
        }
        let definition = definition
            .ok_or_else(|| ToolError::Refused(format!("{name} is not a valid definition")))?;
        Ok(Source {
            text,
            definition,
            has_warnings: !problems.is_empty(),
        })
    }
}

fn read(path: &Path) -> io::Result<String> {
    let input: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut bytes = Vec::new();
    if decoding::reader(input)
        .take(FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?
        > FILE_BYTES_MAX
    {
        return Err(io::Error::other(format!(
            "the file exceeds {FILE_BYTES_MAX} bytes"
        )));
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        io::Error::other(format!(
            "line {line} is not valid UTF-8; save the file as UTF-8"
        ))
    })
}
