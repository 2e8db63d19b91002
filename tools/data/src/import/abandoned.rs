//! Restores the [suspended expiry times](super::expiry) of an import that was killed. The server
//! runs this on itself.
//!
//! Clients may be using the keys, so each time is replaced only if it is still the one that was
//! read.

use super::expiry::{expiring_fields, real_time};
use super::pipeline::Pipeline;
use super::probe::{Scan, query};
use super::report::Tally;
use crate::ToolError;
use client::Stream;
use std::os::unix::net::UnixStream;
use upstream::{Answer, Peer};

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
    let pipeline = Pipeline::new(Peer::over(Stream::plain(socket), "server"));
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
        let peer = self.pipeline.peer(&mut self.tally)?;
        // Field TTLs are found by dumping every hash, which most servers can be spared.
        let keyspace = peer.info("keyspace")?;
        let has_fields = keyspace
            .lines()
            .any(|line| line.starts_with("db") && !line.ends_with(",subexpiry=0"));
        let mut scan = Scan::new(peer)?;
        while let Some((db, keys)) = scan.next_page(self.pipeline.peer(&mut self.tally)?)? {
            self.restore_page(db, &keys, has_fields)?;
        }
        Ok(())
    }

    fn restore_page(
        &mut self,
        db: u32,
        keys: &[Vec<u8>],
        has_fields: bool,
    ) -> Result<(), ToolError> {
        let peer = self.pipeline.peer(&mut self.tally)?;
        let times = query(peer, b"PEXPIRETIME", keys, |reply| reply)?;
        if has_fields {
            let is_hash = query(
                peer,
                b"TYPE",
                keys,
                |reply| matches!(reply, Answer::Status(name) if name == "hash"),
            )?;
            let hashes: Vec<_> = keys
                .iter()
                .zip(is_hash)
                .filter(|(_, is_hash)| *is_hash)
                .map(|(key, _)| key.clone())
                .collect();
            for (key, fields) in hashes
                .iter()
                .zip(query(peer, b"DUMP", &hashes, expiring_fields)?)
            {
                for (field, at_ms) in fields? {
                    self.restore(db, key, Some(&field), at_ms)?;
                }
            }
        }
        for (key, time) in keys.iter().zip(times) {
            match time {
                Answer::Integer(at_ms @ 0..) => self.restore(db, key, None, at_ms as u64)?,
                Answer::Error(error) => {
                    return Err(ToolError::new(format!("cannot read expiry times: {error}")));
                }
                _ => {}
            }
        }
        Ok(())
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
        self.pipeline.require(db, &request, &mut self.tally)
    }
}
