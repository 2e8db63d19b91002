//! Transaction control and utility statements.

use sql_storage::{LockWait, TableMode};
use sql_syntax::ast::{self, Node, Value};
use sql_types::{Datum, DefaultEnv, Error, Result, Type, quote_ident};

use super::options::{is_enabled, text};
use super::{
    Assignments, CopyOptions, Ddl, Destination, Direction, ExplainOptions, Name, Planned, Role,
    Statement, TransactionControl, Utility, ddl, reject,
};

/// The bits of `DeclareCursorStmt::options`.
const CURSOR_BINARY: i32 = 0x1;
const CURSOR_SCROLL: i32 = 0x2;
const CURSOR_NO_SCROLL: i32 = 0x4;
const CURSOR_HOLD: i32 = 0x20;

/// `sql` is the statement's text.
pub(super) fn statement(tree: Node, sql: &str) -> Result<Statement> {
    let optional = |name: String| Some(name).filter(|name| !name.is_empty());
    Ok(Statement::Utility(match tree {
        Node::SelectStmt(mut query) => {
            return Ok(match take_into(&mut query) {
                Some(into) => Statement::Ddl(
                    Box::new(super::create::table_as(*into, query, false, false)?),
                    "SELECT INTO",
                ),
                None => planned(Node::SelectStmt(query), Destination::Client),
            });
        }
        Node::InsertStmt(_)
        | Node::UpdateStmt(_)
        | Node::DeleteStmt(_)
        | Node::MergeStmt(_)
        | Node::CallStmt(_) => {
            return Ok(planned(tree, Destination::Client));
        }
        Node::CreateFunctionStmt(mut create) if create.sql_body.given().is_some() => {
            super::routine_body::quote(&mut create, sql)?;
            return statement(Node::CreateFunctionStmt(create), sql);
        }
        Node::TransactionStmt(control) => {
            return transaction_control(*control).map(Statement::Transaction);
        }
        Node::ExecuteStmt(execute) => return Ok(Statement::Execute(execute.name, execute.params)),
        Node::ExplainStmt(options) => return explain(*options),
        Node::CopyStmt(options) => return copy(*options),
        Node::VacuumStmt(options) => return maintain(&options),
        Node::DeclareCursorStmt(cursor) => {
            reject(&[(cursor.options & CURSOR_BINARY != 0, "DECLARE BINARY")])?;
            let has = |option| cursor.options & option != 0;
            let hold = has(CURSOR_HOLD);
            let scroll = has(CURSOR_SCROLL | CURSOR_NO_SCROLL).then(|| has(CURSOR_SCROLL));
            return Ok(planned(
                cursor.query,
                Destination::Cursor {
                    name: cursor.portalname,
                    hold,
                    scroll,
                },
            ));
        }
        Node::VariableSetStmt(assignment) => set(&assignment)?,
        Node::VariableShowStmt(show) => Utility::Show(Some(show.name).filter(|name| name != "all")),
        Node::ConstraintsSetStmt(timing) => {
            let names = Some(
                timing
                    .constraints
                    .iter()
                    .map(Name::from)
                    .collect::<Vec<_>>(),
            )
            .filter(|names| !names.is_empty());
            Utility::SetConstraints {
                names,
                deferred: timing.deferred,
            }
        }
        Node::DiscardStmt(discard) => match discard.target.as_str() {
            "DISCARD_ALL" => Utility::DiscardAll,
            "DISCARD_PLANS" => Utility::DiscardPlans,
            "DISCARD_SEQUENCES" => Utility::DiscardSequences,
            _ => Utility::DiscardTemporary,
        },
        Node::DoStmt(block) => {
            let option = |name| {
                block
                    .args
                    .iter()
                    .find(|option| option.defname == name)
                    .map(|option| text(&option.arg))
                    .transpose()
            };
            reject(&[(
                option("language")?.is_some_and(|language| language != "plpgsql"),
                "DO in a language other than plpgsql",
            )])?;
            Utility::Do(option("as")?.unwrap_or_default())
        }
        Node::ListenStmt(listen) => Utility::Listen(listen.conditionname),
        Node::UnlistenStmt(unlisten) => Utility::Unlisten(optional(unlisten.conditionname)),
        Node::NotifyStmt(notify) => Utility::Notify {
            channel: notify.conditionname,
            payload: notify.payload,
        },
        Node::PrepareStmt(prepare) => Utility::Prepare {
            types: prepare.argtypes,
            name: prepare.name,
            statement: prepare.query,
        },
        Node::DeallocateStmt(deallocate) => Utility::Deallocate(optional(deallocate.name)),
        Node::FetchStmt(fetch) => Utility::Fetch {
            direction: direction(&fetch),
            returns_rows: !fetch.ismove,
            cursor: fetch.portalname,
        },
        Node::ClosePortalStmt(close) => Utility::Close(optional(close.portalname)),
        Node::LockStmt(lock) => {
            let mode = match lock.mode {
                1 => TableMode::AccessShare,
                2 => TableMode::RowShare,
                3 => TableMode::RowExclusive,
                4 => TableMode::ShareUpdateExclusive,
                5 => TableMode::Share,
                6 => TableMode::ShareRowExclusive,
                7 => TableMode::Exclusive,
                _ => TableMode::AccessExclusive,
            };
            let tables = lock.relations.iter().map(Name::from).collect();
            Utility::Lock {
                tables,
                mode,
                wait: if lock.nowait {
                    LockWait::NoWait
                } else {
                    LockWait::Block
                },
            }
        }
        Node::CreatedbStmt(create) => create_database(*create)?,
        Node::RenameStmt(rename) if rename.rename_type == "OBJECT_DATABASE" => {
            Utility::RenameDatabase {
                old: rename.subname,
                new: rename.newname,
            }
        }
        Node::DropdbStmt(drop) => Utility::DropDatabase {
            name: drop.dbname,
            if_exists: drop.missing_ok,
            force: !drop.options.is_empty(),
        },
        _ => {
            return ddl::statement(tree)?
                .map(|(ddl, tag)| Statement::Ddl(Box::new(ddl), tag))
                .ok_or_else(|| super::unsupported(sql));
        }
    }))
}

