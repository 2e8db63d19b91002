//! Merges settings from the configuration file, the environment and `redis-server` style flags, in increasing order of precedence.

use crate::config::settings::name_now;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

/// Prefix of environment variables that hold settings.
const PREFIX: &str = "COREWHEEL_";

/// Variables with that prefix that are not settings.
const NO_SETTINGS: &[&str] =
    &["CONFIG", "ENCRYPTION_KEY", "FROM_PASSWORD", "FUZZ_SECONDS", "FUZZ_SEED", "LOG", "PASSWORD", "SIM_SEED", "SIM_SEEDS", "TO_PASSWORD"];

/// Settings by name, in the words of `CONFIG`, each with its place.
#[derive(Clone, Debug, Default)]
pub struct ConfigSources(BTreeMap<String, (toml::Value, Source)>);

/// Where something is said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// In this file.
    File(PathBuf),
    /// By this variable.
    Variable(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::File(path) => write!(f, "{}", path.display()),
            Source::Variable(name) => f.write_str(name),
        }
    }
}

impl ConfigSources {
    /// What a file and the environment say together.
    ///
    /// # Errors
    /// If the file cannot be read or understood.
    pub fn read(file: Option<&Path>, environment: impl Iterator<Item = (OsString, OsString)>) -> Result<ConfigSources, String> {
        let mut said = match file {
            None => ConfigSources::default(),
            Some(path) => {
                let text = fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
                ConfigSources::of(path, &text)?
            }
        };
        for (name, value) in environment {
            let (Some(name), Some(value)) = (name.to_str(), value.to_str()) else { continue };
            let Some(setting) = name.strip_prefix(PREFIX).filter(|setting| !NO_SETTINGS.contains(setting)) else { continue };
            if is_of_a_service(setting, value) {
                continue;
            }
            let setting = setting.to_ascii_lowercase().replace('_', "-");
            said.0.insert(setting, (toml::Value::String(value.to_owned()), Source::Variable(name.to_owned())));
        }
        Ok(said)
    }

    /// What the text of a file says; its name tells the language.
    pub(super) fn of(path: &Path, text: &str) -> Result<ConfigSources, String> {
        let table = parse(path, text).map_err(|why| format!("{}: {why}", path.display()))?;
        let placed = |(name, value): (String, toml::Value)| (name.replace('_', "-"), (value, Source::File(path.to_owned())));
        Ok(ConfigSources(table.into_iter().map(placed).collect()))
    }

    /// Everything that is said, in the order of names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &toml::Value, &Source)> {
        self.0.iter().map(|(name, (value, place))| (name.as_str(), value, place))
    }

    /// What is said of one setting, and where, if under the name that it had once.
    pub fn get(&self, name: &str) -> Option<(&toml::Value, &Source)> {
        self.iter().find(|(said, ..)| name_now(said) == name).map(|(_, value, place)| (value, place))
    }
}

/// Detects the variables that Kubernetes and Docker inject for a service named corewheel, such as `COREWHEEL_PORT=tcp://10.0.0.7:6379`.
fn is_of_a_service(setting: &str, value: &str) -> bool {
    let words: Vec<&str> = setting.split('_').collect();
    let is_numbered_port = |pair: &[&str]| pair[0] == "PORT" && pair[1].bytes().all(|byte| byte.is_ascii_digit());
    let is_service = |pair: &[&str]| pair[0] == "SERVICE" && (pair[1] == "HOST" || pair[1] == "PORT");
    words.windows(2).any(|pair| is_numbered_port(pair) || is_service(pair)) || (words.last() == Some(&"PORT") && value.contains("://"))
}

fn parse(path: &Path, text: &str) -> Result<toml::Table, String> {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("json") => serde_json::from_str(text).map_err(|error| error.to_string()),
        Some("yaml" | "yml") => serde_saphyr::from_str(text).map_err(|error| error.to_string()),
        _ => text.parse().map_err(|error: toml::de::Error| error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_languages_say_the_same() {
        let same = [
            ("a.toml", "port = 7000\nmaxmemory_policy = \"allkeys-lfu\"\nbind = [\"127.0.0.1\"]"),
            ("a.yaml", "port: 7000\nmaxmemory_policy: allkeys-lfu\nbind: [127.0.0.1]"),
            ("a.json", "{\"port\": 7000, \"maxmemory_policy\": \"allkeys-lfu\", \"bind\": [\"127.0.0.1\"]}"),
        ];
        let tables = same.map(|(path, text)| parse(Path::new(path), text).unwrap());
        assert!(tables[0] == tables[1] && tables[1] == tables[2], "{tables:?}");
        assert!(parse(Path::new("a.yaml"), "port: [").is_err() && parse(Path::new("a.json"), "port = 7").is_err());
    }

    #[test]
    fn the_environment_says_settings_and_other_things() {
        let variables = [
            ("COREWHEEL_MAXMEMORY_POLICY", "allkeys-lru"),
            ("COREWHEEL_LOG", "debug"),
            ("COREWHEEL_PORT", "tcp://10.0.0.7:6379"),
            ("COREWHEEL_PORT_6379_TCP_ADDR", "10.0.0.7"),
            ("COREWHEEL_SERVICE_HOST", "10.0.0.7"),
            ("COREWHEEL_METRICS_SERVICE_PORT_HTTP", "80"),
            ("COREWHEEL_METRICS_PORT", "tcp://10.0.0.8:80"),
            ("COREWHEEL_TO_PASSWORD", "secret"),
            ("PATH", "/bin"),
        ];
        let said = ConfigSources::read(None, variables.iter().map(|(name, value)| (name.into(), value.into()))).unwrap();
        let all: Vec<String> = said.iter().map(|(name, value, place)| format!("{name}={value} by {place}")).collect();
        assert_eq!(all, ["maxmemory-policy=\"allkeys-lru\" by COREWHEEL_MAXMEMORY_POLICY"]);
        let port = ConfigSources::read(None, [("COREWHEEL_PORT".into(), "7000".into())].into_iter()).unwrap();
        assert!(port.get("port").is_some());
    }
}
