//! Only the command table and the handlers may choose behavior by a command's name. Other code
//! reads a property from the table.
//!
//! The rule finds a command's `name`, `full_name` or `group`, or argument 0 of a request, that is
//! compared or matched, directly or through a local variable. It also finds literal subcommand
//! names, which covers lists. Printing a name and building a request are allowed.

use super::scan::word_positions;
use super::{File, Finding};
use std::ops::Range;

/// The code that serves requests.
const CHECKED: &[&str] = &["engine/", "shards/src/"];

const EXEMPT: &[&str] = &[
    // The table and the handlers.
    "shards/src/command/",
    "shards/src/stores.rs",
    // Parses the commands of another protocol.
    "shards/src/memcached/",
    "engine/src/commands/",
    // Clients of a server.
    "engine/src/bin/",
    "engine/upstream/",
    // Handles no commands, and separates the values of a setting with bars.
    "engine/config/",
];

/// Methods that return the name in another form.
const CONVERSIONS: &[&str] = &[
    ".as_bytes()",
    ".to_ascii_lowercase()",
    ".to_ascii_uppercase()",
    ".to_lowercase()",
    ".to_uppercase()",
];
/// What follows a name that is being tested.
const TESTS_AFTER: &[&str] = &[
    "==",
    "!=",
    ".contains(",
    ".ends_with(",
    ".eq_ignore_ascii_case(",
    ".split",
    ".starts_with(",
    ".strip_",
];
/// What precedes a name that is being tested.
const TESTS_BEFORE: &[&str] = &[
    "==",
    "!=",
    "match",
    "matches!",
    ".contains",
    ".eq_ignore_ascii_case",
];

pub(super) fn check(file: &File, found: &mut Vec<Finding>) {
    let is_in = |paths: &[&str]| paths.iter().any(|path| file.path.starts_with(path));
    if !file.is_product() || !is_in(CHECKED) || is_in(EXEMPT) || file.path.ends_with("tests.rs") {
        return;
    }
    let code = file
        .code
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    let tests = names(code)
        .flat_map(|name| alias_uses(code, &name).into_iter().chain([name]))
        .filter(|name| is_tested(code, name));
    let mut lines: Vec<usize> = tests.map(|name| code[..name.end].lines().count()).collect();
    lines.extend(
        (1..)
            .zip(file.text.lines().take(code.lines().count()))
            .filter(|(_, line)| names_subcommand(line))
            .map(|(at, _)| at),
    );
    lines.sort_unstable();
    lines.dedup();
    let what = "behavior depends on a command's name: declare a property in its table row \
        (shards/src/command/properties.rs)";
    found.extend(
        lines
            .into_iter()
            .map(|line| file.finding(line, "command-name", what.to_owned())),
    );
}

/// The expressions that yield a command's name or group.
fn names(code: &str) -> impl Iterator<Item = Range<usize>> {
    let ends = ["full_name", "name", "group"]
        .into_iter()
        .flat_map(|field| word_positions(code, field).map(move |at| at + field.len()));
    let ends = ends.chain(
        code.match_indices(".get(0)")
            .map(|(at, call)| at + call.len()),
    );
    ends.map(|end| expression_start(code, end)..end)
        .filter(|range| {
            let text: String = code[range.clone()].split_whitespace().collect();
            let Some((receiver, member)) = text.rsplit_once('.') else {
                return false;
            };
            let last = receiver.rsplit('.').next().unwrap_or(receiver);
            match member {
                "full_name" => true,
                "get(0)" => matches!(last, "args" | "args()"),
                _ => {
                    matches!(last, "command" | "spec" | "spec()")
                        || (receiver.starts_with("COMMANDS") && receiver.ends_with(']'))
                }
            }
        })
}

/// Where the chain of fields, calls and indices that ends at `end` starts.
fn expression_start(code: &str, end: usize) -> usize {
    let mut depth = 0;
    for (at, char) in code[..end].char_indices().rev() {
        let next = at + char.len_utf8();
        match char {
            ')' | ']' => depth += 1,
            '(' | '[' if depth > 0 => depth -= 1,
            _ if depth > 0 || char.is_alphanumeric() || matches!(char, '_' | '.') => {}
            // A chain may be broken before a dot.
            _ if char.is_whitespace() && code[next..].trim_start().starts_with('.') => {}
            _ => return next,
        }
    }
    0
}

fn after_conversions(mut rest: &str) -> &str {
    while let Some(shorter) = CONVERSIONS
        .iter()
        .find_map(|conversion| rest.trim_start().strip_prefix(conversion))
    {
        rest = shorter;
    }
    rest.trim_start()
}

fn is_tested(code: &str, name: &Range<usize>) -> bool {
    let before = code[..name.start]
        .trim_end_matches(|char: char| char.is_whitespace() || matches!(char, '&' | '*' | '('));
    let after = after_conversions(&code[name.end..]);
    TESTS_AFTER.iter().any(|test| after.starts_with(test))
        || TESTS_BEFORE.iter().any(|test| before.ends_with(test))
}

