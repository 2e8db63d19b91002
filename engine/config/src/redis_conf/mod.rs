//! The `redis.conf` format: one directive per line, with arguments quoted as in an inline command.

pub mod directives;
pub mod portability;
pub(super) mod rewrite;
#[cfg(test)]
mod tests;

use super::{ConfigError, text_file};
use crate::args::known_names;
use directives::{VARIADIC, canonical_name};
use std::path::{Path, PathBuf};
use wire::split_words;

/// Nesting limit for `include`, which also stops cycles.
const INCLUDE_DEPTH_MAX: usize = 8;
/// Limit on the total number of included files.
const INCLUDES_MAX: usize = 256;

const NOT_A_DIRECTIVE: &str = "expected a redis.conf directive and its value; a file in another \
    format needs that format's extension, or --config-format";

/// A directive, translated to the name and value of a setting.
pub(super) struct Directive {
    pub(super) name: String,
    pub(super) value: String,
}

impl Directive {
    /// Parses one line. Returns `None` for a blank line or a comment.
    pub(super) fn parse(line: &str) -> Result<Option<Directive>, String> {
        if line.trim_start().starts_with('#') {
            return Ok(None);
        }
        // XML and YAML would otherwise get errors that do not name the cause.
        let first = line.split_whitespace().next().unwrap_or_default();
        if first.starts_with('<') || first.ends_with(':') {
            return Err(NOT_A_DIRECTIVE.to_owned());
        }
        let words = split_words(line.as_bytes()).ok_or("unbalanced quotes")?;
        let words = words
            .into_iter()
            .map(String::from_utf8)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| "arguments must be UTF-8 text")?;
        let Some((name, args)) = words.split_first() else {
            return Ok(None);
        };
        let name = canonical_name(name);
        // The text is not quoted, because the file may be a password's that was given by mistake.
        let is_unknown_word = args.is_empty() && !known_names().any(|known| known == name);
        if is_unknown_word || (args.len() > 1 && args[0] == "=") {
            return Err(NOT_A_DIRECTIVE.to_owned());
        }
        if args.is_empty() && name != "save" {
            return Err(format!("{name}: missing value"));
        }
        if args.iter().skip(1).any(|arg| arg == "#") {
            return Err(format!("{name}: a comment must be on its own line"));
        }
        if args.len() > 1 && !VARIADIC.contains(&name.as_str()) {
            return Err(format!(
                "{name}: expected one value; quote it if it contains spaces"
            ));
        }
        // Rules are joined with spaces, so a space inside a password would start another rule.
        if ["user", "role"].contains(&name.as_str())
            && args
                .iter()
                .any(|arg| arg.contains(char::is_whitespace) && !arg.starts_with('('))
        {
            return Err(format!(
                "{name}: a rule cannot contain spaces; give such a password as #SHA256"
            ));
        }
        let value = args.join(" ");
        let value = match (name.as_str(), value.to_ascii_lowercase().as_str()) {
            ("bind", "") => {
                return Err("bind: missing address; use `port 0` to disable TCP".to_owned());
            }
            ("bind", addresses) => addresses.replace("localhost", "127.0.0.1"),
            ("replicaof", "no one") | ("unixsocketperm", "0") => String::new(),
            ("log-format", "legacy") => "text".to_owned(),
            _ => value,
        };
        Ok(Some(Directive { name, value }))
    }
}

/// Quotes an argument where necessary, so that parsing returns it unchanged.
pub(super) fn quote(arg: &str) -> String {
    if !arg.is_empty()
        && arg
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte))
    {
        arg.to_owned()
    } else {
        format!("\"{}\"", arg.as_bytes().escape_ascii())
    }
}

/// Parses a file and its includes. Returns the directives in order, each with its file and line
/// number.
pub(super) fn parse(
    path: &Path,
    text: &str,
) -> Result<Vec<(Directive, PathBuf, usize)>, ConfigError> {
    let mut parser = Parser::default();
    parser.parse(path, text, 0)?;
    Ok(parser.directives)
}

#[derive(Default)]
struct Parser {
    directives: Vec<(Directive, PathBuf, usize)>,
    includes: usize,
    /// The last `dir`. Redis changes into it immediately, so later includes are relative to it.
    dir: PathBuf,
}

impl Parser {
    fn parse(&mut self, path: &Path, text: &str, depth: usize) -> Result<(), ConfigError> {
        for (line, number) in text.lines().zip(1..) {
            let error = |reason: String| {
                ConfigError::syntax(format!("{}:{number}", path.display()), reason)
            };
            decoding::check_line(line.as_bytes()).map_err(|why| error(why.to_owned()))?;
            let Some(directive) = Directive::parse(line).map_err(error)? else {
                continue;
            };
            if directive.name == "dir" {
                self.dir = PathBuf::from(&directive.value);
            }
            if directive.name != "include" {
                self.directives.push((directive, path.to_owned(), number));
                continue;
            }
            for included in self.expand(&directive.value).map_err(error)? {
                self.includes += 1;
                if depth == INCLUDE_DEPTH_MAX || self.includes > INCLUDES_MAX {
                    return Err(error(format!(
                        "include: more than {INCLUDE_DEPTH_MAX} levels or {INCLUDES_MAX} files; \
                         check for a cycle"
                    )));
                }
                self.parse(&included, &text_file::read(&included)?, depth + 1)?;
            }
        }
        Ok(())
    }

    /// The files that an `include` names, in alphabetical order. Only a wildcard may match nothing.
    fn expand(&self, pattern: &str) -> Result<Vec<PathBuf>, String> {
        let path = self.dir.join(pattern);
        if !pattern.contains(['*', '?', '[']) {
            return Ok(vec![path]);
        }
        let options = glob::MatchOptions {
            require_literal_leading_dot: true,
            ..glob::MatchOptions::new()
        };
        let matches = glob::glob_with(&path.to_string_lossy(), options)
            .map_err(|error| format!("include: {error}"))?;
        matches
            .take(INCLUDES_MAX + 1)
            .collect::<Result<_, _>>()
            .map_err(|error| format!("include: {error}"))
    }
}
