//! The released form of [`ExtendedSettings`].
//!
//! Released functions create, change and start a server from a [`Settings`], so it must carry every
//! setting. As in 0.2.0, those that have no field there follow the inert parameters in
//! [`Settings::inert`], as name and text. Only this module reads or writes those entries.

use crate::redis_conf::directives::without_effect;
use crate::settings::extended::{ADAPTIVE, ExtendedSettings};
use crate::settings::{INERT, Settings};
use std::fmt::Display;
use std::str::FromStr;

/// The entry for `maxmemory-policy` that refines either LRU policy.
const LRM: &str = "lrm";

impl Settings {
    /// The settings that have no field in this type.
    ///
    /// # Errors
    /// If a program has put an invalid value for one of them into [`Settings::inert`].
    pub fn try_extended(&self) -> Result<ExtendedSettings, String> {
        let mut extended = ExtendedSettings::default();
        // In reverse, so that the first of two entries with one name applies.
        for (name, text) in self.inert.iter().skip(INERT.len()).rev() {
            match *name {
                "availability-zone" => extended.availability_zone.clone_from(text),
                "cache" => extended.is_cache = text == "yes",
                "commandlog-large-reply-max-len" => {
                    extended.large_replies.entries_max = parse(name, text)?;
                }
                "commandlog-large-request-max-len" => {
                    extended.large_requests.entries_max = parse(name, text)?;
                }
                "commandlog-reply-larger-than" => {
                    extended.large_replies.bytes_min = parse(name, text)?;
                }
                "commandlog-request-larger-than" => {
                    extended.large_requests.bytes_min = parse(name, text)?;
                }
                "connection-migration" => extended.migrates_connections = text != "no",
                "disk-limit" => extended.disk_limit = Some(parse(name, text)?),
                "disk-spill-all" => extended.spills_all = text == "yes",
                "history-max-percent" => extended.history_percent_max = parse(name, text)?,
                "http-max-connections" => extended.http_connections_max = parse(name, text)?,
                "load-redis-data" => extended.load_redis_data = parse(name, text)?,
                "maxmemory-policy" => {
                    extended.is_lru_adaptive = text == ADAPTIVE;
                    extended.is_lrm = text == LRM;
                }
                "memcached-max-value-size" => {
                    extended.memcached.value_bytes_max = parse(name, text)?;
                }
                "memcached-namespace" => extended.memcached.namespace.clone_from(text),
                "memcached-port" => extended.memcached.port = parse(name, text)?,
                "memcached-tls" => extended.memcached.uses_tls = text == "yes",
                "memcached-user" => extended.memcached.user.clone_from(text),
                "notify-keyspace-scope" => extended.keyspace_scope = parse(name, text)?,
                "otlp-metrics-every-s" => extended.otlp_metrics_every_s = parse(name, text)?,
                "read-through-prefixes" => extended.read_through_prefixes = parse(name, text)?,
                "replica-announce-ip" => extended.announced_host.clone_from(text),
                "replica-announce-port" => extended.announced_port = parse(name, text)?,
                "replica-announced" => extended.is_announced = text != "no",
                "restore-point-every-s" => extended.restore_point_every_s = parse(name, text)?,
                "sql-locale" => extended.sql_locale.clone_from(text),
                "sql-memory-mb" => extended.sql_memory_mib = parse(name, text)?,
                "stream-idmp-duration" => extended.idmp_window.seconds = parse(name, text)?,
                "stream-idmp-maxsize" => extended.idmp_window.len = parse(name, text)?,
                "tcp-backlog" => extended.tcp_backlog = parse(name, text)?,
                "threads" => extended.threads = parse(name, text)?,
                "value-compression" => extended.value_compression = Some(parse(name, text)?),
                _ => {}
            }
        }
        Ok(extended)
    }

    /// [`Settings::try_extended`] for settings that this crate has parsed, or with which a server
    /// has started.
    ///
    /// # Panics
    /// If one of them is invalid.
    pub fn extended(&self) -> ExtendedSettings {
        self.try_extended().unwrap_or_else(|why| panic!("{why}"))
    }

    /// Replaces the settings that have no field in this type.
    pub fn set_extended(&mut self, extended: ExtendedSettings) {
        let defaults = entries(ExtendedSettings::default());
        for ((name, text), (_, default)) in entries(extended).into_iter().zip(defaults) {
            self.inert.retain(|(stored, _)| *stored != name);
            // Defaults are left out, so that a read usually has nothing to parse.
            if text != default {
                self.inert.push((name, text));
            }
        }
    }

    /// The Redis parameters that have been changed although they have no effect.
    pub fn ignored_names(&self) -> Vec<&'static str> {
        let parameters = self.inert_parameters().zip(INERT);
        parameters
            .filter(|((_, value), inert)| !inert.is_default(value))
            .map(|((name, _), _)| *name)
            .filter(|name| without_effect().any(|ignored| ignored == *name))
            .collect()
    }

    /// The names and values of the inert parameters, without the entries that follow them.
    pub(crate) fn inert_parameters(&self) -> impl Iterator<Item = &(&'static str, String)> {
        self.inert.iter().take(INERT.len())
    }
}

