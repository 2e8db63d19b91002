//! The top-level grammar, transaction control and utility statements.

use sql_planner::syntax_error;
use sql_storage::{LockMode, LockWait};
use sql_types::{Error, Result, quote_ident};
use sqlparser::ast;
use sqlparser::tokenizer::Token;

use super::{Assignments, Ddl, Destination, Direction, Parser, Statement, TransactionControl, Utility};
use crate::outcome::CopyOptions;
use crate::settings::parse_bool;

const PLANNED: &[&str] = &["SELECT", "INSERT", "UPDATE", "DELETE", "WITH", "VALUES", "TABLE", "("];
const UNSUPPORTED: &str = "CALL, CHECKPOINT, CLUSTER, COMMIT PREPARED, DO, IMPORT, LISTEN, LOAD, MERGE, NOTIFY, PREPARE TRANSACTION, \
    REASSIGN, REINDEX, ROLLBACK PREPARED, SECURITY LABEL, SET ROLE, SET LOCAL ROLE, SET SESSION AUTHORIZATION, SET TRANSACTION SNAPSHOT, \
    RESET ROLE, RESET SESSION AUTHORIZATION, UNLISTEN, DISCARD PLANS, DISCARD SEQUENCES, DISCARD TEMP, DISCARD TEMPORARY";

impl Parser {
    pub(super) fn statement(&mut self) -> Result<Statement> {
        if self.at_any(PLANNED) {
            return Ok(Statement::Planned(self.planned()?, Destination::Client));
        }
        self.reject("", UNSUPPORTED)?;
        if let Some(control) = self.transaction_control()? {
            return Ok(Statement::Transaction(control));
        }
        let unknown = self.unexpected();
        let utility = match self.0.next_token().to_string().to_ascii_uppercase().as_str() {
            "SET" => self.set()?,
            "RESET" => Utility::Reset(self.unless("ALL", Self::setting_name)?),
            "SHOW" => Utility::Show(self.unless("ALL", Self::setting_name)?),
            "DISCARD" if self.eat("ALL") => Utility::DiscardAll,
            "PREPARE" => {
                let name = self.identifier()?;
                let types = self.optional_tuple(|parser| Ok(Some(parser.data_type()?.0)))?;
                self.expect("AS")?;
                Utility::Prepare { name, types, statement: self.planned()? }
            }
            "DEALLOCATE" => {
                self.eat("PREPARE");
                Utility::Deallocate(self.unless("ALL", Self::identifier)?)
            }
            "FETCH" => self.fetch(true)?,
            "MOVE" => self.fetch(false)?,
            "CLOSE" => Utility::Close(self.unless("ALL", Self::identifier)?),
            "LOCK" => self.lock()?,
            "CREATE" if self.eat("DATABASE") => self.create_database()?,
            "DROP" if self.eat("DATABASE") => Utility::DropDatabase {
                if_exists: self.eat("IF EXISTS"),
                name: self.identifier()?,
                force: self.eat_any(&["WITH ( FORCE )", "( FORCE )"]).is_some(),
            },
            "EXECUTE" => return Ok(Statement::Execute(self.identifier()?, self.optional_tuple(Self::expr)?)),
            "DECLARE" => return self.declare(),
            "EXPLAIN" => return self.explain(),
            "COPY" => return self.copy(),
            "VACUUM" => return self.maintain("VACUUM"),
            "ANALYZE" | "ANALYSE" => return self.maintain("ANALYZE"),
            verb => return self.ddl(verb)?.map(|(ddl, tag)| Statement::Ddl(Box::new(ddl), tag)).ok_or(unknown),
        };
        Ok(Statement::Utility(utility))
    }

    /// Parses the remaining input as a query or DML statement.
    fn planned(&mut self) -> Result<Box<ast::Statement>> {
        if !self.at_any(PLANNED) {
            return Err(self.unexpected());
        }
        let start = self.0.index();
        let mut tokens = std::mem::replace(&mut self.0, sql_planner::parser(Vec::new())).into_tokens();
        tokens.drain(..start);
        sql_planner::parse_tokens(tokens).map(Box::new)
    }

