//! Restores the [suspended expiry times](super::expiry) of an import that was killed. The server
//! runs this on itself.
//!
//! Clients may be using the keys, so each time is replaced only if it is still the one that was
//! read.

use super::expiry::{ExpiryTime, read_times, real_time};
use super::pipeline::{Pipeline, Purpose};
use super::report::Tally;
use crate::ToolError;
use crate::deployment::{Deployment, Scan};
use client::Stream;
use std::os::unix::net::UnixStream;
use upstream::Peer;

/// A scan can miss a key that is renamed meanwhile, or the import's last writes. So scans repeat
/// until one finds nothing.
const SCANS_MAX: usize = 4;

/// Changes the key's expiry time from `ARGV[1]` to `ARGV[2]`.
const RESTORE_KEY: &[u8] = b"if redis.call('PEXPIRETIME', KEYS[1]) == tonumber(ARGV[1]) then \
    redis.call('PEXPIREAT', KEYS[1], ARGV[2]) end";
/// The same for the field `ARGV[3]`. The key may no longer be a hash.
const RESTORE_FIELD: &[u8] =
    b"if redis.pcall('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, ARGV[3])[1] == tonumber(ARGV[1]) then
    redis.call('HPEXPIREAT', KEYS[1], ARGV[2], 'FIELDS', 1, ARGV[3])
end";

/// Restores the times in all databases of the server behind `socket`, and returns their number.
///
/// # Errors
/// If the server refuses a command or stops. Calling it again is safe.
pub fn restore_expiry(socket: UnixStream) -> Result<u64, String> {
    let peer = Peer::over(Stream::plain(socket), "server");
    let pipeline = Pipeline::new(Deployment::over(peer, "server"));
    let mut restorer = Restorer {
        pipeline,
        tally: Tally::default(),
        restored: 0,
    };
    for _ in 0..SCANS_MAX {
        let before = restorer.restored;
        restorer.scan().map_err(|error| error.text)?;
        if restorer.restored == before {
            return Ok(before);
        }
    }
    Err("a client is still suspending expiry times".to_owned())
}

struct Restorer {
    pipeline: Pipeline,
    tally: Tally,
    restored: u64,
}

impl Restorer {
    fn scan(&mut self) -> Result<(), ToolError> {
        let keyspace = self
            .pipeline
            .target(&mut self.tally)?
            .info_of_each("keyspace")?;
        let has_fields = keyspace[0]
            .lines()
            .any(|line| line.starts_with("db") && !line.ends_with(",subexpiry=0"));
        let mut scan = Scan::default();
        loop {
            let server = self.pipeline.target(&mut self.tally)?;
            let Some((db, keys)) = scan.next_page(server)? else {
                return Ok(());
            };
            for ExpiryTime { key, field, at_ms } in read_times(server, db, &keys, has_fields)? {
                self.restore(db, key, field.as_deref(), at_ms)?;
            }
        }
    }

    fn restore(
        &mut self,
        db: u32,
        key: &[u8],
        field: Option<&[u8]>,
        at_ms: u64,
    ) -> Result<(), ToolError> {
        let real_ms = real_time(at_ms);
        if real_ms == at_ms {
            return Ok(());
        }
        let [from, to] = [at_ms, real_ms.max(1)].map(|ms| ms.to_string());
        let script = if field.is_some() {
            RESTORE_FIELD
        } else {
            RESTORE_KEY
        };
        let mut request: Vec<&[u8]> =
            vec![b"EVAL", script, b"1", key, from.as_bytes(), to.as_bytes()];
        request.extend(field);
        self.restored += 1;
        self.pipeline
            .send(Purpose::Required, (db, key), &request, &mut self.tally)
    }
}
