//! Reads and writes query files. `docs/internals/testing.md` describes them for their authors.
//!
//! Blank lines separate records. A record has comments, directives and SQL, and then, unless it
//! has no output, a line `----` and that output.

/// Ends a record's SQL, and within its output, a plan.
pub(crate) const SEPARATOR: &str = "----";
const DEFAULT_SESSION: &str = "main";

pub(crate) struct Record {
    /// The number of its first line.
    pub(crate) line: usize,
    /// The lines before the separator, as they were written.
    pub(crate) head: Vec<String>,
    pub(crate) session: String,
    pub(crate) action: Action,
    /// One simple query, which may have several statements.
    pub(crate) sql: String,
    pub(crate) expected: Vec<String>,
}

pub(crate) enum Action {
    /// Runs the SQL.
    Run,
    /// `\explain` shows the plan of the SQL, and then runs it.
    Explain,
    /// `\start` runs the SQL until it waits for a lock.
    Start,
    /// `\finish` waits for the SQL that the session has started, and shows its output.
    Finish,
    /// `\include NAME` runs a file of plain SQL, which must succeed.
    Include(String),
    /// `\two_phase_commits` counts those since the last such record.
    CountTwoPhaseCommits,
}

/// An error starts with its line number.
pub(crate) fn parse(text: &str) -> Result<Vec<Record>, String> {
    let lines: Vec<&str> = text.lines().collect();
    let mut records = Vec::new();
    let mut line = 1;
    for block in lines.split(|line| line.is_empty()) {
        if !block.is_empty() {
            let record = parse_record(line, block);
            records.push(record.map_err(|message| format!("{line}: {message}"))?);
        }
        line += block.len() + 1;
    }
    Ok(records)
}

fn parse_record(line: usize, block: &[&str]) -> Result<Record, String> {
    let mut lines = block.iter().map(|line| line.to_string());
    let head: Vec<String> = lines
        .by_ref()
        .take_while(|line| line != SEPARATOR)
        .collect();
    let expected = lines.collect();

    let mut session = DEFAULT_SESSION.to_owned();
    let mut action = Action::Run;
    let mut sql = Vec::new();
    for line in head.iter().filter(|line| !line.starts_with('#')) {
        let Some(directive) = line.strip_prefix('\\') else {
            sql.push(line.as_str());
            continue;
        };
        let words: Vec<&str> = directive.split_whitespace().collect();
        match words[..] {
            ["session", name] => session = name.to_owned(),
            ["explain"] => action = Action::Explain,
            ["start"] => action = Action::Start,
            ["finish"] => action = Action::Finish,
            ["include", name] => action = Action::Include(name.to_owned()),
            ["two_phase_commits"] => action = Action::CountTwoPhaseCommits,
            _ => return Err(format!("unknown directive {line}")),
        }
    }

    let sql = sql.join("\n");
    let takes_sql = matches!(action, Action::Run | Action::Explain | Action::Start);
    if !takes_sql && !sql.is_empty() {
        return Err("this directive takes no SQL".to_owned());
    }
    Ok(Record {
        line,
        head,
        session,
        action,
        sql,
        expected,
    })
}

pub(crate) fn write(records: &[Record]) -> String {
    let mut blocks = Vec::new();
    for record in records {
        let mut block = record.head.join("\n") + "\n";
        if !record.expected.is_empty() {
            block += &format!("{SEPARATOR}\n{}\n", record.expected.join("\n"));
        }
        blocks.push(block);
    }
    blocks.join("\n")
}

#[test]
fn a_file_is_written_as_it_was_read() {
    let text = "# A title\n\nBEGIN\n\n# A reason\n\\session b\nSELECT\n  '#'\n----\n#\n";
    let records = parse(text).unwrap();
    assert_eq!(write(&records), text);

    let last = &records[2];
    assert_eq!(last.line, 5);
    assert_eq!(last.session, "b");
    assert_eq!(last.sql, "SELECT\n  '#'");
    assert_eq!(last.expected, ["#"]);
}

#[test]
fn a_misused_directive_is_an_error() {
    let error = |text| parse(text).err().unwrap();
    assert_eq!(error("BEGIN\n\n\\wait"), "3: unknown directive \\wait");
    assert_eq!(error("\\finish\nCOMMIT"), "1: this directive takes no SQL");
}
