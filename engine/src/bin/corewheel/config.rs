//! The `corewheel config` subcommands.

use crate::admin_client::AdminClient;
use crate::tools::running_settings;
use crate::{EXIT_FAILED, EXIT_USAGE, complain, print_out};
use clap::{Arg, Args, Command, Subcommand};
use engine::config::args::{ConfigSources, FIXED, ServerOptions};
use engine::config::settings::{ConfiguredPasswords, HIDDEN, Kind, SETTINGS, Settings};
use engine::namespaces::FIELDS;
use engine::net::gateway_socket::GatewaySocket;
use std::collections::BTreeMap;
use std::process::ExitCode;

/// `corewheel config`
#[derive(Args)]
pub(crate) struct ConfigOptions {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Validate a configuration without starting a server.
    Check(Box<ServerOptions>),
    /// Show the effective value and source of each setting.
    Show {
        /// Show only settings that differ from the default.
        #[arg(long)]
        changed: bool,
        #[command(flatten)]
        options: Box<ServerOptions>,
    },
    /// Describe settings: purpose, accepted values, default, and whether they can change at runtime.
    Describe {
        /// Setting names. Default: all.
        names: Vec<String>,
    },
    /// Compare a running server's settings with a configuration.
    Diff {
        /// The running server: host:port, or redis://user@host:port. Its password is read from COREWHEEL_PASSWORD.
        #[arg(long, default_value = "127.0.0.1:6379", value_name = "ADDRESS")]
        running: String,
        #[command(flatten)]
        options: Box<ServerOptions>,
    },
}

/// Exit status: 0 on success, 1 if `diff` finds differences, 2 on error.
pub(crate) fn run(options: ConfigOptions) -> ExitCode {
    match options.what {
        What::Check(options) => match options.into_config() {
            Ok(_) => {
                println!("a server would start with this");
                ExitCode::SUCCESS
            }
            Err(unusable) => complain(EXIT_USAGE, &unusable),
        },
        What::Show { changed, options } => show(*options, changed),
        What::Describe { names } => describe(&names),
        What::Diff { running, options } => diff(*options, &running),
    }
}

/// What is told of a setting: its sentence, what it may be, its default if it has one to show, whether it can change.
type Told = (String, Kind, String, bool);

fn describe(names: &[String]) -> ExitCode {
    let flags = ServerOptions::augment_args(Command::new("server"));
    let help = |name: &str| {
        let flag = flags.get_arguments().find(|flag| flag.get_long() == Some(name));
        flag.and_then(Arg::get_help).map(|help| format!("{help}.")).unwrap_or_default()
    };
    let defaults = Settings::default();
    let settings = SETTINGS.iter().map(|setting| {
        let default = setting.kind.show(&(setting.get)(&defaults));
        (setting.name, (setting.summary.to_owned(), setting.kind, default, setting.is_live()))
    });
    let fixed = FIXED.iter().map(|fixed| (fixed.name, (help(fixed.name), fixed.kind, String::new(), false)));
    let all: BTreeMap<&str, Told> = settings.chain(fixed).collect();
    if let Some(unknown) = names.iter().find(|name| !all.contains_key(name.as_str())) {
        return complain(EXIT_USAGE, &format!("there is no setting {unknown}"));
    }
    let mut out = String::new();
    for (name, (what, kind, default, is_live)) in
        all.iter().filter(|(name, _)| names.is_empty() || names.iter().any(|wanted| wanted == *name))
    {
        let default = if default.is_empty() { String::new() } else { format!("Default: {default}. ") };
        let lasts = if *is_live { "Can change while a server runs." } else { "Holds until the server ends." };
        out += &format!("{name}\n    {what}\n    Takes {kind}. {default}{lasts}\n");
        for field in FIELDS.iter().filter(|_| *name == "namespaces") {
            out += &format!("    {}: {} Takes {}.\n", field.name, field.summary, field.kind);
        }
    }
    print_out(out.as_bytes(), ExitCode::SUCCESS)
}

fn show(options: ServerOptions, changed: bool) -> ExitCode {
    let said = ConfigSources::read(options.config.as_deref(), std::env::vars_os());
    let (said, settings) = match said.and_then(|said| Ok((said, options.into_config().map_err(|why| why.to_string())?.settings))) {
        Ok(read) => read,
        Err(why) => return complain(EXIT_USAGE, &why),
    };
    let defaults: BTreeMap<&str, String> = Settings::default().pairs().collect();
    let mut out = String::new();
    for (name, value) in settings.pairs() {
        let is_default = defaults.get(name) == Some(&value);
        if changed && is_default {
            continue;
        }
        // Passwords are said by the name of a file.
        let who = match said.get(name).or_else(|| said.get(&format!("{name}-file"))) {
            Some((_, place)) => place.to_string(),
            None if is_default => "default".to_owned(),
            None => "a flag, or this machine".to_owned(),
        };
        out += &format!("{:<44} # {who}\n", format!("{name} = {}", toml::Value::String(value)));
    }
    print_out(out.as_bytes(), ExitCode::SUCCESS)
}

