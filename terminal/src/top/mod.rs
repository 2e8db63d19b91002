//! `corewheel top`: a server live, on a screen of its own.
//!
//! The terminal is put back whatever ends the program: a key, an error, a signal, a panic.

mod sample;
mod screen;

use crate::format::read_span;
use crate::link::{Link, WaitPolicy};
use crate::target::TargetOptions;
use crate::{EXIT_INTERRUPTED, ToolError, ended, is_colourful};
use clap::Args;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::crossterm::terminal::window_size;
use sample::{Sample, watch};
use screen::{Order, Screen};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use std::io::{self, IsTerminal};
use std::mem::ManuallyDrop;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const NAME: &str = "corewheel-top";
/// How long a key, a signal or a sample may wait for its effect.
const LOOK: Duration = Duration::from_millis(100);

/// Monitor cores, commands, slow requests, clients and memory in real time.
#[derive(Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
pub struct TopOptions {
    #[command(flatten)]
    target: TargetOptions,
    /// Refresh interval
    #[arg(long, short, value_name = "TIME", default_value = "1s", value_parser = read_span)]
    interval: Duration,
}

const EXAMPLES: &str = "Examples:
  corewheel top
  corewheel top -h cache-1.example --interval 5s

Keys: t, r and l sort commands by time, rate and latency; k shows hot and big keys; space pauses and resumes; q, Esc and Ctrl-C quit.
Each refresh runs INFO, LATENCY HISTOGRAM, SLOWLOG, HOTKEYS, BIGKEYS and CLIENT LIST; these appear in the statistics.";

/// Runs `corewheel top`.
pub fn run(options: TopOptions) -> ExitCode {
    ended(show(&options))
}

fn show(options: &TopOptions) -> Result<u8, ToolError> {
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return Err(ToolError::Usage("top requires a terminal; use `corewheel status -o json` in scripts".to_owned()));
    }
    let (endpoint, login) = options.target.resolve()?;
    let link = Link::connect(&endpoint, &login, NAME, WaitPolicy::short())?;
    let address = link.endpoint().to_string();
    let samples = watch(link, endpoint, login, NAME, options.interval);
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
        signal_hook::flag::register(signal, stop.clone()).map_err(ToolError::step("cannot install signal handlers"))?;
    }
    end_where_stuck(stop.clone());
    let mut terminal = Taken::take()?;
    let mut screen = Screen {
        address,
        sample: Sample::default(),
        order: Order::default(),
        shows_keys: false,
        is_paused: false,
        trouble: Some("loading".to_owned()),
        is_colourful: is_colourful(),
    };
    while !stop.load(Ordering::SeqCst) {
        terminal.0.draw(|frame| screen.draw(frame)).map_err(failed())?;
        if event::poll(LOOK).map_err(failed())?
            && let Event::Key(key) = event::read().map_err(failed())?
            && key.kind == KeyEventKind::Press
        {
            match key.code {
                KeyCode::Char('q') | KeyCode::Esc => return Ok(0),
                KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(0),
                KeyCode::Char('t') => screen.order = Order::Load,
                KeyCode::Char('r') => screen.order = Order::Rate,
                KeyCode::Char('l') => screen.order = Order::Latency,
                KeyCode::Char('k') => screen.shows_keys = !screen.shows_keys,
                KeyCode::Char(' ') => screen.is_paused = !screen.is_paused,
                _ => {}
            }
        }
        for sample in samples.try_iter().filter(|_| !screen.is_paused) {
            match sample {
                Ok(sample) => (screen.sample, screen.trouble) = (sample, None),
                Err(trouble) => screen.trouble = Some(trouble),
            }
        }
    }
    Ok(EXIT_INTERRUPTED)
}

/// Ends the program when it should have ended and has not: reading keys from a terminal that is gone never comes back, and takes a whole
/// processor.
fn end_where_stuck(stop: Arc<AtomicBool>) {
    const GRACE: Duration = Duration::from_secs(1);
    thread::spawn(move || {
        while !stop.load(Ordering::SeqCst) && window_size().is_ok() {
            thread::sleep(GRACE);
        }
        thread::sleep(GRACE);
        let _ = ratatui::try_restore();
        std::process::exit(EXIT_INTERRUPTED.into());
    });
}

fn failed() -> impl FnOnce(io::Error) -> ToolError {
    ToolError::step("terminal error")
}

/// A terminal with a screen of ours on it, which goes with this. Never dropped by itself: it would say on the standard error that it cannot show
/// the cursor of a terminal that is gone, and panic because that is gone too.
struct Taken(ManuallyDrop<DefaultTerminal>);

impl Taken {
    /// A panic, too, puts the terminal back before it is told.
    fn take() -> Result<Taken, ToolError> {
        ratatui::try_init().map(ManuallyDrop::new).map(Taken).map_err(|error| {
            let _ = ratatui::try_restore();
            failed()(error)
        })
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        // A terminal that is gone needs nothing back.
        let _ = self.0.show_cursor();
        let _ = ratatui::try_restore();
    }
}
