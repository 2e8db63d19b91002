//! `corewheel cli`: an interactive and scriptable client.
//!
//! Commands come from the arguments, standard input or a prompt. They are never retried, and
//! destructive ones need confirmation.

mod argument;
mod bulk;
mod bulk_routing;
mod catalog;
mod completion;
mod confirm;
mod fan_out;
mod hotkeys;
mod invocation;
pub(crate) mod json;
mod latency;
mod line;
mod options;
mod primaries;
mod printer;
mod repl;
mod scan;
mod secret;
mod session;
mod stat;
mod text;

pub use options::CliOptions;

use crate::link::WaitPolicy;
use crate::{EXIT_FAILED, ToolError, ended, reply, terminal_error};
use confirm::{Danger, danger};
use line::Request;
use printer::{Format, Printer};
use repl::Repl;
use rustyline::history::MemHistory;
use rustyline::{Config, Editor};
use scan::Scan;
use session::{Session, is_streaming};
use std::cell::RefCell;
use std::io::{self, BufRead, IsTerminal};
use std::process::ExitCode;
use std::rc::Rc;
use wire::{Redirect, Value, split_words};

/// Runs `corewheel cli`.
pub fn run(options: CliOptions) -> ExitCode {
    ended(run_mode(&options))
}

fn run_mode(options: &CliOptions) -> Result<u8, ToolError> {
    options.check_supported()?;
    if let Some(duration) = options.intrinsic_latency {
        return latency::intrinsic(duration).map(|()| 0);
    }
    if let Some(warning) = invocation::warning(options) {
        eprintln!("warning: {warning}");
    }
    let client = Client::open(options)?;
    if options.eval.is_some() || !options.command.is_empty() {
        client.run_arguments(options).map(exit_code)
    } else if options.pipe {
        bulk::load(&mut client.session.borrow_mut(), options.yes).map(exit_code)
    } else if options.scan || options.bigkeys || options.memkeys || options.hotkeys {
        client.scan(options).map(|()| 0)
    } else if options.stat {
        stat::run(&mut client.session.borrow_mut(), options).map(|()| 0)
    } else if options.latency || options.latency_history {
        latency::run(&mut client.session.borrow_mut(), options).map(|()| 0)
    } else if io::stdin().is_terminal() {
        Repl::new(client)?.run()
    } else {
        client.read_commands(options.stops_at_error)
    }
}

fn exit_code(succeeded: bool) -> u8 {
    if succeeded { 0 } else { EXIT_FAILED }
}

struct Client {
    session: Rc<RefCell<Session>>,
    wait_policy: WaitPolicy,
    printer: Printer,
    follows_redirects: bool,
    skips_confirmation: bool,
}

impl Client {
    fn open(options: &CliOptions) -> Result<Client, ToolError> {
        let (endpoint, login) = options.target.resolve()?;
        let timeout =
            Some(options.pipe_timeout).filter(|timeout| options.pipe && !timeout.is_zero());
        let wait_policy = WaitPolicy {
            timeout,
            ..WaitPolicy::default()
        };
        let session = Session::open(
            endpoint,
            login,
            options.cluster,
            options.uses_resp2(),
            wait_policy.clone(),
        )?;
        Ok(Client {
            session: Rc::new(RefCell::new(session)),
            wait_policy,
            printer: options.printer(),
            follows_redirects: options.cluster,
            skips_confirmation: options.yes,
        })
    }

    /// Runs one of the modes that examine the keyspace.
    fn scan(&self, options: &CliOptions) -> Result<(), ToolError> {
        let scan = Scan {
            pattern: options.pattern.as_encoded_bytes(),
            count: options.count,
            interval: options.interval,
        };
        let format = self.printer.format;
        let mut session = self.session.borrow_mut();
        let db = session.db();
        let links = session.links()?;
        if !self.follows_redirects && primaries::has_only_some_keys(&mut links[0])? {
            eprintln!("note: this covers one node; add -c for the whole cluster");
        }
        if options.scan {
            scan.list(links, &self.printer)?;
        } else if options.hotkeys {
            hotkeys::report(links, db, &scan, options.hotkeys_count.into(), format)?;
        } else {
            scan.biggest(links, options.memkeys, format)?;
        }
        session.check_no_slot_moved()
    }