fn planned(tree: Node, destination: Destination) -> Statement {
    Statement::Planned(Planned::Tree(tree), destination)
}

/// `INTO` belongs to the first `SELECT` of a set operation.
fn take_into(query: &mut ast::SelectStmt) -> Option<Box<ast::IntoClause>> {
    query
        .into_clause
        .take()
        .or_else(|| take_into(query.larg.as_mut()?))
}

fn transaction_control(control: ast::TransactionStmt) -> Result<TransactionControl> {
    Ok(match control.kind.trim_start_matches("TRANS_STMT_") {
        "BEGIN" => TransactionControl::Begin(transaction_modes(&control.options, "")?, "BEGIN"),
        "START" => TransactionControl::Begin(
            transaction_modes(&control.options, "")?,
            "START TRANSACTION",
        ),
        kind @ ("COMMIT" | "ROLLBACK") => TransactionControl::End {
            commit: kind == "COMMIT",
            chain: control.chain,
        },
        "SAVEPOINT" => TransactionControl::Savepoint(control.savepoint_name),
        "RELEASE" => TransactionControl::Release(control.savepoint_name),
        "ROLLBACK_TO" => TransactionControl::RollbackTo(control.savepoint_name),
        _ => return Err(Error::unsupported("two-phase commit")),
    })
}

/// Translates transaction modes to the settings that they stand for.
fn transaction_modes<'a>(
    modes: impl IntoIterator<Item = &'a ast::DefElem>,
    prefix: &str,
) -> Result<Assignments> {
    modes
        .into_iter()
        .map(|mode| Ok((format!("{prefix}{}", mode.defname), Some(text(&mode.arg)?))))
        .collect()
}

