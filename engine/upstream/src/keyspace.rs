//! Parses `INFO keyspace`.

/// The size of one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DbSize {
    /// The database's number.
    pub db: u32,
    /// Its keys, which may include expired ones.
    pub keys: u64,
    /// Those with an expiry time; 0 if the server does not report them.
    pub expiring: u64,
}

impl DbSize {
    /// The databases that the text of `INFO keyspace` lists.
    pub fn parse_all(info: &str) -> Vec<DbSize> {
        info.lines().filter_map(DbSize::parse).collect()
    }

    fn parse(line: &str) -> Option<DbSize> {
        let (db, fields) = line.trim().strip_prefix("db")?.split_once(':')?;
        let number = |name: &str| {
            let mut fields = fields.split(',');
            fields.find_map(|field| field.strip_prefix(name)?.parse().ok())
        };
        Some(DbSize {
            db: db.parse().ok()?,
            keys: number("keys=")?,
            expiring: number("expires=").unwrap_or(0),
        })
    }
}
