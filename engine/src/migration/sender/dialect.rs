//! Re-encodes the few `MIGRATE` payloads whose format depends on the target server; see
//! [`Dialect`].

use shards::rdb::{self, Dialect};
use wire::{Args, Limits, Parsed, Value, parse, put_request};

/// The index of the payload in a `RESTORE` request.
const PAYLOAD: usize = 3;

/// A server that has this command reads a stream's producers. Its version is no guide, because
/// Corewheel reports an older one.
pub(super) const PRODUCERS_PROBE: [&str; 3] = ["COMMAND", "INFO", "XIDMPRECORD"];

/// Returns what is left from the first request that exceeds the protocol limits.
fn for_each_request(mut requests: &[u8], mut visit: impl FnMut(Args<'_>)) -> &[u8] {
    let mut spans = Vec::new();
    while let Parsed::Request { bytes } = parse(requests, &Limits::OPEN, &mut spans) {
        visit(Args::new(&requests[..bytes], &spans));
        requests = &requests[bytes..];
        spans.clear();
    }
    requests
}

/// Whether the target must be identified before these `RESTORE` requests are sent.
pub(super) fn needs_dialect(requests: &[u8]) -> bool {
    let mut needs_dialect = false;
    for_each_request(requests, |args| {
        needs_dialect = needs_dialect || Dialect::matters_for(args.get(PAYLOAD))
    });
    needs_dialect
}

/// Rewrites the requests for the server that sent these replies to `HELLO` and [`PRODUCERS_PROBE`].
/// `None` if they need no change, or the server is not recognized.
pub(super) fn adapt(requests: &[u8], hello: &Value, probe: &Value) -> Option<Vec<u8>> {
    let Value::Array(fields) = hello else {
        return None;
    };
    let (pairs, _) = fields.as_chunks::<2>();
    let field = |wanted: &[u8]| {
        pairs.iter().find_map(|pair| match pair {
            [Value::Bulk(name), Value::Bulk(value)] if name == wanted => {
                std::str::from_utf8(value).ok()
            }
            _ => None,
        })
    };
    let dialect = Dialect::of(field(b"server")?, field(b"version")?)?;
    let reads_producers =
        matches!(probe, Value::Array(found) if matches!(found[..], [Value::Array(_)]));
    if reads_producers && dialect == Dialect::default() {
        return None;
    }
    let mut adapted = Vec::new();
    let rest = for_each_request(requests, |args| {
        let mut payload = Vec::new();
        let mut args: Vec<&[u8]> = args.iter_from(0).collect();
        if Dialect::matters_for(args[PAYLOAD])
            && let Ok(value) = rdb::decode(args[PAYLOAD])
            && let Some(value) = value.collection()
        {
            value.encode_for(dialect, &mut payload);
            args[PAYLOAD] = &payload;
        }
        put_request(&mut adapted, &args);
    });
    adapted.extend_from_slice(rest);
    Some(adapted)
}