    /// Runs the command given as arguments, applying `--repeat` and `--interval`. Stops at the
    /// first error reply.
    fn run_arguments(&self, options: &CliOptions) -> Result<bool, ToolError> {
        let request = Request {
            args: invocation::arguments(options)?,
            pipe: None,
        };
        for index in 0..options.repetitions().unwrap_or(1) {
            let succeeded = if index == 0 {
                self.run(&request)?
            } else {
                std::thread::sleep(options.interval);
                self.execute(&request)?
            };
            if !succeeded {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Runs one command per line of standard input. An error reply is reported with its line
    /// number.
    fn read_commands(&self, stops_at_error: bool) -> Result<u8, ToolError> {
        let mut all_succeeded = true;
        let input = io::BufReader::new(decoding::reader(io::stdin()));
        for (index, line) in input.split(b'\n').enumerate() {
            let line = line.map_err(ToolError::step("cannot read standard input"))?;
            let invalid = |why: &str| ToolError::Usage(format!("line {}: {why}", index + 1));
            decoding::check_line(&line).map_err(invalid)?;
            let args = split_words(&line).ok_or_else(|| invalid("unbalanced quotes"))?;
            if args.is_empty() {
                continue;
            }
            if !self.run(&Request { args, pipe: None })? {
                eprintln!("corewheel: error on line {}", index + 1);
                all_succeeded = false;
                if stops_at_error {
                    break;
                }
            }
        }
        Ok(exit_code(all_succeeded))
    }

    /// Confirms the request if necessary, sends it and prints the reply. Returns whether it
    /// succeeded.
    fn run(&self, request: &Request) -> Result<bool, ToolError> {
        if !self.confirm(&request.args)? {
            return Ok(false);
        }
        if is_streaming(&request.args) {
            if request.pipe.is_some() {
                let what = format!(
                    "{} streams its output and cannot be piped from the prompt; pipe `corewheel \
                     cli` in your shell instead",
                    request.name().to_uppercase()
                );
                return Err(ToolError::Usage(what));
            }
            return self.stream(&request.args).map(|()| true);
        }
        self.execute(request)
    }

    /// Sends a request without confirmation and prints the reply.
    fn execute(&self, request: &Request) -> Result<bool, ToolError> {
        let reply = self.session.borrow_mut().call(&request.args)?;
        match &request.pipe {
            Some(command) => self.printer.pipe(&reply, command)?,
            None => self.printer.print(&reply)?,
        }
        let Value::Error(text) = &reply else {
            return Ok(true);
        };
        if Redirect::parse(text).is_some() && !self.follows_redirects {
            eprintln!("use `corewheel cli -c` to follow redirects");
        }
        Ok(false)
    }

    /// Runs a streaming command and prints its messages. Text format shows each message's channel
    /// and payload.
    fn stream(&self, args: &[Vec<u8>]) -> Result<(), ToolError> {
        let printer = &self.printer;
        self.session.borrow_mut().stream(args, |value| {
            match (printer.format, reply::parts(value)) {
                (Format::Text, [kind, channel, payload])
                    if matches!(text_of(kind).as_str(), "message" | "smessage") =>
                {
                    printer.print(&Value::Map(vec![channel.clone(), payload.clone()]))
                }
                (Format::Text, [kind, _, channel, payload]) if text_of(kind) == "pmessage" => {
                    printer.print(&Value::Map(vec![channel.clone(), payload.clone()]))
                }
                (Format::Text, [kind, channel, _]) if text_of(kind).ends_with("subscribe") => {
                    eprintln!(
                        "subscribed to {}; press Ctrl-C to stop",
                        text_of(channel).escape_debug()
                    );
                    Ok(())
                }
                _ => printer.print(value),
            }
        })
    }

    /// Asks for confirmation of a destructive request. Non-interactive use requires `--yes`, except
    /// for key deletions.
    fn confirm(&self, args: &[Vec<u8>]) -> Result<bool, ToolError> {
        let Some(danger) = danger(args).filter(|_| !self.skips_confirmation) else {
            return Ok(true);
        };
        if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return match danger {
                Danger::Keys | Danger::ManyKeys(_) => Ok(true),
                _ => Err(ToolError::Usage(format!(
                    "{} cannot be undone and requires --yes in non-interactive mode; put it \
                     before the command",
                    String::from_utf8_lossy(&args[0]).to_uppercase()
                ))),
            };
        }
        let Some(confirmation_prompt) = self.session.borrow_mut().confirmation_prompt(danger, args)
        else {
            return Ok(true);
        };
        eprintln!("{confirmation_prompt}");
        let mut editor =
            Editor::<(), MemHistory>::with_history(Config::default(), MemHistory::new())
                .map_err(terminal_error)?;
        let answer = editor.readline("Continue? [y/N] ").unwrap_or_default();
        let is_confirmed = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
        if !is_confirmed {
            eprintln!("cancelled");
        }
        Ok(is_confirmed)
    }
}

fn text_of(value: &Value) -> String {
    reply::text(value).unwrap_or_default()
}