/// The name and text of each field. An absent value or a flag that is off has no text.
fn entries(extended: ExtendedSettings) -> [(&'static str, String); 32] {
    let ExtendedSettings {
        announced_host,
        announced_port,
        is_announced,
        availability_zone,
        is_cache,
        migrates_connections,
        disk_limit,
        spills_all,
        history_percent_max,
        http_connections_max,
        keyspace_scope,
        load_redis_data,
        memcached,
        read_through_prefixes,
        is_lru_adaptive,
        is_lrm,
        large_requests,
        large_replies,
        idmp_window,
        tcp_backlog,
        otlp_metrics_every_s,
        restore_point_every_s,
        sql_locale,
        sql_memory_mib,
        threads,
        value_compression,
    } = extended;
    let flag = |is_on: bool, text: &str| {
        if is_on {
            text.to_owned()
        } else {
            String::new()
        }
    };
    let refinement = match is_lrm {
        true => LRM.to_owned(),
        false => flag(is_lru_adaptive, ADAPTIVE),
    };
    let disk_limit = disk_limit.map_or_else(String::new, |bytes| bytes.to_string());
    [
        ("availability-zone", availability_zone),
        ("cache", flag(is_cache, "yes")),
        (
            "commandlog-large-reply-max-len",
            large_replies.entries_max.to_string(),
        ),
        (
            "commandlog-large-request-max-len",
            large_requests.entries_max.to_string(),
        ),
        (
            "commandlog-reply-larger-than",
            large_replies.bytes_min.to_string(),
        ),
        (
            "commandlog-request-larger-than",
            large_requests.bytes_min.to_string(),
        ),
        ("connection-migration", flag(!migrates_connections, "no")),
        ("disk-limit", disk_limit),
        ("disk-spill-all", flag(spills_all, "yes")),
        ("history-max-percent", history_percent_max.to_string()),
        ("http-max-connections", http_connections_max.to_string()),
        ("load-redis-data", load_redis_data.to_string()),
        ("maxmemory-policy", refinement),
        (
            "memcached-max-value-size",
            memcached.value_bytes_max.to_string(),
        ),
        ("memcached-namespace", memcached.namespace),
        ("memcached-port", memcached.port.to_string()),
        ("memcached-tls", flag(memcached.uses_tls, "yes")),
        ("memcached-user", memcached.user),
        ("notify-keyspace-scope", keyspace_scope.to_string()),
        ("otlp-metrics-every-s", otlp_metrics_every_s.to_string()),
        ("read-through-prefixes", read_through_prefixes.to_string()),
        ("replica-announce-ip", announced_host),
        ("replica-announce-port", announced_port.to_string()),
        ("replica-announced", flag(!is_announced, "no")),
        ("restore-point-every-s", restore_point_every_s.to_string()),
        ("sql-locale", sql_locale),
        ("sql-memory-mb", sql_memory_mib.to_string()),
        ("stream-idmp-duration", idmp_window.seconds.to_string()),
        ("stream-idmp-maxsize", idmp_window.len.to_string()),
        ("tcp-backlog", tcp_backlog.to_string()),
        ("threads", threads.to_string()),
        (
            "value-compression",
            value_compression.map_or_else(String::new, |it| it.to_string()),
        ),
    ]
}

fn parse<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|why| format!("invalid value {text:?} for {name}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::extended::{KeyspaceScope, LoadRedisData, SizeLog};

    #[test]
    fn extended_settings_survive_the_released_type() {
        let changed = ExtendedSettings {
            announced_host: "cache.example".to_owned(),
            announced_port: 7000,
            is_announced: false,
            availability_zone: "eu-west-1a".to_owned(),
            is_cache: true,
            migrates_connections: false,
            disk_limit: Some(0),
            spills_all: true,
            history_percent_max: 90,
            http_connections_max: 1_000_000,
            keyspace_scope: KeyspaceScope::Primary,
            load_redis_data: LoadRedisData::Partial,
            read_through_prefixes: "shop=cart:".parse().unwrap(),
            is_lru_adaptive: true,
            is_lrm: false,
            large_requests: SizeLog {
                bytes_min: -1,
                entries_max: 1,
            },
            large_replies: SizeLog {
                bytes_min: 0,
                entries_max: 2,
            },
            idmp_window: shards::IdmpWindow { seconds: 9, len: 3 },
            tcp_backlog: 511,
            memcached: crate::memcached::MemcachedSettings {
                port: 11211,
                namespace: "pages".to_owned(),
                uses_tls: true,
                user: "app".to_owned(),
                value_bytes_max: 2048,
            },
            otlp_metrics_every_s: 86_400,
            restore_point_every_s: 0,
            sql_locale: "en_US.UTF-8".to_owned(),
            sql_memory_mib: 16_777_216,
            threads: 256,
            value_compression: Some("off pages=auto".parse().unwrap()),
        };
        let mut settings = Settings::default();
        settings.set_extended(changed.clone());
        assert_eq!(settings.extended(), changed);
        assert_eq!(settings.inert_parameters().count(), INERT.len());
        settings.set_extended(ExtendedSettings::default());
        assert_eq!(settings.inert, Settings::default().inert);
    }

    #[test]
    fn an_entry_that_a_program_appends_takes_effect() {
        let mut settings = Settings::default();
        settings.inert.push(("disk-limit", "4096".to_owned()));
        assert_eq!(settings.extended().disk_limit, Some(4096));
        assert_eq!(settings.value("disk-limit").as_deref(), Some("4096"));
    }

    #[test]
    fn an_invalid_entry_is_an_error() {
        let mut settings = Settings::default();
        settings.inert.push(("disk-limit", "much".to_owned()));
        let error = settings.try_extended().unwrap_err();
        assert!(error.contains("\"much\" for disk-limit"), "{error}");
    }
}
