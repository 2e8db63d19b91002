//! `corewheel cli`: a client for people and for scripts.
//!
//! A request on the command line, requests from the standard input, or a conversation with a line editor. What was typed is sent as it is,
//! once: only what cannot be taken back is asked about first.

mod argument;
mod catalog;
mod completion;
mod confirm;
mod history;
mod json;
mod line;
mod password;
mod printer;
mod repl;
mod secret;
mod session;
mod text;

use crate::link::WaitPolicy;
use crate::target::TargetOptions;
use crate::{EXIT_WRONG, ToolError, ended, reply};
use clap::Args;
use confirm::{Danger, danger};
use line::Request;
pub(crate) use password::ask_password;
use printer::{Format, pipe, print};
use repl::Repl;
use rustyline::error::ReadlineError;
use rustyline::history::MemHistory;
use rustyline::{Config, Editor};
use session::{Session, is_endless, redirection};
use shards::wire::{Value, split_words};
use std::cell::RefCell;
use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::rc::Rc;

/// Run commands from the command line, standard input or an interactive prompt.
#[derive(Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
pub struct CliOptions {
    #[command(flatten)]
    target: TargetOptions,
    /// Follow cluster redirects (MOVED, ASK)
    #[arg(long, short)]
    cluster: bool,
    /// Output format [default: text in a terminal, otherwise raw]
    #[arg(long, short, value_enum)]
    output: Option<Format>,
    /// Same as --output json
    #[arg(long, conflicts_with = "output")]
    json: bool,
    /// Same as --output raw
    #[arg(long, conflicts_with_all = ["output", "json"])]
    raw: bool,
    /// Skip confirmation of FLUSHALL, FLUSHDB, SHUTDOWN and large deletions
    #[arg(long)]
    yes: bool,
    /// Command and arguments; omit for an interactive prompt
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<OsString>,
}

const EXAMPLES: &str = "Examples:
  corewheel cli                              interactive prompt
  corewheel cli SET greeting hello EX 60
  corewheel cli --json HGETALL user:7 | jq .name
  corewheel cli < commands.txt
  corewheel cli -h cache-1.example --user app --password-file /run/secrets/app SUBSCRIBE news

Exit status: 0 success, 1 error reply, 2 usage error, 6 connection failed.";

/// Runs `corewheel cli`.
pub fn run(options: CliOptions) -> ExitCode {
    ended(Client::open(options).and_then(|(client, command)| {
        if !command.is_empty() {
            client.run(&Request { words: command, pipe: None }).map(exit_code)
        } else if io::stdin().is_terminal() {
            Repl::begin(client)?.hold()
        } else {
            client.read_commands()
        }
    }))
}

fn exit_code(went_well: bool) -> u8 {
    if went_well { 0 } else { EXIT_WRONG }
}

struct Client {
    session: Rc<RefCell<Session>>,
    wait_policy: WaitPolicy,
    format: Format,
    follows: bool,
    is_sure: bool,
}

impl Client {
    fn open(options: CliOptions) -> Result<(Client, Vec<Vec<u8>>), ToolError> {
        let format = match options.output {
            Some(format) => format,
            None if options.json => Format::Json,
            None if options.raw || !io::stdout().is_terminal() => Format::Raw,
            None => Format::Text,
        };
        let (place, login) = options.target.resolve()?;
        let wait_policy = WaitPolicy::default();
        let session = Session::open(place, login, options.cluster, wait_policy.clone())?;
        let client =
            Client { session: Rc::new(RefCell::new(session)), wait_policy, format, follows: options.cluster, is_sure: options.yes };
        Ok((client, options.command.into_iter().map(OsString::into_vec).collect()))
    }