    fn transaction_control(&mut self) -> Result<Option<TransactionControl>> {
        if let Some(tag) = self.eat_any(&["BEGIN", "START TRANSACTION"]) {
            self.eat_any(&["WORK", "TRANSACTION"]);
            return Ok(Some(TransactionControl::Begin(self.transaction_modes("")?, tag)));
        }
        if let Some(verb) = self.eat_any(&["COMMIT", "END", "ROLLBACK", "ABORT"]) {
            self.eat_any(&["WORK", "TRANSACTION"]);
            if verb == "ROLLBACK" && self.eat_any(&["TO SAVEPOINT", "TO"]).is_some() {
                return Ok(Some(TransactionControl::RollbackTo(self.identifier()?)));
            }
            let chain = !self.eat("AND NO CHAIN") && self.eat("AND CHAIN");
            return Ok(Some(TransactionControl::End { commit: matches!(verb, "COMMIT" | "END"), chain }));
        }
        if self.eat_any(&["RELEASE SAVEPOINT", "RELEASE"]).is_some() {
            return Ok(Some(TransactionControl::Release(self.identifier()?)));
        }
        Ok(self.after("SAVEPOINT", Self::identifier)?.map(TransactionControl::Savepoint))
    }

    /// Translates transaction modes to the settings that they stand for.
    fn transaction_modes(&mut self, prefix: &str) -> Result<Assignments> {
        let mut modes = Vec::new();
        while !self.at_end() {
            let (name, value) = self.choose(&[
                ("ISOLATION LEVEL SERIALIZABLE", ("isolation", "serializable")),
                ("ISOLATION LEVEL REPEATABLE READ", ("isolation", "repeatable read")),
                ("ISOLATION LEVEL READ COMMITTED", ("isolation", "read committed")),
                ("ISOLATION LEVEL READ UNCOMMITTED", ("isolation", "read uncommitted")),
                ("READ ONLY", ("read_only", "on")),
                ("READ WRITE", ("read_only", "off")),
                ("DEFERRABLE", ("deferrable", "on")),
                ("NOT DEFERRABLE", ("deferrable", "off")),
            ])?;
            modes.push((format!("{prefix}transaction_{name}"), Some(value.to_owned())));
            self.eat(",");
        }
        Ok(modes)
    }

    fn set(&mut self) -> Result<Utility> {
        if self.eat("CONSTRAINTS") {
            let names = self.unless("ALL", |parser| parser.list(Self::name))?;
            return Ok(Utility::SetConstraints { names, deferred: self.choose(&[("DEFERRED", true), ("IMMEDIATE", false)])? });
        }
        if self.eat("SESSION CHARACTERISTICS AS TRANSACTION") {
            return Ok(Utility::Set { assignments: self.transaction_modes("default_")?, local: false });
        }
        let local = !self.eat("SESSION") && self.eat("LOCAL");
        if self.eat("TRANSACTION") {
            return Ok(Utility::Set { assignments: self.transaction_modes("")?, local: true });
        }
        self.reject("SET", "TIME ZONE INTERVAL")?;
        let name = match self.choose(&[("TIME ZONE", "timezone"), ("NAMES", "client_encoding"), ("SCHEMA", "search_path")]) {
            Ok(name) => name.to_owned(),
            Err(_) => {
                let name = self.setting_name()?;
                self.choose(&[("TO", ()), ("=", ())])?;
                name
            }
        };
        let item = |parser: &mut Self| parser.value().map(|value| if name == "search_path" { quote_ident(&value) } else { value });
        let is_default = self.eat("DEFAULT") || (name == "timezone" && self.eat("LOCAL"));
        let value = if is_default { None } else { Some(self.list(item)?.join(", ")) };
        Ok(Utility::Set { assignments: vec![(name, value)], local })
    }

    fn setting_name(&mut self) -> Result<String> {
        let phrases = [
            ("TIME ZONE", "timezone"),
            ("TRANSACTION ISOLATION LEVEL", "transaction_isolation"),
            ("SESSION AUTHORIZATION", "session_authorization"),
        ];
        self.choose(&phrases).map(str::to_owned).or_else(|_| Ok(self.separated(".", Self::identifier)?.join(".")))
    }