fn set(set: &ast::VariableSetStmt) -> Result<Utility> {
    let name = set.name.clone();
    let local = set.is_local;

    let modes = set.args.iter().filter_map(|mode| {
        if let Node::DefElem(mode) = mode {
            Some(&**mode)
        } else {
            None
        }
    });
    let value = match (set.kind.as_str(), name.as_str()) {
        ("VAR_RESET", _) => return Ok(Utility::Reset(Some(name))),
        ("VAR_RESET_ALL", _) => return Ok(Utility::Reset(None)),
        ("VAR_SET_MULTI", "TRANSACTION") => {
            return Ok(Utility::Set {
                assignments: transaction_modes(modes, "")?,
                local: true,
            });
        }
        ("VAR_SET_MULTI", "SESSION CHARACTERISTICS") => {
            return Ok(Utility::Set {
                assignments: transaction_modes(modes, "default_")?,
                local,
            });
        }
        ("VAR_SET_MULTI", "TRANSACTION SNAPSHOT") => {
            return setting(set).map(Utility::ImportSnapshot);
        }
        ("VAR_SET_DEFAULT", _) => None,
        ("VAR_SET_VALUE", _) => Some(setting(set)?),
        _ => {
            return Err(Error::unsupported("SET FROM CURRENT"));
        }
    };
    Ok(Utility::Set {
        assignments: vec![(name, value)],
        local,
    })
}

pub(crate) fn setting(set: &ast::VariableSetStmt) -> Result<String> {
    Ok(set
        .args
        .iter()
        .map(|value| setting_value(&set.name, value))
        .collect::<Result<Vec<_>>>()?
        .join(", "))
}

fn setting_value(name: &str, value: &Node) -> Result<String> {
    match value {
        // `SET TIME ZONE INTERVAL` means the same as a number of hours.
        Node::TypeCast(cast) => {
            match Datum::from_text(&text(&cast.arg)?, Type::Interval, &DefaultEnv)? {
                Datum::Interval(offset) if offset.months == 0 && offset.days == 0 => {
                    Ok((offset.micros as f64 / 3.6e9).to_string())
                }
                _ => bail!(
                    INVALID_PARAMETER_VALUE,
                    "a time zone interval cannot include months or days"
                ),
            }
        }
        Node::Const(word, _) if let ("search_path", Value::String(schema)) = (name, &**word) => {
            Ok(quote_ident(schema))
        }
        _ => text(value),
    }
}

fn direction(fetch: &ast::FetchStmt) -> Direction {
    match fetch.direction.as_str() {
        "FETCH_ABSOLUTE" => Direction::Absolute(fetch.how_many),
        "FETCH_RELATIVE" => Direction::Relative(fetch.how_many),
        "FETCH_BACKWARD" => Direction::Count(fetch.how_many.saturating_neg()),
        _ => Direction::Count(fetch.how_many),
    }
}

