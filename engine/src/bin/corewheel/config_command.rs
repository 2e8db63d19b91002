//! The `corewheel config` subcommands.

use crate::{EXIT_FAILED, EXIT_USAGE, complain, print_out};
use clap::{Args, Subcommand};
use config::args::{LoadedConfig, ServerArgs};
use config::catalog::{Description, default_values, descriptions};
use config::namespaces::FIELDS;
use config::protection::Protection;
use config::settings::{HIDDEN, Settings};
use gateway::config::SettingInfo;
use std::collections::BTreeMap;
use std::process::ExitCode;
use tools::running_settings;

/// `corewheel config`
#[derive(Args)]
pub(crate) struct ConfigOptions {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Validate a configuration without starting a server.
    Check(Box<ServerArgs>),
    /// Show the effective value and source of each setting.
    Show {
        /// Show only settings that differ from the default.
        #[arg(long)]
        changed: bool,
        #[command(flatten)]
        options: Box<ServerArgs>,
    },
    /// Describe settings: purpose, accepted values, default, and whether they can change at
    /// runtime.
    Describe {
        /// Setting names. Default: all.
        names: Vec<String>,
    },
    /// Compare a running server's settings with a configuration.
    Diff {
        /// The running server: host:port, redis://user:password@host:port, or rediss:// for TLS.
        /// The default password is COREWHEEL_PASSWORD.
        #[arg(
            long,
            short = 'u',
            visible_alias = "url",
            default_value = "127.0.0.1:6379",
            value_name = "URL"
        )]
        running: String,
        #[command(flatten)]
        tls: Box<client::TlsOptions>,
        #[command(flatten)]
        options: Box<ServerArgs>,
    },
}

/// Exit status: 0 on success, 1 if `diff` finds differences, 2 on error.
pub(crate) fn run(options: ConfigOptions) -> ExitCode {
    let result = match options.action {
        Action::Check(options) => options.load().map(|loaded| check(&loaded)),
        Action::Show { changed, options } => options
            .load()
            .map(|loaded| show(&options, &loaded, changed)),
        Action::Describe { names } => Ok(describe(&names)),
        Action::Diff {
            running,
            tls,
            options,
        } => options
            .load()
            .map(|loaded| diff(&loaded.config.settings, &running, &tls)),
    };
    result.unwrap_or_else(|error| complain(EXIT_USAGE, &error))
}

fn check(loaded: &LoadedConfig) -> ExitCode {
    let settings = &loaded.config.settings;
    let protection = Protection::configured(settings);
    loaded
        .warnings
        .iter()
        .chain(protection.warnings())
        .for_each(|warning| eprintln!("warning: {warning}"));
    let mut out = format!("the configuration is valid\nconfigured password: {protection}\n");
    // The stored users are not read, because that takes a recovery and a server may be using the
    // directory.
    if let Some(dir) = settings.dir.as_ref().filter(|dir| dir.exists()) {
        out += &format!(
            "users stored in {} can override this; see the startup banner or `corewheel doctor`\n",
            dir.display()
        );
    }
    print_out(out.as_bytes(), ExitCode::SUCCESS)
}

fn describe(names: &[String]) -> ExitCode {
    let all = descriptions();
    if let Some(unknown) = names.iter().find(|name| !all.contains_key(name.as_str())) {
        return complain(EXIT_USAGE, &format!("no such setting: {unknown}"));
    }
    let mut out = String::new();
    for (
        name,
        Description {
            summary,
            kind,
            default,
            is_live,
        },
    ) in all
        .iter()
        .filter(|(name, _)| names.is_empty() || names.iter().any(|wanted| wanted == *name))
    {
        let default = if default.is_empty() {
            String::new()
        } else {
            format!("Default: {default}. ")
        };
        let lasts = if *is_live {
            "Can change at runtime."
        } else {
            "Requires a restart."
        };
        out += &format!("{name}\n    {summary}\n    Takes {kind}. {default}{lasts}\n");
        for field in FIELDS.iter().filter(|_| *name == "namespaces") {
            out += &format!(
                "    {}: {} Takes {}.\n",
                field.name, field.summary, field.kind
            );
        }
    }
    print_out(out.as_bytes(), ExitCode::SUCCESS)
}

fn show(
    args: &ServerArgs,
    LoadedConfig {
        config, sources, ..
    }: &LoadedConfig,
    changed: bool,
) -> ExitCode {
    let settings = &config.settings;
    let defaults = default_values();
    let mut out = String::new();
    for (name, value) in settings.pairs() {
        // These two only reflect other settings, whose defaults depend on the machine.
        let is_derived = ["cluster-enabled", "io-threads"].contains(&name);
        let is_default = defaults.get(name).map_or("", String::as_str) == value;
        if changed && (is_default || is_derived) {
            continue;
        }
        let who = match args.source_of(name, sources) {
            Some(source) => source,
            None if is_default => "default".to_owned(),
            None => "derived".to_owned(),
        };
        out += &format!(
            "{:<44} # {who}\n",
            format!("{name} = {}", toml::Value::String(value))
        );
    }
    print_out(out.as_bytes(), ExitCode::SUCCESS)
}

/// The documented settings with their values and sources, for the HTTP API.
pub(crate) fn annotated(
    settings: &Settings,
    source_of: impl Fn(&str) -> Option<String>,
) -> Vec<SettingInfo> {
    let defaults = default_values();
    let mut values: BTreeMap<&str, String> = settings.pairs().collect();
    let annotate = |(
        name,
        Description {
            summary,
            kind,
            is_live,
            ..
        },
    ): (&str, Description)| {
        let value = values.remove(name)?;
        let implicit = if defaults.get(name).map_or("", String::as_str) == value {
            "default"
        } else {
            "derived"
        };
        let source = source_of(name).unwrap_or_else(|| implicit.to_owned());
        Some(SettingInfo {
            name: name.to_owned(),
            value,
            source,
            summary,
            accepts: kind.to_string(),
            is_mutable: is_live,
        })
    };
    descriptions().into_iter().filter_map(annotate).collect()
}

fn diff(settings: &Settings, address: &str, tls: &client::TlsOptions) -> ExitCode {
    let running = match running_settings(address, tls) {
        Ok(running) => running,
        Err(why) => return complain(EXIT_USAGE, &why),
    };
    let mut out = String::new();
    let is_stored = |name: &str, value: &str| {
        name == "namespaces" && value.is_empty() && settings.dir.is_some()
    };
    for (name, value) in settings
        .pairs()
        .filter(|(name, value)| value != HIDDEN && !is_stored(name, value))
    {
        if let Some(now) = running.get(name).filter(|now| **now != value) {
            out += &format!("{name}: {now} now, {value} after a restart\n");
        }
    }
    let same = ExitCode::from(if out.is_empty() { 0 } else { EXIT_FAILED });
    print_out(out.as_bytes(), same)
}