fn diff(options: ServerOptions, address: &str) -> ExitCode {
    let settings = match options.into_config() {
        Ok(config) => config.settings,
        Err(unusable) => return complain(EXIT_USAGE, &unusable),
    };
    let running = match running_settings(address) {
        Ok(running) => running,
        Err(why) => return complain(EXIT_USAGE, &why),
    };
    let mut out = String::new();
    for (name, value) in settings.pairs().filter(|(_, value)| value != HIDDEN) {
        if let Some(now) = running.get(name).filter(|now| **now != value) {
            out += &format!("{name}: {now} now, {value} after a restart\n");
        }
    }
    let same = ExitCode::from(if out.is_empty() { 0 } else { EXIT_FAILED });
    print_out(out.as_bytes(), same)
}

/// Settings that are other words for one, or that show nothing of what they were set to.
const NOT_RELOADED: &[&str] = &["appendfsync", "appendonly", "encryption-reload", "masterauth", "requirepass", "save"];

/// Settings that have a command of their own.
const BY_COMMAND: &[&str] = &["replicaof"];

/// Reads again what `options` name, and changes what has changed of it on the running server: all of that, or nothing. What `CONFIG SET` changed
/// and nobody says stays. A sentence for each setting. `known` are the passwords as they were read last.
pub(crate) fn reload(options: &ServerOptions, door: &GatewaySocket, known: &mut ConfiguredPasswords) -> Result<Vec<String>, String> {
    let said = ConfigSources::read(options.config.as_deref(), std::env::vars_os())?;
    let mut next = options.clone().into_config().map_err(|why| why.to_string())?.settings;
    crate::fit_descriptors(&mut next);
    let mut own = AdminClient::connect(door).map_err(|error| error.to_string())?;
    let running = own.ask(&["GATEWAY", "CONFIG", "GET", "*"]).map_err(|error| error.to_string())?;
    let running: BTreeMap<String, String> = running.parts().chunks_exact(2).map(|pair| (pair[0].text(), pair[1].text())).collect();
    let mut has_read_files = false;
    let (mut words, mut told) = (vec!["GATEWAY".to_owned(), "CONFIG".to_owned(), "SET".to_owned()], Vec::new());
    for setting in SETTINGS.iter().filter(|setting| !NOT_RELOADED.contains(&setting.name)) {
        let (now, wanted) = (running.get(setting.name).map_or("", String::as_str), (setting.get)(&next));
        // A file with the same name may hold another certificate, or other keys, whoever named it.
        let is_read = setting.name.starts_with("tls-") || setting.name.starts_with("jwt-");
        let is_file = is_read && setting.name.ends_with("-file") && !wanted.is_empty();
        let is_same = now == wanted || said.get(setting.name).is_none() || wanted == HIDDEN;
        if is_same && !is_file {
            continue;
        }
        if BY_COMMAND.contains(&setting.name) {
            told.push(format!("{}: {now}; {wanted} needs a restart, or the command of this name", setting.name));
            continue;
        }
        if !setting.is_live() {
            told.push(format!("{}: {now}; {wanted} needs a restart", setting.name));
            continue;
        }
        has_read_files |= is_file;
        if now != wanted {
            told.push(format!("{}: {now}, now {wanted}", setting.name));
        }
        words.extend([setting.name.to_owned(), wanted]);
    }
    if has_read_files {
        told.push("certificates and keys were read again".to_owned());
    }
    for (name, wanted) in next.fixed.iter().filter(|(name, _)| said.get(name).is_some()) {
        if let Some(now) = running.get(*name).filter(|now| *now != wanted) {
            told.push(format!("{name}: {}; {wanted} needs a restart", if now.is_empty() { "nothing" } else { now }));
        }
    }
    let read = next.said_passwords;
    for (name, now, before) in [("requirepass", &read.own, &known.own), ("masterauth", &read.origin, &known.origin)] {
        match now {
            _ if now == before => {}
            None => told.push(format!("{name}: nobody says it any more; it holds until a restart")),
            Some(secret) => {
                let text = str::from_utf8(secret.bytes()).map_err(|_| format!("{name}: it is no UTF-8 text, and needs a restart"))?;
                words.extend([name.to_owned(), text.to_owned()]);
                told.push(format!("{name}: another one"));
            }
        }
    }
    if next.encryption_key_file.is_some() {
        words.extend(["encryption-reload".to_owned(), "yes".to_owned()]);
    }
    if words.len() > 3 {
        own.ask(&words).map_err(|error| error.to_string())?;
    }
    *known = read;
    Ok(told)
}
