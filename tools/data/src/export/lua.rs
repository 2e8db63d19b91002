//! Finds a variable in the source of a Lua 5.1 library. It splits the source into tokens, and does
//! not resolve scopes.

/// Whether `name` is read as a variable: not in a comment or string, and not as a field or the
/// target of an assignment.
pub(super) fn uses_variable(library: &[u8], name: &[u8]) -> bool {
    // The first line is the library's header.
    let mut rest = &library[line_bytes(library)..];
    let mut tokens: Vec<&[u8]> = vec![b""];
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_bytes(rest));
        if !token[0].is_ascii_whitespace() && !token.starts_with(b"--") {
            tokens.push(token);
        }
        rest = after;
    }
    tokens.push(b"");
    tokens
        .windows(3)
        .any(|around| around[1] == name && !matches!(around[0], b"." | b":") && around[2] != b"=")
}

/// The length of the token or comment at the start of `text`. Operators are split into characters,
/// except where that would mislead.
fn token_bytes(text: &[u8]) -> usize {
    let is_name_byte = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    match text {
        [b'-', b'-', comment @ ..] => {
            2 + long_string_bytes(comment).unwrap_or_else(|| line_bytes(comment))
        }
        [b'[', ..] => long_string_bytes(text).unwrap_or(1),
        [b'"' | b'\'', ..] => quoted_string_bytes(text),
        [b'.', b'.', ..] | [b'=', b'=', ..] => 2,
        _ => text
            .iter()
            .take_while(|byte| is_name_byte(byte))
            .count()
            .max(1),
    }
}

fn line_bytes(text: &[u8]) -> usize {
    text.iter()
        .take_while(|byte| !matches!(byte, b'\n' | b'\r'))
        .count()
}

/// `None` unless `text` starts with a long bracket, such as `[[` or `[==[`.
fn long_string_bytes(text: &[u8]) -> Option<usize> {
    let level = text
        .strip_prefix(b"[")?
        .iter()
        .take_while(|byte| **byte == b'=')
        .count();
    let body = text[1 + level..].strip_prefix(b"[")?;
    let closing = format!("]{}]", "=".repeat(level));
    let body_bytes = body
        .windows(closing.len())
        .position(|window| window == closing.as_bytes());
    Some(body_bytes.map_or(text.len(), |bytes| bytes + 2 * closing.len()))
}

fn quoted_string_bytes(text: &[u8]) -> usize {
    let mut end = 1;
    while end < text.len() && text[end] != text[0] {
        end += if text[end] == b'\\' { 2 } else { 1 };
    }
    text.len().min(end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uses_server(code: &str) -> bool {
        uses_variable(format!("#!lua name=server\n{code}").as_bytes(), b"server")
    }

    #[test]
    fn finds_every_read_of_the_variable() {
        for code in [
            "server.register_function('f', f)",
            "server\n  .call('PING')",
            "local api = server",
            "server['call']('PING')",
            "x = 'a' .. server.sha1hex('b')",
            "if server == nil then end",
            r"x = '\\' y = server",
            "--[==[ ]] ]==] x = t[server]",
            "-- [[\nx = server",
        ] {
            assert!(uses_server(code), "{code}");
        }
    }

    #[test]
    fn ignores_comments_strings_and_fields() {
        for code in [
            "",
            "-- server.register_function",
            "--[[\nserver.call ]]",
            r#"x = "\" server.call" .. 'server' .. [=[ ]] server ]=]"#,
            "x = config.server y = config : server()",
            "x = {server = 1} my_server = servers",
            "x = 'server\\",
            "x = [[ server",
        ] {
            assert!(!uses_server(code), "{code}");
        }
    }
}
