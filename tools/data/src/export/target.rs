//! The server that will load an RDB export. One item that it cannot read stops it from loading the
//! whole file.

use super::lua;
use shards::Kind;
use shards::rdb::Dialect;
use shards::rdb::Value;

/// Redis and Valkey have this many databases unless `databases` is set.
const DATABASES_DEFAULT: u32 = 16;

/// The major and the minor number.
type Version = (u32, u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    server: Server,
    pub(super) dialect: Dialect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Server {
    Corewheel,
    Redis(Version),
    Valkey(Version),
}

/// Whether a target can load an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    Always,
    /// It depends on the target's configuration, as described.
    Conditional(&'static str),
    /// With the reason.
    Never(&'static str),
}

impl Target {
    pub(super) const DEFAULT: Target = Target {
        server: Server::Redis((7, 4)),
        dialect: Dialect::Redis7,
    };
    pub(super) const COREWHEEL: Target = Target {
        server: Server::Corewheel,
        dialect: Dialect::Redis8_8,
    };

    pub(super) fn parse(text: &str) -> Result<Target, &'static str> {
        const EXPECTED: &str = "expected redis-MAJOR.MINOR, valkey-MAJOR.MINOR or corewheel";
        if text == "corewheel" {
            return Ok(Target::COREWHEEL);
        }
        let (name, version_text) = text.split_once('-').ok_or(EXPECTED)?;
        let mut numbers = version_text
            .split('.')
            .map_while(|number| number.parse().ok());
        let server = match (name, numbers.next().zip(numbers.next())) {
            ("redis", Some(version)) if version < (5, 0) => {
                return Err("Redis before 5.0 cannot load an export");
            }
            ("redis", Some(version)) => Server::Redis(version),
            ("valkey", Some(version)) => Server::Valkey(version),
            _ => return Err(EXPECTED),
        };
        Ok(Target {
            server,
            dialect: Dialect::of(name, version_text).ok_or(EXPECTED)?,
        })
    }

    pub(super) fn database_condition(self, db: u32) -> Option<&'static str> {
        let needs_setting = db >= DATABASES_DEFAULT && self.server != Server::Corewheel;
        needs_setting.then_some("databases from 16 on need a higher `databases` setting")
    }

    pub(super) fn library(self, code: &[u8]) -> Support {
        let is_lua = code
            .get(..5)
            .is_some_and(|engine| engine.eq_ignore_ascii_case(b"#!lua"));
        match self.server {
            Server::Corewheel => Support::Always,
            _ if !is_lua => Support::Never("WebAssembly libraries need Corewheel"),
            Server::Redis(version) if version < (7, 0) => {
                Support::Never("functions need Redis 7.0")
            }
            // The library may define a variable of that name itself.
            Server::Redis(_) if lua::uses_variable(code, b"server") => Support::Conditional(
                "Redis does not define the Lua object `server`, which a library uses",
            ),
            _ => Support::Always,
        }
    }

    pub(super) fn value(self, value: &Value<'_>) -> Support {
        let (has_streams, has_field_ttls) = match self.server {
            Server::Corewheel => return Support::Always,
            Server::Redis(version) => (version >= (7, 0), version >= (7, 4)),
            Server::Valkey(version) => (true, version >= (9, 0)),
        };
        match value {
            Value::Json(_) => Support::Conditional("JSON documents need a JSON module"),
            Value::Bloom(_) if matches!(self.server, Server::Valkey(_)) => {
                Support::Never("Valkey's Bloom filters have another hash function")
            }
            Value::Bloom(_) => Support::Conditional("Bloom filters need Redis's Bloom module"),
            Value::Collection(stream) if stream.kind() == Kind::Stream && !has_streams => {
                Support::Never("streams need Redis 7.0")
            }
            Value::Collection(hash)
                if hash.kind() == Kind::Hash && hash.has_metadata() && !has_field_ttls =>
            {
                Support::Never("hash field TTLs need Redis 7.4 or Valkey 9")
            }
            _ => Support::Always,
        }
    }
}