/// The uses, until its block ends, of the variable to which a `let` binds `name`, alone or in a
/// tuple.
fn alias_uses(code: &str, name: &Range<usize>) -> Vec<Range<usize>> {
    let statement = code[..name.start]
        .rsplit([';', '{', '}'])
        .next()
        .unwrap_or_default()
        .trim();
    let binding = statement
        .strip_prefix("let ")
        .and_then(|rest| rest.split_once('='));
    let Some((pattern, earlier)) =
        binding.filter(|_| after_conversions(&code[name.end..]).starts_with([';', ',', ')']))
    else {
        return Vec::new();
    };
    let is_in_tuple = earlier.trim_start().starts_with('(')
        && earlier.matches('(').count() == earlier.matches(')').count() + 1;
    let variable = pattern
        .split(',')
        .nth(earlier.matches(',').count())
        .filter(|_| earlier.is_empty() || is_in_tuple);
    let Some(variable) = variable.map(|variable| variable.trim_matches([' ', '(', ')'])) else {
        return Vec::new();
    };
    let mut depth = 0;
    let ends_block = |char| {
        depth += i32::from(char == '{') - i32::from(char == '}');
        depth < 0
    };
    let block = code[name.end..]
        .split(ends_block)
        .next()
        .unwrap_or_default();
    let uses = word_positions(block, variable).filter(|at| !block[..*at].ends_with('.'));
    uses.map(|at| name.end + at..name.end + at + variable.len())
        .collect()
}

/// Whether a line has a literal such as `"client|list"` or `"client|"`, other than to look that
/// command up.
fn names_subcommand(line: &str) -> bool {
    let is_word = |word: &str| {
        word.bytes()
            .all(|byte| byte.is_ascii_lowercase() || matches!(byte, b'-' | b'_'))
    };
    let is_name = |text: &str| {
        text.split_once('|').is_some_and(|(container, sub)| {
            container.len() > 2 && is_word(container) && is_word(sub)
        })
    };
    let code = line.split("//").next().unwrap_or_default();
    !code.contains("find_full(") && code.split('"').skip(1).step_by(2).any(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_in(path: &str, body: &str) -> Vec<usize> {
        let mut found = Vec::new();
        check(
            &File::new(path, &format!("fn f() {{ {body} }}")),
            &mut found,
        );
        found.iter().map(|finding| finding.line).collect()
    }

    fn lines(body: &str) -> Vec<usize> {
        lines_in("engine/src/exec/a.rs", body)
    }

    #[test]
    fn comparing_or_matching_a_name_is_reported() {
        for body in [
            r#"if command.name == "get" {}"#,
            r#"if "hash" != logged.command.group {}"#,
            r#"COMMANDS_BY_NUMBER[usize::from(request.command)].name != "asking""#,
            "match command.full_name {}",
            "match (spec.name, kind) {}",
            r#"!matches!(command.name, "del" | "unlink")"#,
            r#"command.name.starts_with("fcall")"#,
            "NEVER_QUEUED.contains(&row.full_name)",
            r#"request.args().get(0).to_ascii_lowercase().starts_with(b"eval")"#,
            r#"matches!(args.get(0), b"HPERSIST")"#,
            r#"const LIST: [&str; 1] = ["client|pause"];"#,
            r#"is_in(name, "gateway|")"#,
        ] {
            assert_eq!(lines(body), [1], "{body}");
        }
        assert_eq!(lines("command\n    .name\n    .ends_with(suffix)"), [2]);
    }

    #[test]
    fn a_name_is_followed_through_a_variable_within_its_block() {
        assert_eq!(lines("let name = command.name;\nif name == other {}"), [2]);
        assert_eq!(
            lines("let (key, word) = (args.get(1), command.name);\nkey == other;\nmatch word {}"),
            [3]
        );
        assert_eq!(
            lines("{ let name = command.name; log(name); user.name == other; }\nname == other"),
            []
        );
    }

    #[test]
    fn printing_a_name_and_building_a_request_are_allowed() {
        for body in [
            r#"format!("{} failed", command.full_name)"#,
            "let label = command.full_name.to_uppercase(); labels.push(label);",
            r#"find_full(b"acl|setuser")"#,
            "user.name == other.name && args.get(1) == key",
            "command.properties().action == Action::Exec",
            "// command.name == \"client|list\"\n",
        ] {
            assert_eq!(lines(body), [], "{body}");
        }
    }

    #[test]
    fn the_table_handlers_tools_and_tests_are_exempt() {
        let body = r#"command.name == "get""#;
        for path in [
            "shards/src/command/help.rs",
            "engine/src/commands/a.rs",
            "tools/src/a.rs",
            "engine/tests/a.rs",
            "shards/src/a/tests.rs",
        ] {
            assert_eq!(lines_in(path, body), [], "{path}");
        }
        assert_eq!(lines_in("engine/persistence/src/a.rs", body), [1]);
        assert_eq!(lines(&format!("}}\n#[cfg(test)]\nmod tests {{ {body}")), []);
    }
}
