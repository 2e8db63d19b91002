//! The process log on standard error. Levels, format and redaction can change at runtime.

use std::fmt;
use std::io::{self, IsTerminal, Write, stderr};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{Format, Full, Json, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};
use wire::tokens::redact_tokens;

/// The environment variable for the log levels until settings are loaded.
pub const LEVELS_VARIABLE: &str = "COREWHEEL_LOG";
/// The environment variable that selects JSON output with the value `json`.
pub const FORMAT_VARIABLE: &str = "COREWHEEL_LOG_FORMAT";

/// Hides the retries of the object store client and the Raft library. Their callers report the
/// failures that matter.
const ALWAYS: &str = "object_store=error,openraft=off,";

static RELOAD_HANDLE: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
static IS_JSON: AtomicBool = AtomicBool::new(false);
static HIDES_USER_DATA: AtomicBool = AtomicBool::new(false);
static CURRENT: Mutex<Option<LogConfig>> = Mutex::new(None);

/// Log levels and format. Serializes to one line for passing to another process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogConfig {
    /// See [`Levels`].
    pub levels: Levels,
    /// JSON instead of text.
    pub is_json: bool,
}

impl LogConfig {
    /// Reads the configuration from the environment variables.
    pub fn of_environment() -> LogConfig {
        let levels = std::env::var(LEVELS_VARIABLE)
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or_default();
        LogConfig {
            levels,
            is_json: std::env::var(FORMAT_VARIABLE)
                .is_ok_and(|format| format.eq_ignore_ascii_case("json")),
        }
    }

    /// The current configuration of this process.
    pub fn now() -> LogConfig {
        CURRENT
            .lock()
            .expect("the lock is not poisoned")
            .clone()
            .unwrap_or_else(LogConfig::of_environment)
    }
}

impl fmt::Display for LogConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}",
            if self.is_json { "json" } else { "text" },
            self.levels
        )
    }
}

impl FromStr for LogConfig {
    type Err = String;

    fn from_str(text: &str) -> Result<LogConfig, String> {
        let (format, levels) = text
            .trim_end()
            .split_once(' ')
            .ok_or("expected a log format and levels")?;
        Ok(LogConfig {
            levels: levels.parse()?,
            is_json: format == "json",
        })
    }
}

/// A default level with per-module overrides, such as `info,engine::psync::replica=debug`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Levels(String);

impl Default for Levels {
    fn default() -> Levels {
        Levels("info".to_owned())
    }
}

impl Levels {
    /// The default level, as a Redis `loglevel` value.
    pub fn redis_word(&self) -> &'static str {
        match self.0.split(',').rfind(|part| !part.contains('=')) {
            Some("trace" | "debug") => "debug",
            Some("info") => "notice",
            Some("warn" | "error") => "warning",
            _ => "nothing",
        }
    }
}

impl FromStr for Levels {
    type Err = String;

    fn from_str(text: &str) -> Result<Levels, String> {
        let text = text.to_ascii_lowercase().replace(' ', "");
        let is_level =
            |word: &str| matches!(word, "trace" | "debug" | "info" | "warn" | "error" | "off");
        let is_known = |part: &str| match part.split_once('=') {
            Some((module, level)) => !module.is_empty() && is_level(level),
            None => is_level(part),
        };
        match text.split(',').find(|part| !is_known(part)) {
            None => Ok(Levels(text)),
            Some(part) => Err(format!(
                "'{part}': expected a comma-separated list of trace, debug, info, warn, error, off \
                 or MODULE=LEVEL"
            )),
        }
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Initializes logging. Call it once per process.
pub fn begin() {
    let config = LogConfig::of_environment();
    let (targets, switch) = reload::Layer::new(targets(&config.levels));
    let _ = RELOAD_HANDLE.set(switch);
    IS_JSON.store(config.is_json, Ordering::Relaxed);
    let text = Format::default().with_target(false);
    let json = Format::default()
        .json()
        .flatten_event(true)
        .with_current_span(false)
        .with_span_list(false);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| RedactingStderr)
        .with_ansi(stderr().is_terminal());
    tracing_subscriber::registry()
        .with(targets)
        .with(lines.event_format(Lines { text, json }))
        .init();
}

/// Standard error without tokens. Each write is one whole event.
struct RedactingStderr;

impl Write for RedactingStderr {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        stderr()
            .write_all(&redact_tokens(event))
            .map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        stderr().flush()
    }
}

/// Applies a new logging configuration.
pub fn switch(config: LogConfig) {
    IS_JSON.store(config.is_json, Ordering::Relaxed);
    if let Some(switch) = RELOAD_HANDLE.get() {
        // Fails only if the subscriber has been dropped.
        let _ = switch.reload(targets(&config.levels));
    }
    *CURRENT.lock().expect("the lock is not poisoned") = Some(config);
}

/// Applies `hide-user-data-from-log` to this process.
pub fn hide_user_data(hides: bool) {
    HIDES_USER_DATA.store(hides, Ordering::Relaxed);
}

/// Text for the log that may contain keys or values. Error replies count, because they can quote
/// arguments.
pub struct UserData<T>(pub T);

impl<T: fmt::Display> fmt::Display for UserData<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if hides_user_data() {
            f.write_str("*redacted*")
        } else {
            self.0.fmt(f)
        }
    }
}

pub fn hides_user_data() -> bool {
    HIDES_USER_DATA.load(Ordering::Relaxed)
}

fn targets(levels: &Levels) -> Targets {
    format!("{ALWAYS}{levels}")
        .parse()
        .expect("levels are checked when they are read")
}

/// Formats each event as one line of text or JSON.
struct Lines {
    text: Format<Full>,
    json: Format<Json>,
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if IS_JSON.load(Ordering::Relaxed) {
            self.json.format_event(context, writer, event)
        } else {
            self.text.format_event(context, writer, event)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_parse_with_module_overrides() {
        let levels: Levels = "Info, engine::psync::replica=debug".parse().unwrap();
        assert_eq!(
            (levels.to_string().as_str(), levels.redis_word()),
            ("info,engine::psync::replica=debug", "notice")
        );
        assert!(
            targets(&levels).would_enable("engine::psync::replica::link", &tracing::Level::DEBUG)
        );
        assert!(!targets(&levels).would_enable("engine::runtime::core", &tracing::Level::DEBUG));
        let config = LogConfig {
            levels,
            is_json: true,
        };
        assert_eq!(format!("{config}\n").parse(), Ok(config));
        for wrong in ["", "loud", "info,", "=debug", "engine=loud", "engine"] {
            assert!(wrong.parse::<Levels>().is_err(), "{wrong}");
        }
    }
}