    /// Requests from the standard input, a line each. Errors are told with their line, and the rest goes on.
    fn read_commands(&self) -> Result<u8, ToolError> {
        let mut all_well = true;
        for (index, line) in io::stdin().lock().split(b'\n').enumerate() {
            let line = line.map_err(ToolError::step("cannot read standard input"))?;
            let words = split_words(&line).ok_or_else(|| ToolError::Usage(format!("line {}: unbalanced quotes", index + 1)))?;
            if words.is_empty() {
                continue;
            }
            if !self.run(&Request { words, pipe: None })? {
                eprintln!("corewheel: error on line {}", index + 1);
                all_well = false;
            }
        }
        Ok(exit_code(all_well))
    }

    /// Asks if need be, sends, and shows what comes back; says whether it was no error.
    fn run(&self, request: &Request) -> Result<bool, ToolError> {
        if !self.may_run(&request.words)? {
            return Ok(false);
        }
        if is_endless(&request.words) {
            if request.pipe.is_some() {
                let what = format!(
                    "{} streams its output and cannot be piped from the prompt; pipe `corewheel cli` in your shell instead",
                    request.name().to_uppercase()
                );
                return Err(ToolError::Usage(what));
            }
            return self.listen(&request.words).map(|()| true);
        }
        self.ask(request)
    }

    /// Sends and shows what comes back, without any question.
    fn ask(&self, request: &Request) -> Result<bool, ToolError> {
        let reply = self.session.borrow_mut().call(&request.words)?;
        match &request.pipe {
            Some(command) => pipe(&reply, self.format, command)?,
            None => print(&reply, self.format)?,
        }
        let Value::Error(text) = &reply else { return Ok(true) };
        if redirection(text).is_some() && !self.follows {
            eprintln!("use `corewheel cli -c` to follow redirects");
        }
        Ok(false)
    }

    /// Shows what comes unasked. In text, a message is its channel and what was said.
    fn listen(&self, words: &[Vec<u8>]) -> Result<(), ToolError> {
        let format = self.format;
        self.session.borrow_mut().listen(words, |value| match (format, reply::parts(value)) {
            (Format::Text, [kind, channel, payload]) if matches!(text_of(kind).as_str(), "message" | "smessage") => {
                print(&Value::Map(vec![channel.clone(), payload.clone()]), format)
            }
            (Format::Text, [kind, _, channel, payload]) if text_of(kind) == "pmessage" => {
                print(&Value::Map(vec![channel.clone(), payload.clone()]), format)
            }
            (Format::Text, [kind, channel, _]) if text_of(kind).ends_with("subscribe") => {
                eprintln!("subscribed to {}; press Ctrl-C to stop", text_of(channel).escape_debug());
                Ok(())
            }
            _ => print(value, format),
        })
    }

    /// Whether a request that cannot be taken back is meant. Where nobody can be asked, the command line has to say so.
    fn may_run(&self, words: &[Vec<u8>]) -> Result<bool, ToolError> {
        let Some(danger) = danger(words).filter(|_| !self.is_sure) else { return Ok(true) };
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return match danger {
                Danger::Keys | Danger::ManyKeys(_) => Ok(true),
                _ => Err(ToolError::Usage(format!(
                    "{} cannot be undone and requires --yes in non-interactive mode",
                    String::from_utf8_lossy(&words[0]).to_uppercase()
                ))),
            };
        }
        let Some(question) = self.session.borrow_mut().question(danger, words) else { return Ok(true) };
        eprintln!("{question}");
        let mut editor = Editor::<(), MemHistory>::with_history(Config::default(), MemHistory::new()).map_err(unusable)?;
        let answer = editor.readline("Continue? [y/N] ").unwrap_or_default();
        let is_meant = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
        if !is_meant {
            eprintln!("cancelled");
        }
        Ok(is_meant)
    }
}

fn text_of(value: &Value) -> String {
    reply::text(value).unwrap_or_default()
}

fn unusable(error: ReadlineError) -> ToolError {
    match error {
        ReadlineError::Interrupted | ReadlineError::Eof => ToolError::Interrupted,
        error => ToolError::Machine(format!("terminal error: {error}")),
    }
}