    fn declare(&mut self) -> Result<Statement> {
        let name = self.identifier()?;
        while self.eat_any(&["INSENSITIVE", "ASENSITIVE", "SCROLL", "NO SCROLL"]).is_some() {}
        self.reject("DECLARE", "BINARY")?;
        let hold = self.choose(&[("CURSOR FOR", false), ("CURSOR WITHOUT HOLD FOR", false), ("CURSOR WITH HOLD FOR", true)])?;
        if self.at_any(&["INSERT", "UPDATE", "DELETE"]) {
            return Err(self.unexpected());
        }
        Ok(Statement::Planned(self.planned()?, Destination::Cursor { name, hold }))
    }

    fn fetch(&mut self, returns_rows: bool) -> Result<Utility> {
        let direction = match self.eat_any(&["FIRST", "LAST", "ABSOLUTE", "RELATIVE", "NEXT", "PRIOR", "FORWARD", "BACKWARD"]) {
            Some("FIRST") => Direction::Absolute(1),
            Some("LAST") => Direction::Absolute(-1),
            Some("ABSOLUTE") => Direction::Absolute(self.integer()?),
            Some("RELATIVE") => Direction::Relative(self.integer()?),
            word => {
                let count = self.unless("ALL", |parser| if parser.at_number() { parser.integer() } else { Ok(1) })?.unwrap_or(i64::MAX);
                Direction::Count(if matches!(word, Some("PRIOR" | "BACKWARD")) { count.saturating_neg() } else { count })
            }
        };
        self.eat_any(&["FROM", "IN"]);
        Ok(Utility::Fetch { cursor: self.identifier()?, direction, returns_rows })
    }

    fn lock(&mut self) -> Result<Utility> {
        self.eat("TABLE");
        let tables = self.list(Self::table_name)?;
        // Writers hold `KeyShare`, so every mode that excludes them maps to `Update`.
        let modes = [
            ("ACCESS SHARE MODE", LockMode::KeyShare),
            ("ROW SHARE MODE", LockMode::KeyShare),
            ("ROW EXCLUSIVE MODE", LockMode::KeyShare),
            ("SHARE UPDATE EXCLUSIVE MODE", LockMode::NoKeyUpdate),
            ("SHARE MODE", LockMode::Update),
            ("SHARE ROW EXCLUSIVE MODE", LockMode::Update),
            ("EXCLUSIVE MODE", LockMode::Update),
            ("ACCESS EXCLUSIVE MODE", LockMode::Update),
        ];
        let mode = self.after("IN", |parser| parser.choose(&modes))?.unwrap_or(LockMode::Update);
        Ok(Utility::Lock { tables, mode, wait: if self.eat("NOWAIT") { LockWait::NoWait } else { LockWait::Block } })
    }

    fn create_database(&mut self) -> Result<Utility> {
        let name = self.identifier()?;
        let mut owner = None;
        self.eat("WITH");
        while !self.at_end() {
            let option = self.identifier()?.to_uppercase();
            self.eat("=");
            if option == "OWNER" {
                owner = Some(self.role()?);
                continue;
            }
            match (option.as_str(), self.value()?.to_lowercase().as_str()) {
                ("ENCODING", "utf8" | "utf-8" | "unicode")
                | ("TEMPLATE", "template0" | "template1")
                | ("LOCALE" | "LC_COLLATE" | "LC_CTYPE", "c" | "posix") => {}
                (_, value) => return Err(Error::unsupported(format!("CREATE DATABASE with {option} {value}"))),
            }
        }
        Ok(Utility::CreateDatabase { name, owner })
    }

