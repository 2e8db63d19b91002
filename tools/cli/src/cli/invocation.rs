//! Builds the request that the command line asks for: `--quoted-input`, `-x`, `-X` and `--eval`.

use super::CliOptions;
use crate::ToolError;
use std::io::{self, Read};
use std::path::Path;
use wire::{REQUEST_BYTES_MAX, split_words};

/// The flags that choose the server or the database, each of which takes a value.
const TARGET_FLAGS: [&str; 8] = ["-h", "-p", "-u", "-n", "--host", "--port", "--url", "--db"];

/// Points out an argument that was probably meant as a flag, or as the comma of `--eval`.
pub(super) fn warning(options: &CliOptions) -> Option<String> {
    let (_, before_last) = options.command.split_last()?;
    let is_given = |flag: &&str| before_last.iter().any(|arg| arg == flag);
    if let Some(flag) = TARGET_FLAGS.into_iter().find(is_given) {
        return Some(format!(
            "{flag} is sent as an argument; flags must come before the command"
        ));
    }
    let mut args = options.command.iter().map(|arg| arg.as_encoded_bytes());
    let has_attached_comma = args
        .clone()
        .any(|arg| arg.starts_with(b",") || arg.ends_with(b","));
    let has_lone_comma = args.any(|arg| arg == b",");
    (options.eval.is_some() && has_attached_comma && !has_lone_comma)
        .then(|| "every argument is a key, because the comma needs a space on each side".to_owned())
}

/// The command name and its arguments.
pub(super) fn arguments(options: &CliOptions) -> Result<Vec<Vec<u8>>, ToolError> {
    let mut args = Vec::new();
    for (index, arg) in options.command.iter().enumerate() {
        let arg = arg.as_encoded_bytes();
        if !options.quoted_input {
            args.push(arg.to_vec());
            continue;
        }
        let Some([word]) = split_words(arg).and_then(|words| <[_; 1]>::try_from(words).ok()) else {
            return Err(ToolError::Usage(format!(
                "--quoted-input: argument {} is not one word or one quoted string",
                index + 1
            )));
        };
        args.push(word);
    }
    // The comma is located first, so that a comma on standard input is data.
    let comma = args.iter().position(|arg| arg == b",");
    if let Some(tag) = &options.stdin_tag {
        let tagged = args
            .iter_mut()
            .find(|arg| *arg == tag.as_encoded_bytes())
            .ok_or_else(|| ToolError::Usage(format!("-X: no argument is {}", tag.display())))?;
        *tagged = read_all(io::stdin(), "standard input")?;
    }
    if options.stdin_argument {
        args.push(read_all(io::stdin(), "standard input")?);
    }
    match &options.eval {
        Some(path) => eval(path, args, comma),
        None => Ok(args),
    }
}

/// Turns `KEYS , ARGS` into an `EVAL` command. Without a comma, every argument is a key.
fn eval(
    path: &Path,
    mut args: Vec<Vec<u8>>,
    comma: Option<usize>,
) -> Result<Vec<Vec<u8>>, ToolError> {
    let name = path.display().to_string();
    let file = decoding::open(path).map_err(ToolError::step(format!("cannot read {name}")))?;
    let script = read_all(file, &name)?;
    if let Some(comma) = comma {
        args.remove(comma);
    }
    let key_count = comma.unwrap_or(args.len());
    let mut command = vec![b"EVAL".to_vec(), script, key_count.to_string().into_bytes()];
    command.append(&mut args);
    Ok(command)
}

fn read_all(input: impl Read, name: &str) -> Result<Vec<u8>, ToolError> {
    let mut bytes = Vec::new();
    input
        .take(REQUEST_BYTES_MAX as u64)
        .read_to_end(&mut bytes)
        .map_err(ToolError::step(format!("cannot read {name}")))?;
    if bytes.len() == REQUEST_BYTES_MAX {
        return Err(ToolError::Usage(format!(
            "{name} must be smaller than 1 GiB"
        )));
    }
    Ok(bytes)
}
