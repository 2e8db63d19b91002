//! Logs to the engine's standard error, in its format and at its levels.

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Layer, Registry, fmt, reload};

/// Returns the function that applies a `FORMAT LEVELS` line from the engine.
pub(crate) fn start() -> impl Fn(&str) {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let (layer, handle) = reload::Layer::new(output(
        &variable("COREWHEEL_LOG_FORMAT"),
        &variable("COREWHEEL_LOG"),
    ));
    tracing_subscriber::registry().with(layer).init();
    move |line| {
        if let Some((format, levels)) = line.split_once(' ') {
            _ = handle.reload(output(format, levels));
        }
    }
}

fn output(format: &str, levels: &str) -> Box<dyn Layer<Registry> + Send + Sync> {
    let levels = levels
        .parse()
        .unwrap_or_else(|_| Targets::new().with_default(LevelFilter::INFO));
    let lines = fmt::layer().with_writer(std::io::stderr);
    let lines = if format == "json" {
        lines.json().flatten_event(true).boxed()
    } else {
        lines.with_target(false).boxed()
    };
    lines.and_then(levels).boxed()
}