    /// Parses `(name [value], ...)`, or else any of the `bare` keywords.
    fn options(&mut self, bare: &[&'static str]) -> Result<CopyOptions> {
        if !self.at("(") || self.at_any(&["( SELECT", "( WITH", "( VALUES", "( ("]) {
            return Ok(std::iter::from_fn(|| self.eat_any(bare)).map(|name| (name.to_lowercase(), Vec::new())).collect());
        }
        self.tuple(|parser| {
            let name = parser.identifier()?;
            let values = match parser.peek(0) {
                Token::Comma | Token::RParen => Vec::new(),
                Token::LParen => parser.tuple(Self::value)?,
                _ => vec![parser.value_or_star()?],
            };
            Ok((name, values))
        })
    }

    fn value_or_star(&mut self) -> Result<String> {
        Ok(self.unless("*", Self::value)?.unwrap_or_else(|| "*".to_owned()))
    }

    fn explain(&mut self) -> Result<Statement> {
        let (mut analyze, mut verbose) = (false, false);
        for (name, values) in self.options(&["ANALYZE", "ANALYSE", "VERBOSE"])? {
            match name.as_str() {
                "analyze" | "analyse" => analyze = is_enabled(&name, &values)?,
                "verbose" => verbose = is_enabled(&name, &values)?,
                "format" if values != ["text"] => return Err(Error::unsupported(format!("EXPLAIN format {}", values.concat()))),
                "format" | "costs" | "timing" | "summary" | "buffers" | "settings" | "wal" => {}
                _ => bail!(SYNTAX_ERROR, "unrecognized EXPLAIN option \"{name}\""),
            }
        }
        self.reject("EXPLAIN", "EXECUTE, CREATE, DECLARE, REFRESH, MERGE")?;
        Ok(Statement::Planned(self.planned()?, Destination::Explain { analyze, verbose }))
    }

    fn maintain(&mut self, tag: &'static str) -> Result<Statement> {
        let mut analyze = tag == "ANALYZE";
        for (name, values) in self.options(&["FULL", "FREEZE", "VERBOSE", "ANALYZE"])? {
            analyze |= name == "analyze" && is_enabled(&name, &values)?;
        }
        let table = |parser: &mut Self| {
            let name = parser.name()?;
            parser.optional_tuple(Self::identifier)?;
            Ok(name)
        };
        let names = if self.at_end() { Vec::new() } else { self.list(table)? };
        Ok(Statement::Ddl(Box::new(Ddl::Maintain { names, analyze }), tag))
    }

    fn copy(&mut self) -> Result<Statement> {
        let query = if self.at("(") {
            self.parenthesized(|parser| parser.0.parse_statement().map_err(syntax_error))?
        } else {
            let table = self.name()?;
            let columns = self.optional_tuple(Self::identifier)?;
            if self.eat("FROM") {
                return Ok(Statement::Utility(Utility::CopyFrom { table, columns, options: self.copy_options()? }));
            }
            let quote = |name: &String| format!("\"{}\"", name.replace('"', "\"\""));
            let list = if columns.is_empty() { "*".to_owned() } else { columns.iter().map(quote).collect::<Vec<_>>().join(", ") };
            let table = table.schema.iter().chain([&table.name]).map(quote).collect::<Vec<_>>().join(".");
            ast::Statement::Query(Box::new(sql_planner::parse_query(&format!("SELECT {list} FROM {table}"))?))
        };
        self.expect("TO")?;
        Ok(Statement::Planned(Box::new(query), Destination::Copy(self.copy_options()?)))
    }

    fn copy_options(&mut self) -> Result<CopyOptions> {
        if self.at("PROGRAM") || self.string().is_ok() {
            return Err(Error::unsupported("COPY with a server file or program").with_hint("Use STDIN, STDOUT or psql's \\copy."));
        }
        self.choose(&[("STDIN", ()), ("STDOUT", ())])?;
        self.eat("WITH");
        let mut options = self.options(&[])?;
        loop {
            let (name, values) = if let Some(format) = self.eat_any(&["csv", "binary"]) {
                ("format", vec![format.to_owned()])
            } else if let Some(name) = self.eat_any(&["header", "freeze"]) {
                (name, Vec::new())
            } else if let Some(name) = self.eat_any(&["delimiter", "null", "quote", "escape", "encoding"]) {
                self.eat("AS");
                (name, vec![self.string()?])
            } else if let Some(name) = self.eat_any(&["force quote", "force not null", "force null"]) {
                (name, self.list(Self::value_or_star)?)
            } else {
                self.reject("COPY with", "WHERE")?;
                return Ok(options);
            };
            options.push((name.replace(' ', "_"), values));
        }
    }
}

fn is_enabled(name: &str, values: &[String]) -> Result<bool> {
    values.first().map_or(Some(true), |value| parse_bool(value)).ok_or_else(|| error!(SYNTAX_ERROR, "{name} requires a Boolean value"))
}
