//! The interactive prompt: line editing, history and backslash commands.

use super::catalog::Catalog;
use super::completion::CommandCompleter;
use super::history::{History, LINES_MAX};
use super::line::{Line, Request};
use super::session::is_endless;
use super::{Client, unusable};
use crate::ToolError;
use crate::format::micros;
use rustyline::error::ReadlineError;
use rustyline::history::MemHistory;
use rustyline::{CompletionType, Config, Editor};
use shards::wire::Value;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const HELP: &str = "Type a command. Tab completes commands, options and keys.
  GET k | jq .name       pipe the reply to a shell command
  \\watch 1s GET k        repeat a command until Ctrl-C
  \\timing                toggle command timing
  help GET               show help for a command
  \\q, quit, Ctrl-D       exit (Ctrl-C only interrupts the current command)";

/// State of an interactive session.
pub(super) struct Repl {
    client: Client,
    editor: Editor<CommandCompleter, MemHistory>,
    history: History,
    catalog: Rc<Catalog>,
    tells_time: bool,
}

impl Repl {
    pub(super) fn begin(client: Client) -> Result<Repl, ToolError> {
        signal_hook::flag::register(signal_hook::consts::SIGINT, client.wait_policy.interrupted.clone())
            .map_err(ToolError::step("cannot install the SIGINT handler"))?;
        let catalog = Rc::new(catalog(&client));
        let config = Config::builder().completion_type(CompletionType::List).max_history_size(LINES_MAX).map_err(unusable)?.build();
        let memory = MemHistory::with_config(&config);
        let mut editor = Editor::with_history(config, memory).map_err(unusable)?;
        editor.set_helper(Some(CommandCompleter { session: client.session.clone(), catalog: catalog.clone() }));
        let history = History::of_user();
        for line in history.load() {
            editor.add_history_entry(line).map_err(unusable)?;
        }
        eprintln!("connected to {}; type `help` for help", client.session.borrow().endpoint());
        Ok(Repl { client, editor, history, catalog, tells_time: false })
    }

    /// Runs until Ctrl-D. A failed command does not end the session.
    pub(super) fn hold(mut self) -> Result<u8, ToolError> {
        while let Some(typed) = self.next_line()? {
            let done = match Line::parse(&typed) {
                Ok(Line::Quit) => break,
                Ok(line) => self.obey(line),
                Err(wrong) => Err(ToolError::Usage(wrong)),
            };
            match done {
                Ok(()) => {}
                Err(ToolError::BrokenPipe) => break,
                Err(ToolError::Interrupted) => eprintln!(),
                Err(trouble) => eprintln!("{trouble}"),
            }
        }
        Ok(0)
    }

    /// Returns `None` at end of input.
    fn next_line(&mut self) -> Result<Option<String>, ToolError> {
        let typed = loop {
            let prompt = self.client.session.borrow().prompt();
            self.client.wait_policy.interrupted.store(false, Ordering::SeqCst);
            match self.editor.readline(&prompt) {
                Ok(typed) => break typed.trim().to_owned(),
                Err(ReadlineError::Interrupted) => {}
                Err(ReadlineError::Eof) => return Ok(None),
                Err(error) => return Err(unusable(error)),
            }
        };
        if !typed.is_empty() && self.history.add(&typed) {
            self.editor.add_history_entry(&typed).map_err(unusable)?;
        }
        Ok(Some(typed))
    }

    fn obey(&mut self, line: Line) -> Result<(), ToolError> {
        match line {
            Line::Nothing | Line::Quit => {}
            Line::Timing => {
                self.tells_time = !self.tells_time;
                eprintln!("timing is {}", if self.tells_time { "on" } else { "off" });
            }
            Line::Help(words) if words.is_empty() => eprintln!("{HELP}"),
            Line::Help(words) => match self.catalog.help(&words) {
                Some(help) => eprint!("{help}"),
                None => eprintln!("no help available for {}", words.join(" ")),
            },
            Line::Watch(every, request) => self.watch(every, &request)?,
            Line::Request(request) => {
                self.client.run(&request)?;
                if self.tells_time {
                    eprintln!("{}", micros(self.client.session.borrow().took.as_micros() as f64));
                }
            }
        }
        Ok(())
    }

    /// Repeats a request until Ctrl-C. A destructive command is confirmed once.
    fn watch(&self, every: Duration, request: &Request) -> Result<(), ToolError> {
        if is_endless(&request.words) {
            return Err(ToolError::Usage(format!("{} streams its output and cannot be repeated", request.name().to_uppercase())));
        }
        if !self.client.may_run(&request.words)? {
            return Ok(());
        }
        loop {
            self.client.ask(request)?;
            self.client.wait_policy.wait(every)?;
        }
    }
}

/// Fetches command metadata for hints. Empty if the server is too old or the user lacks permission.
fn catalog(client: &Client) -> Catalog {
    let mut session = client.session.borrow_mut();
    let docs = session.look(&["COMMAND", "DOCS"]).unwrap_or(Value::Null);
    let table = session.look(&["COMMAND"]).unwrap_or(Value::Null);
    Catalog::read(&docs, &table)
}
