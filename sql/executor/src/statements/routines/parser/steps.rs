//! Parses the statements of PL/pgSQL.

use sql_syntax::ast::{self, Node};
use sql_types::{Error, Result};

use super::Parser;
use crate::statements::routines::program::{CASE_OPERAND, Loop, Path, Raise, Source, Sql, Step};
use crate::syntax::{Direction, Statement};

const SEVERITIES: [&str; 5] = ["DEBUG", "LOG", "INFO", "NOTICE", "WARNING"];

impl Parser<'_> {
    pub(super) fn step(&mut self) -> Result<Step> {
        let is_assignment = self.input.peek(|input| {
            input.path().is_ok() && [": =", "=", "["].iter().any(|next| input.is_at(next))
        });
        if is_assignment {
            return self.assignment();
        }
        let label = self.label()?;
        let keyword = self.input.token(0).to_ascii_lowercase();
        match keyword.as_str() {
            "declare" | "begin" => return self.block(label).map(Step::Block),
            "loop" | "while" | "for" | "foreach" => return self.repetition(label),
            _ if !label.is_empty() => return Err(self.input.unexpected()),
            "if" | "case" | "exit" | "continue" | "return" | "raise" | "assert" | "perform"
            | "get" | "open" | "fetch" | "move" | "close" | "commit" | "rollback" | "execute" => {
                self.input.expect(&keyword)?
            }
            _ => return self.sql_statement(),
        }
        Ok(match keyword.as_str() {
            "if" | "case" => self.branches(&keyword)?,
            "exit" | "continue" => self.exit(keyword == "continue")?,
            "return" if self.input.eat("next") => Step::ReturnNext(self.optional_expression()?),
            "return" if self.input.eat("query") => Step::ReturnQuery(self.source(";")?),
            "return" => Step::Return(self.optional_expression()?),
            "raise" => Step::Raise(self.raise()?),
            "assert" => Step::Assert(
                self.expression(&[",", ";"])?,
                self.input
                    .eat(",")
                    .then(|| self.expression(&[";"]))
                    .transpose()?,
            ),
            "perform" => Step::Perform(self.expression(&[";"])?),
            "get" => self.diagnostics()?,
            "open" => self.open()?,
            "fetch" | "move" => self.fetch()?,
            "close" => Step::Close(self.input.path()?),
            "execute" => self.execute()?,
            _ => Step::EndTransaction {
                commit: keyword == "commit",
                chain: !self.input.eat("and no chain") && self.input.eat("and chain"),
            },
        })
    }

    fn optional_expression(&mut self) -> Result<Option<Sql>> {
        (!self.input.is_at(";"))
            .then(|| self.expression(&[";"]))
            .transpose()
    }

    fn targets(&mut self) -> Result<Vec<Path>> {
        self.list(",", |parser| parser.input.path())
    }

    fn assignment(&mut self) -> Result<Step> {
        let path = self.input.path()?;
        let subscripts = self.input.skip_to(&[": =", "="])?;
        self.input.eat(":");
        self.input.expect("=")?;
        let text = self.input.until(&[";"])?;
        let mut tree = sql_syntax::parse_selection(text)?;
        if let (false, Node::SelectStmt(query)) = (subscripts.is_empty(), &mut tree) {
            let (Node::AIndirection(access), Some(first)) = (
                sql_syntax::parse_expr(&format!("x{subscripts}"))?,
                query.target_list.first_mut(),
            ) else {
                return Err(self.input.unexpected());
            };
            let target = Node::ColumnRef(Box::new(ast::ColumnRef {
                fields: path.iter().cloned().map(Node::String).collect(),
                location: ast::Location::UNKNOWN,
            }));
            first.val = Node::Store(Box::new(ast::Store {
                target,
                indirection: access.indirection,
                value: std::mem::take(&mut first.val),
            }));
        }
        Ok(Step::Assign(path, Sql::new(text, Statement::query(tree))))
    }

    /// Takes the `INTO` clause out of the statement.
    fn sql_statement(&mut self) -> Result<Step> {
        let mut text = String::new();
        let mut into = Vec::new();
        let mut is_strict = false;
        while !self.input.is_at(";") {
            text = format!(
                "{text}\n{}",
                self.input
                    .skip_to(&["insert into", "merge into", "into", ";"])?
            );
            if let Some(words) = ["insert into", "merge into"]
                .into_iter()
                .find(|words| self.input.eat(words))
            {
                text = format!("{text}\n{words}");
            } else if self.input.eat("into") {
                ensure!(
                    into.is_empty(),
                    SYNTAX_ERROR,
                    "INTO specified more than once"
                );
                is_strict = self.input.eat("strict");
                into = self.targets()?;
            }
        }
        Ok(Step::Execute {
            source: Source::Static(Sql::statement(&text)?.into()),
            into,
            is_strict,
        })
    }

    fn execute(&mut self) -> Result<Step> {
        let text = self.expression(&["into", "using", ";"])?;
        let mut values = Vec::new();
        let mut into = Vec::new();
        let mut is_strict = false;
        loop {
            if into.is_empty() && self.input.eat("into") {
                is_strict = self.input.eat("strict");
                into = self.targets()?;
            } else if values.is_empty() && self.input.eat("using") {
                values = self.list(",", |parser| parser.expression(&[",", "into", ";"]))?;
            } else {
                return Ok(Step::Execute {
                    source: Source::Dynamic(text, values),
                    into,
                    is_strict,
                });
            }
        }
    }

    fn source(&mut self, stop: &str) -> Result<Source> {
        if !self.input.eat("execute") {
            let sql = Sql::statement(self.input.until(&[stop])?)?;
            return Ok(Source::Static(sql.into()));
        }
        let text = self.expression(&["using", stop])?;
        Ok(Source::Dynamic(
            text,
            if self.input.eat("using") {
                self.list(",", |parser| parser.expression(&[",", stop]))?
            } else {
                Vec::new()
            },
        ))
    }

    /// A declared cursor with its arguments, if the next name is one.
    fn bound_cursor(&mut self) -> Result<Option<Source>> {
        let name = self.input.peek(|input| input.name().ok());
        let Some(cursor) = self
            .cursors
            .iter()
            .rfind(|cursor| Some(&cursor.name) == name.as_ref())
            .cloned()
        else {
            return Ok(None);
        };
        self.input.name()?;
        let mut positions = 0..;
        let mut arguments = self.parenthesized(|parser| {
            let name = parser
                .input
                .peek(|input| input.name().ok().filter(|_| input.is_at(": =")));
            let position = positions.next();
            let position = name.as_ref().map_or(position, |name| {
                cursor.parameters.iter().position(|(own, _)| own == name)
            });
            name.map_or(Ok(()), |_| {
                parser.input.name().and_then(|_| parser.input.expect(": ="))
            })?;
            Ok((position, parser.expression(&[",", ")"])?))
        })?;
        arguments.sort_by_key(|(position, _)| *position);
        let fits = arguments
            .iter()
            .map(|(position, _)| *position)
            .eq((0..cursor.parameters.len()).map(Some));
        ensure!(
            fits,
            SYNTAX_ERROR,
            "the arguments do not match the parameters of cursor \"{}\"",
            cursor.name
        );
        Ok(Some(Source::Cursor(
            cursor,
            arguments
                .into_iter()
                .map(|(_, argument)| argument)
                .collect(),
        )))
    }

    fn branches(&mut self, keyword: &str) -> Result<Step> {
        let is_case = keyword == "case";
        let mut branches = Vec::new();
        let operand = (is_case && !self.input.is_at("when"))
            .then(|| self.expression(&["when"]))
            .transpose()?;
        let continuations = if is_case {
            &["when"][..]
        } else {
            &["elsif", "elseif"]
        };
        while (!is_case && branches.is_empty())
            || continuations.iter().any(|word| self.input.eat(word))
        {
            let test = self.input.until(&["then"])?;
            let test = if operand.is_some() {
                Sql::expression(&format!("\"{CASE_OPERAND}\" IN ({test})"))
            } else {
                Sql::expression(test)
            }?;
            self.input.expect("then")?;
            branches.push((
                test,
                self.steps(&[continuations, &["else", "end"]].concat())?,
            ));
        }
        let otherwise = if self.input.eat("else") {
            Some(self.steps(&["end"])?)
        } else {
            (!is_case).then(Vec::new)
        };
        self.input
            .expect(&format!("end {keyword}"))
            .map(|()| Step::If {
                operand,
                branches,
                otherwise,
            })
    }

    fn repetition(&mut self, label: String) -> Result<Step> {
        let kind = if self.input.eat("for") {
            self.for_loop()?
        } else if self.input.eat("foreach") {
            let targets = self.targets()?;
            let slice = if self.input.eat("slice") {
                self.input
                    .until(&["in"])?
                    .parse()
                    .map_err(|_| self.input.unexpected())?
            } else {
                0
            };
            self.input.expect("in array")?;
            Loop::Elements {
                targets,
                slice,
                array: self.expression(&["loop"])?,
            }
        } else {
            Loop::While(
                self.input
                    .eat("while")
                    .then(|| self.expression(&["loop"]))
                    .transpose()?,
            )
        };
        self.input.expect("loop")?;
        self.labels.push((label, true));
        let steps = self.steps(&["end"])?;
        self.input.expect("end loop")?;
        Ok(Step::Loop {
            label: self.end_label()?,
            kind,
            steps,
        })
    }

    fn for_loop(&mut self) -> Result<Loop> {
        let mut targets = self.targets()?;
        self.input.expect("in")?;
        if !self
            .input
            .peek(|input| input.until(&[". .", "loop"]).is_ok() && input.is_at(". ."))
        {
            return Ok(Loop::Rows(
                targets,
                self.bound_cursor()?
                    .map_or_else(|| self.source("loop"), Ok)?,
            ));
        }
        let name = targets
            .pop()
            .and_then(|mut path| path.pop())
            .filter(|_| targets.is_empty());
        let name = name
            .ok_or_else(|| Error::syntax("integer FOR loop must have only one target variable"))?;
        let is_reverse = self.input.eat("reverse");
        let first = self.expression(&[". ."])?;
        self.input.expect(". .")?;
        let bounds = [first, self.expression(&["by", "loop"])?];
        Ok(Loop::Integers {
            name,
            is_reverse,
            bounds,
            step: self
                .input
                .eat("by")
                .then(|| self.expression(&["loop"]))
                .transpose()?,
        })
    }

    fn exit(&mut self, continues: bool) -> Result<Step> {
        let label = (!self.input.is_at(";") && !self.input.is_at("when"))
            .then(|| self.input.name())
            .transpose()?;
        let is_enclosed = self.labels.iter().any(|(own, is_loop)| {
            label
                .as_ref()
                .map_or(*is_loop, |label| own == label && (*is_loop || !continues))
        });
        ensure!(
            is_enclosed,
            SYNTAX_ERROR,
            "there is no enclosing loop or block for this {}",
            if continues { "CONTINUE" } else { "EXIT" }
        );
        Ok(Step::Exit {
            continues,
            label,
            condition: self
                .input
                .eat("when")
                .then(|| self.expression(&[";"]))
                .transpose()?,
        })
    }

    fn raise(&mut self) -> Result<Raise> {
        let mut raise = Raise {
            severity: SEVERITIES
                .into_iter()
                .find(|severity| self.input.eat(severity)),
            ..Raise::default()
        };
        self.input.eat("exception");
        if self.input.is_at_string() {
            let format = self.input.string()?;
            let values = if self.input.eat(",") {
                self.list(",", |parser| parser.expression(&[",", "using", ";"]))?
            } else {
                Vec::new()
            };
            let wanted = format.replace("%%", "").matches('%').count();
            ensure!(
                values.len() == wanted,
                SYNTAX_ERROR,
                "too {} parameters specified for RAISE",
                if values.len() < wanted { "few" } else { "many" }
            );
            raise.format = Some((format, values));
        } else if !self.input.is_at(";") && !self.input.is_at("using") {
            raise.condition = Some(self.condition()?);
        }
        if self.input.eat("using") {
            raise.options = self.list(",", |parser| {
                let name = parser.input.name()?;
                let _ = parser.input.eat(":");
                parser
                    .input
                    .expect("=")
                    .and_then(|()| Ok((name, parser.expression(&[",", ";"])?)))
            })?;
        }
        Ok(raise)
    }

    fn diagnostics(&mut self) -> Result<Step> {
        let is_stacked = !self.input.eat("current") && self.input.eat("stacked");
        self.input.expect("diagnostics")?;
        let items = self.list(",", |parser| {
            let target = parser.input.path()?;
            let _ = parser.input.eat(":");
            parser
                .input
                .expect("=")
                .and_then(|()| Ok((target, parser.input.name()?)))
        })?;
        Ok(Step::Diagnostics { is_stacked, items })
    }

    fn open(&mut self) -> Result<Step> {
        let path = self.input.peek(|input| input.path())?;
        if let Some(source) = self.bound_cursor()? {
            return Ok(Step::Open(path, source));
        }
        self.input.path()?;
        _ = self.input.eat("no scroll") || self.input.eat("scroll");
        self.input
            .expect("for")
            .and_then(|()| Ok(Step::Open(path, self.source(";")?)))
    }

    fn fetch(&mut self) -> Result<Step> {
        let words = self.input.peek(|input| {
            input.skip_to(&["from", "in", "into", ";"]).is_ok()
                && (input.is_at("from") || input.is_at("in"))
        });
        let word = [
            "next", "prior", "first", "last", "absolute", "relative", "forward", "backward",
        ]
        .into_iter()
        .find(|word| words && self.input.eat(word));
        let count = match if words {
            self.input.skip_to(&["from", "in"])?
        } else {
            ""
        } {
            "" => "1",
            all if all.eq_ignore_ascii_case("all") => "9223372036854775807",
            count => count,
        };
        let direction: fn(i64) -> Direction = match word {
            Some("prior" | "backward") => |count| Direction::Count(count.saturating_neg()),
            Some("first" | "absolute") => Direction::Absolute,
            Some("last") => |_| Direction::Absolute(-1),
            Some("relative") => Direction::Relative,
            _ => Direction::Count,
        };
        _ = self.input.eat("from") || self.input.eat("in");
        Ok(Step::Fetch {
            count: Sql::expression(count)?,
            direction,
            cursor: self.input.path()?,
            into: if self.input.eat("into") {
                self.targets()?
            } else {
                Vec::new()
            },
        })
    }
}