fn create_database(create: ast::CreatedbStmt) -> Result<Utility> {
    let mut owner = None;
    let mut locale = super::LocaleOptions::default();
    let mut common = None;
    let mut template = None;
    let mut is_icu = false;
    for option in create
        .options
        .iter()
        .filter(|option| option.arg.given().is_some())
    {
        let value = text(&option.arg)?;
        match (option.defname.as_str(), value.to_lowercase().as_str()) {
            ("owner", _) => owner = Some(Role::Named(value)),
            ("template", "template0" | "template1") => {}
            ("template", _) => template = Some(value),
            ("locale", _) => common = Some(value),
            ("lc_collate", _) => locale.collate = Some(value),
            ("lc_ctype", _) => locale.ctype = Some(value),
            ("icu_locale", _) => locale.icu = Some(value),
            ("locale_provider", "icu") => is_icu = true,
            ("encoding", "utf8" | "utf-8" | "unicode")
            | ("locale_provider", "libc")
            | ("tablespace", "pg_default")
            | ("connection_limit", "-1")
            | ("allow_connections", "true")
            | ("is_template", "false")
            | ("strategy", "wal_log" | "file_copy") => {}
            (name, value) => {
                return Err(Error::unsupported(format!(
                    "CREATE DATABASE with {} {value}",
                    name.to_uppercase()
                )));
            }
        }
    }
    ensure!(
        is_icu == locale.icu.is_some(),
        INVALID_OBJECT_DEFINITION,
        "ICU_LOCALE and LOCALE_PROVIDER icu must be given together"
    );
    locale.collate = locale.collate.or(common.clone());
    locale.ctype = locale.ctype.or(common);
    Ok(Utility::CreateDatabase {
        name: create.dbname,
        owner,
        locale,
        template,
    })
}

fn explain(explain: ast::ExplainStmt) -> Result<Statement> {
    let mut options = ExplainOptions::new(false);
    let mut summary = None;
    for option in &explain.options {
        match option.defname.as_str() {
            "analyze" => options.analyze = is_enabled(option)?,
            "costs" => options.costs = is_enabled(option)?,
            "timing" => options.timing = is_enabled(option)?,
            "summary" => summary = Some(is_enabled(option)?),
            "format" => match text(&option.arg)?.to_lowercase().as_str() {
                format @ ("text" | "json") => options.json = format == "json",
                other => return Err(Error::unsupported(format!("EXPLAIN format {other}"))),
            },
            "verbose" | "buffers" | "settings" | "wal" => {}
            name => bail!(SYNTAX_ERROR, "unrecognized EXPLAIN option \"{name}\""),
        }
    }
    let is_planned = matches!(
        explain.query,
        Node::SelectStmt(_)
            | Node::InsertStmt(_)
            | Node::UpdateStmt(_)
            | Node::DeleteStmt(_)
            | Node::MergeStmt(_)
    );
    reject(&[(
        !is_planned,
        "EXPLAIN of a statement other than a query or DML",
    )])?;
    Ok(planned(
        explain.query,
        Destination::Explain(ExplainOptions {
            summary: summary.unwrap_or(options.analyze),
            ..options
        }),
    ))
}

fn maintain(vacuum: &ast::VacuumStmt) -> Result<Statement> {
    let mut analyze = !vacuum.is_vacuumcmd;
    for option in &vacuum.options {
        analyze |= option.defname == "analyze" && is_enabled(option)?;
    }
    let names = vacuum
        .rels
        .iter()
        .map(|table| Name::from(&table.relation))
        .collect();
    Ok(Statement::Ddl(
        Box::new(Ddl::Maintain { names, analyze }),
        if vacuum.is_vacuumcmd {
            "VACUUM"
        } else {
            "ANALYZE"
        },
    ))
}

fn copy(copy: ast::CopyStmt) -> Result<Statement> {
    if copy.is_program || !copy.filename.is_empty() {
        return Err(Error::unsupported("COPY with a server file or program")
            .with_hint("Use STDIN, STDOUT or psql's \\copy."));
    }
    let options = copy.options.iter().map(|option| {
        Ok((
            option.defname.clone(),
            option.arg.items().iter().map(text).collect::<Result<_>>()?,
        ))
    });
    let options: CopyOptions = options.collect::<Result<_>>()?;
    let columns = copy.attlist.0;
    Ok(match copy.relation.as_ref().map(Name::from) {
        Some(table) if copy.is_from => Statement::Utility(Utility::CopyFrom {
            table,
            columns,
            options,
            filter: copy.where_clause,
        }),
        Some(table) => {
            Statement::Planned(Planned::Table(table, columns), Destination::Copy(options))
        }
        None => planned(copy.query, Destination::Copy(options)),
    })
}
